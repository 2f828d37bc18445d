// Behavior specific to Fastify. tests/sessions has the scenarios of all session adapters.

import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import cookie from '@fastify/cookie'
import rateLimit from '@fastify/rate-limit'
import session from '@fastify/session'
import { connect } from 'annulet'
import { rateLimitStore } from 'annulet/fastify-rate-limit'
import { sessionPlugin } from 'annulet/fastify-session'
import Fastify from 'fastify'
import { testbed } from '../testbed.mjs'

const HOUR_MS = 3_600_000
let client, bucket
before(async () => {
  client = await connect({ timeoutMs: 30_000 })
  bucket = client.bucket('strong')
})
after(async () => {
  await bucket.clear()
  await client.close()
})

/** Logs in, and returns the session's key and a function that visits a page. */
async function logIn(t, cookieOptions, settings = {}) {
  const namespace = String(Math.random())
  const app = Fastify().register(cookie)
  t.after(() => app.close())
  await app.register(sessionPlugin(session, { client, bucket: 'strong', namespace }), {
    secret: 's'.repeat(32),
    cookie: { secure: false, ...cookieOptions },
    ...settings,
  })
  app.get('/login', async (request) => (request.session.user = 'Ada'))
  app.get('/remember', async (request) => request.session.options({ maxAge: 9 * HOUR_MS }) ?? 'ok')
  app.get('/*', async (request) => request.session.user ?? 'anonymous')
  const cookies = { sessionId: (await app.inject('/login')).cookies[0].value }
  const { value: key } = await bucket.scan({ prefix: `fastify-session:${namespace}:` }).next()
  const leftMs = async () => (await bucket.get(key)).expiresAtMs - Date.now()
  return { key, leftMs, visit: (url) => app.inject({ url, cookies }) }
}

test('a fixed expiry date stays exact', async (t) => {
  const expires = new Date(Date.now() + HOUR_MS)
  const { key, visit } = await logIn(t, { expires })
  const { body, cookies } = await visit('/')
  assert.deepEqual([body, cookies], ['Ada', []])
  assert.equal((await bucket.get(key)).expiresAtMs, expires.getTime())
})

test('a renewed session outlives the date that it was stored with', async (t) => {
  const { key, visit } = await logIn(t, { maxAge: HOUR_MS })
  const data = (await bucket.get(key)).json()
  assert.deepEqual(Object.keys(data), ['cookie', '__fastifySessionMetadata', 'user'])
  data.cookie.expires = new Date(0)
  await bucket.putJson(key, data, { ttlMs: HOUR_MS })
  assert.equal((await visit('/')).body, 'Ada')
})

for (const [rolling, renews] of [
  [true, true],
  [false, false],
  [{ excluded: ['/poll'] }, false],
  [{ excluded: ['/other'] }, true],
]) {
  test(`rolling: ${JSON.stringify(rolling)} decides whether a request renews`, async (t) => {
    const { key, leftMs, visit } = await logIn(t, { maxAge: HOUR_MS }, { rolling })
    await bucket.touch(key, { ttlMs: HOUR_MS / 4 })
    const { cookies } = await visit('/poll?n=1')
    assert.deepEqual([cookies.length > 0, (await leftMs()) > HOUR_MS / 2], [renews, renews])
  })
}

test('a change of only the cookie is saved', async (t) => {
  const { leftMs, visit } = await logIn(t, {})
  assert.ok((await leftMs()) > 23 * HOUR_MS)
  await visit('/remember')
  await visit('/')
  assert.equal(Math.round((await leftMs()) / HOUR_MS), 9)
})

async function limited(t, settings = {}, options = { client }) {
  const store = rateLimitStore({ bucket: 'strong', namespace: t.name, ...options })
  t.after(() => store.close())
  const app = Fastify()
  await app.register(rateLimit, { store, max: 1, timeWindow: HOUR_MS, ...settings })
  return app.get('/', async () => 'ok')
}

test('a route has its own count and window', async (t) => {
  const app = await limited(t)
  app.get('/own', { config: { rateLimit: { timeWindow: 5 * HOUR_MS } } }, async () => 'ok')
  for (const [url, hours] of Object.entries({ '/': 1, '/own': 5 })) {
    assert.equal((await app.inject(url)).statusCode, 200)
    const { statusCode, headers } = await app.inject(url)
    assert.deepEqual([statusCode, Math.round(headers['retry-after'] / 3_600)], [429, hours])
  }
})

test('a count can be read and refunded, but not below zero', async (t) => {
  const app = await limited(t, { global: false })
  const check = app.createRateLimit({ max: 5 })
  const [read, refund] = [{ increment: false }, { refund: true }]
  app.get('/steps', async (request) => {
    const left = []
    for (const step of [read, {}, read, refund, refund, {}, {}]) {
      left.push((await check(request, step)).remaining)
    }
    return left
  })
  assert.deepEqual((await app.inject('/steps')).json(), [5, 4, 4, 5, 5, 4, 3])
})

test('plugins with different windows or limits share no count', async (t) => {
  for (const settings of [{ max: 2 }, { max: 1 }, { max: 1, timeWindow: 2 * HOUR_MS }]) {
    assert.equal((await (await limited(t, settings)).inject('/')).statusCode, 200)
  }
})

test('an outage fails a limited request, unless it may be skipped', async (t) => {
  const down = { profile: testbed.profiles.unreachable, timeoutMs: 200 }
  const status = async (given) => (await (await limited(t, given, down)).inject('/')).statusCode
  assert.deepEqual([await status({}), await status({ skipOnError: true })], [500, 200])
})

test('options that would have no effect are refused', async (t) => {
  await assert.rejects(limited(t, { continueExceeding: true }), /remove `continueExceeding`/)
  await assert.rejects(logIn(t, {}, { store: {} }), /remove `store`/)
  assert.throws(() => sessionPlugin({ bucket: 'web' }), /@fastify\/session module/)
})
