// The express-session and express-rate-limit stores, over HTTP.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { EventEmitter } from 'node:events'
import { readFileSync } from 'node:fs'
import { after, before, test } from 'node:test'
import { promisify } from 'node:util'
import { connect } from 'annulet'
import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { testbed } from '../testbed.mjs'
import { express, rateLimit, session, withFrameworks } from './frameworks.mjs'
import { here, serve, startExample, visitor, waitFor } from './site.mjs'

const HOUR_MS = 3_600_000
let client
before(async () => {
  client = await connect({ timeoutMs: 30_000 })
  await client.createBucket('web', { mode: 'strong' })
  await client.createBucket('cache', { cache: 64 << 20 })
})
after(async () => {
  // This file runs once for each set of versions, on the same cluster.
  await client.deleteBucket('web')
  await client.deleteBucket('cache')
  for (const bucket of ['plain', 'strong']) await client.bucket(bucket).clear()
  await client.close()
})

/** Serves a site that shows its errors. */
function site(t, middleware) {
  const app = express().use(middleware)
  app.get('/', (request, response) => response.send(request.session?.name ?? 'nobody'))
  app.get('/fail', (_request, response) => response.sendStatus(400))
  app.post('/login', (request, response) => response.send((request.session.name = 'Zoë')))
  app.post('/logout', (request, response) => request.session.destroy(() => response.send('bye')))
  // eslint-disable-next-line no-unused-vars -- Express recognizes error handlers by their arity.
  app.use((error, _request, response, _next) => response.status(500).send(error.message))
  return serve(t, app)
}

async function sessionSite(t, options, cookie, routes = []) {
  const store = sessionStore(session, { client, approximate: true, ...options })
  const settings = { store, cookie, secret: 'secret', resave: false, saveUninitialized: false }
  const call = (name) => promisify(store[name])()
  return { base: await site(t, [session(settings), routes]), call }
}

test('saving a session reads it again only if another request has saved it', async () => {
  const store = sessionStore(session, { client, bucket: 'web' })
  await store.set('counted', { page: 0 })
  const [first, second] = [await store.get('counted'), await store.get('counted')]
  const { reads } = client.statistics()
  await store.set('counted', Object.assign(first, { page: 1 }))
  assert.equal(client.statistics().reads, reads)
  await store.set('counted', Object.assign(second, { page: 2 }))
  assert.deepEqual(await store.get('counted'), { page: 2 })
  await store.destroy('counted')
})

for (const bucket of ['plain', 'strong']) {
  test(`a login in bucket ${bucket} is shared by sites until the logout`, async (t) => {
    const options = { bucket, namespace: 'shared' }
    const [one, two] = [await sessionSite(t, options), await sessionSite(t, options)]
    const other = await sessionSite(t, { bucket, namespace: 'shared:other' })
    const visit = visitor()
    await visit(`${one.base}/login`, {})
    assert.deepEqual(await visit(two.base), [200, 'Zoë'])
    assert.deepEqual(await visitor()(two.base), [200, 'nobody'])
    assert.deepEqual(await visitor(visit.cookie)(other.base), [200, 'nobody'])
    await visit(`${two.base}/logout`, {})
    assert.deepEqual(await visit(one.base), [200, 'nobody'])
  })

  for (const [name, options, cookie] of [
    ['its cookie', {}, { maxAge: HOUR_MS }],
    ['ttlMs', { ttlMs: HOUR_MS }, {}],
  ]) {
    test(`a session in bucket ${bucket} lasts as ${name} says from its last use`, async (t) => {
      const namespace = `renewed-${name.length}`
      const { base, call } = await sessionSite(t, { bucket, namespace, ...options }, cookie)
      const visit = visitor()
      await visit(`${base}/login`, {})
      const [id] = Object.keys(await call('all'))
      const read = () => client.bucket(bucket).get(`session:${namespace}:${id}`)
      const first = await read()
      assert.ok(Math.abs(first.expiresAtMs - Date.now() - HOUR_MS) < 60_000)
      await waitFor('a renewal', async () => {
        await visit(base)
        return (await read()).expiresAtMs > first.expiresAtMs
      })
      assert.equal((await read()).text(), first.text())
    })
  }
}

/** What a slow request does to its session before it pauses. */
const SLOW_REQUESTS = {
  renews: () => {},
  changes: ({ session }) => (session.seen = true),
  'reloads and changes': async (request) => {
    await promisify(request.session.reload).call(request.session)
    request.session.seen = true
  },
  'creates, saves and changes': async (request) => {
    await promisify(request.session.regenerate).call(request.session)
    await promisify(request.session.save).call(request.session)
    request.session.name = 'Ada'
  },
}

for (const bucket of ['plain', 'strong']) {
  for (const [name, act] of Object.entries(SLOW_REQUESTS)) {
    test(`a request that ${name} a session in bucket ${bucket} undoes no logout`, async (t) => {
      const steps = new EventEmitter()
      const routes = express.Router().get('/slow', async (request, response) => {
        await act(request)
        steps.once('resume', () => response.end('done'))
        response.flushHeaders()
      })
      const options = { bucket, namespace: `race ${name}` }
      const [one, two] = [await sessionSite(t, options, {}, routes), await sessionSite(t, options)]
      const visit = visitor()
      await visit(`${one.base}/login`, {})
      const slow = await fetch(`${one.base}/slow`, { headers: { cookie: visit.cookie } })
      visit.cookie = slow.headers.get('set-cookie')?.split(';')[0] ?? visit.cookie
      await visit(`${two.base}/logout`, {})
      steps.emit('resume')
      assert.equal(await slow.text(), 'done')
      assert.deepEqual(await visit(two.base), [200, 'nobody'])
      assert.equal(await two.call('length'), 0)
    })
  }
}

test('the servers expire a session', async (t) => {
  const options = { bucket: 'plain', namespace: 'short', ttlMs: 200 }
  const { base, call } = await sessionSite(t, options)
  const visit = visitor()
  assert.deepEqual(await visit(`${base}/login`, {}), [200, 'Zoë'])
  await waitFor('the expiry', async () => (await call('length')) === 0)
  assert.deepEqual(await visit(base), [200, 'nobody'])
})

test('sessions are listed, counted and cleared', async (t) => {
  const { base, call } = await sessionSite(t, { bucket: 'plain', namespace: 'listed' })
  const visits = [visitor(), visitor()]
  for (const visit of visits) await visit(`${base}/login`, {})
  assert.deepEqual(Object.values(await call('all')).map(({ name }) => name), ['Zoë', 'Zoë'])
  assert.equal(await call('length'), 2)
  await call('clear')
  assert.deepEqual(await visits[0](base), [200, 'nobody'])
})

test('an unreachable cluster is an error, not a logout', async (t) => {
  const visit = visitor()
  await visit(`${(await sessionSite(t, {})).base}/login`, {})
  const options = { client: undefined, profile: testbed.profiles.unreachable, timeoutMs: 200 }
  const [status] = await visit((await sessionSite(t, options)).base)
  assert.equal(status, 500)
})

function limitedSite(t, options, settings) {
  const store = new RateLimitStore({ client, bucket: 'web', ...options })
  return site(t, rateLimit({ store, windowMs: HOUR_MS, ...settings }))
}

test('a burst on several sites gets exactly the limit', async (t) => {
  const options = { client: undefined, namespace: 'burst', timeoutMs: 30_000 }
  const bases = await Promise.all([0, 1, 2].map(() => limitedSite(t, options, { limit: 50 })))
  const requests = Array.from({ length: 120 }, (_, index) => visitor()(bases[index % 3]))
  const statuses = (await Promise.all(requests)).map(([status]) => status).sort()
  assert.deepEqual(statuses, [...Array(50).fill(200), ...Array(70).fill(429)])
})

test('a refused visitor is told when to retry, and other limiters are unaffected', async (t) => {
  const base = await limitedSite(t, { namespace: 'retry' }, { limit: 1 })
  const other = await limitedSite(t, { namespace: 'retry:other' }, { limit: 1 })
  const visit = visitor()
  assert.deepEqual([(await visit(base))[0], (await visit(base))[0]], [200, 429])
  assert.ok(Math.abs(visit.headers.get('retry-after') - HOUR_MS / 1000) < 60)
  assert.equal((await visit(other))[0], 200)
})

test('refused requests do not extend the window', async (t) => {
  const base = await limitedSite(t, { namespace: 'window' }, { limit: 1, windowMs: 1_000 })
  const visit = visitor()
  await waitFor('a refusal', async () => (await visit(base))[0] === 429)
  await waitFor('the next window', async () => (await visit(base))[0] === 200)
})

test('a skipped request is taken off the count', async (t) => {
  const base = await limitedSite(t, { namespace: 'skip' }, { limit: 1, skipFailedRequests: true })
  const visit = visitor()
  assert.equal((await visit(`${base}/fail`))[0], 400)
  const key = `rate-limit:skip:1/${HOUR_MS}/127.0.0.1`
  const count = async () => (await client.bucket('web').get(key)).text()
  await waitFor('the decrement', async () => (await count()) === '0')
  assert.equal((await visit(base))[0], 200)
})

test('a visitor with a long key is limited like any other', async (t) => {
  const keyGenerator = (request) => request.query.user
  const base = await limitedSite(t, { namespace: 'long' }, { limit: 1, keyGenerator })
  const status = async (end) => (await visitor()(`${base}/?user=${'x'.repeat(5_000)}${end}`))[0]
  assert.deepEqual([await status('a'), await status('a'), await status('b')], [200, 429, 200])
})

test('an lww bucket fails requests with the fix, unless counts may be approximate', async (t) => {
  const visit = visitor()
  const [status, text] = await visit(await limitedSite(t, { bucket: 'plain' }, { limit: 1 }))
  assert.equal(status, 500)
  assert.match(text, /--mode strong.*approximate: true/)
  const base = await limitedSite(t, { bucket: 'plain', approximate: true }, { limit: 1 })
  assert.deepEqual([(await visit(base))[0], (await visit(base))[0]], [200, 429])
})

test('the example keeps a login across its restart, and exits by itself', async (t) => {
  const visit = visitor()
  const first = await startExample(t, { NODE_ENV: 'test' })
  assert.deepEqual(await visit(first.base), [401, 'who are you?'])
  assert.equal((await visit(`${first.base}/login`, {}))[0], 400)
  assert.equal((await visit(`${first.base}/login`, { name: 'Ada'.repeat(5_000) }))[0], 413)
  assert.deepEqual(await visit(`${first.base}/login`, { name: '<b>Ada' }), [200, 'welcome'])
  assert.equal(await first.stop(), 0)
  const { base } = await startExample(t)
  assert.deepEqual(await visit(base), [200, 'hello <b>Ada'])
  assert.match(visit.headers.get('content-type'), /^text\/plain/)
  assert.deepEqual(await visit(`${base}/logout`, {}), [200, 'goodbye'])
  assert.deepEqual(await visit(base), [401, 'who are you?'])
})

test('the example serves its health page during an outage, and 503 elsewhere', async (t) => {
  const { base } = await startExample(t, { ANNULET_PROFILE: testbed.profiles.unreachable })
  assert.deepEqual(await visitor()(`${base}/health`), [200, 'OK'])
  assert.deepEqual(await visitor()(base), [503, 'try again later'])
})

test('the example caches its news in the evicting bucket', async (t) => {
  const { base } = await startExample(t)
  const [status, news] = await visitor()(`${base}/news`)
  assert.deepEqual([status, await visitor()(`${base}/news`)], [200, [200, news]])
  assert.equal(await client.bucket('cache').deletePrefix('keyv:news:'), 1)
})

test("the manual's adapter examples run", async () => {
  const page = readFileSync(new URL('../../../../docs/node-frameworks.md', here), 'utf8')
  const examples = [...page.matchAll(/```js\n(.*?)```/gs)].map(([, block]) => block)
  assert.equal(examples.length, 4)
  for (const example of examples) {
    const inFastify = `
      import Fastify from 'fastify'
      const app = Fastify()
      ${example}
      app.get('/', async (request) => (request.session.seen = 'ok'))
      console.log((await app.inject('/')).body)
    `
    const inExpress = `
      import express from 'express'
      const app = express()
      ${example}
      app.get('/', (request, response) => {
        if (request.session) request.session.seen = true
        response.send('ok')
      })
      const server = app.listen(0, '127.0.0.1', async () => {
        console.log(await (await fetch('http://127.0.0.1:' + server.address().port)).text())
        server.close().closeAllConnections()
      })
    `
    const script = example.includes('fastify') ? inFastify : inExpress
    const options = { cwd: here, env: { ...process.env, SECRET: 's'.repeat(32) }, timeout: 60_000 }
    const args = ['--input-type=module', '--eval', withFrameworks(script)]
    const printed = await promisify(execFile)(process.execPath, args, options)
    assert.deepEqual({ ...printed }, { stdout: 'ok\n', stderr: '' })
  }
})

test('limiters with different windows or limits share no count', async (t) => {
  for (const settings of [{ limit: 2 }, { limit: 1 }, { limit: 1, windowMs: 2 * HOUR_MS }]) {
    const base = await limitedSite(t, { namespace: 'different' }, settings)
    assert.equal((await visitor()(base))[0], 200)
  }
})

test('a store that two different limiters use fails their requests', async (t) => {
  const store = new RateLimitStore({ client, bucket: 'web' })
  const limiters = [1, 2].map((limit) => rateLimit({ store, limit, validate: false }))
  const [status, text] = await visitor()(await site(t, limiters))
  assert.deepEqual([status, text.includes('its own RateLimitStore')], [500, true])
})

// express-slow-down passes a limit of 0, and computes its delay from the count.
test('the count is exact above the limit, across instances', async () => {
  const options = { client, bucket: 'strong', namespace: 'above' }
  const stores = [new RateLimitStore(options), new RateLimitStore(options)]
  for (const store of stores) store.init({ windowMs: HOUR_MS, limit: 0 })
  for (let count = 1; count <= 10; count += 1) {
    assert.equal((await stores[count % 2].increment('k')).totalHits, count)
  }
})
