// The adapters without their frameworks. test/adapters has the tests with them.

import assert from 'node:assert/strict'
import { EventEmitter } from 'node:events'
import { copyFileSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { inspect } from 'node:util'
import { connect, setLogger } from 'annulet'
import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { KeyvStore } from 'annulet/keyv'
import { profile, testbed, whileStopped } from './testbed.mjs'

const session = { Store: EventEmitter }
const unreachable = { profile: testbed.profiles.unreachable, timeoutMs: 100 }
let client
before(async () => {
  client = await connect({ profile, timeoutMs: 30_000 })
})
after(() => client.close())

test('require and import give the same adapters, and the package ships their files', () => {
  const require = createRequire(import.meta.url)
  assert.equal(require('annulet/keyv').KeyvStore, KeyvStore)
  assert.equal(require('annulet/express-session').sessionStore, sessionStore)
  assert.equal(require('annulet/express-rate-limit').RateLimitStore, RateLimitStore)
  const { files } = require('annulet/package.json')
  for (const file of files.filter((name) => !name.includes('*'))) {
    const source = readFileSync(new URL(`../${file}`, import.meta.url), 'utf8')
    for (const [, used] of source.matchAll(/'\.\/([\w-]+\.c?js)'/g)) {
      assert.ok(files.includes(used.replace('.js', '.d.ts')), `${file} needs ${used}`)
    }
  }
})

test('clearing touches no other namespace, adapter or key', async () => {
  const options = { client, bucket: 'strong' }
  const stores = ['a', 'a:b', 'a%3Ab'].flatMap((namespace) => {
    const cache = Object.assign(new KeyvStore(options), { namespace })
    const sessions = sessionStore(session, { ...options, namespace })
    const limits = new RateLimitStore({ ...options, namespace })
    return [
      { store: cache, write: () => cache.set('b:k', 'v'), clear: () => cache.clear() },
      { store: sessions, write: () => sessions.set('b:k', {}), clear: () => sessions.clear() },
      { store: limits, write: () => limits.increment('b:k'), clear: () => limits.resetAll() },
    ]
  })
  await client.bucket('strong').put('not of an adapter', 'v')
  await Promise.all(stores.map(({ write }) => write()))
  for (const [index, { clear }] of stores.entries()) {
    await clear()
    const found = await Promise.all(stores.map(({ store }) => store.get('b:k')))
    assert.deepEqual(found.map(Boolean), stores.map((_, other) => other > index))
  }
  assert.ok(await client.bucket('strong').exists('not of an adapter'))
})

test('counting in an lww bucket is refused unless it may be approximate', async () => {
  const fix = /`plain` has mode lww.*--mode strong.*`approximate: true`/
  await assert.rejects(new RateLimitStore({ client, bucket: 'plain' }).increment('k'), fix)
  assert.equal(await client.bucket('plain').exists('rate-limit::k'), false)
})

for (const [bucket, approximate] of [['strong', false], ['plain', true]]) {
  test(`a window in bucket ${bucket} starts with its first hit`, async () => {
    const store = new RateLimitStore({ client, bucket, approximate, namespace: 'window' })
    store.init({ windowMs: 600_000 })
    await store.decrement('k')
    assert.equal(await store.get('k'), undefined)
    const { totalHits, resetTime } = await store.increment('k')
    assert.equal(totalHits, 1)
    assert.ok(Math.abs(resetTime - Date.now() - 600_000) < 60_000, `${resetTime}`)
    assert.deepEqual(await store.increment('k'), { totalHits: 2, resetTime })
    await store.decrement('k')
    assert.deepEqual(await store.get('k'), { totalHits: 1, resetTime })
    await store.resetKey('k')
    assert.equal(await store.get('k'), undefined)
  })
}

test('allowing approximate counts keeps a strong bucket exact', async () => {
  const store = new RateLimitStore({ client, bucket: 'strong', approximate: true })
  await Promise.all(Array.from({ length: 50 }, () => store.increment('exact')))
  assert.equal((await store.get('exact')).totalHits, 50)
})

test('an unsuitable bucket is named, and the store works once it is replaced', async () => {
  const store = new KeyvStore({ client, bucket: 'node-late' })
  await assert.rejects(store.set('k', 'v'), /bucket `node-late` does not exist/)
  await client.createBucket('node-late', { mode: 'siblings' })
  await assert.rejects(store.set('k', 'v'), /has mode siblings.*use an lww or strong bucket/)
  await client.deleteBucket('node-late')
  await client.createBucket('node-late')
  await store.set('k', 'v')
  assert.equal(await store.get('k'), 'v')
  await client.deleteBucket('node-late')
})

test('a bucket is refused if its separator is in the prefix of the keys', async (t) => {
  for (const [groupBy, refused] of [[':', [0, 1, 2]], ['/', [2]], ['|', []]]) {
    const bucket = `node-grouped-${groupBy.charCodeAt(0)}`
    await client.createBucket(bucket, { mode: 'strong', groupBy })
    t.after(() => client.deleteBucket(bucket))
    const writes = [
      () => new KeyvStore({ client, bucket }).set('k', 'v'),
      () => sessionStore(session, { client, bucket }).set('k', {}),
      () => new RateLimitStore({ client, bucket }).increment('k'),
    ]
    for (const [index, write] of writes.entries()) {
      if (refused.includes(index)) await assert.rejects(write, /groups its keys by.*--group-by/)
      else await write()
    }
    assert.equal(await client.bucket(bucket).clear(), writes.length - refused.length)
  }
})

test('a store recovers from a missing profile and from servers that are down', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'annulet-store-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const profile = join(directory, 'profile.toml')
  const store = new KeyvStore({ profile, bucket: 'single', timeoutMs: 1_000 })
  t.after(() => store.disconnect())
  const emitted = []
  store.on('error', ({ code }) => emitted.push(code))
  await assert.rejects(store.get('k'), { code: 'InvalidInput' })
  copyFileSync(testbed.profiles.lonely, profile)
  await whileStopped(() => assert.rejects(store.get('k'), { retryable: true }))
  assert.equal(emitted.length, 2)
  const deadline = Date.now() + 30_000
  while (!(await store.set('k', 'v').then(() => true, () => false))) {
    assert.ok(Date.now() < deadline, 'the store did not recover')
  }
})

test('a store closes its own client but not a shared one', async () => {
  const [own, shared] = [new KeyvStore({ profile }), new KeyvStore({ client })]
  for (const store of [own, shared]) {
    await store.has('k')
    await store.disconnect()
    await assert.rejects(store.has('k'), /the Annulet store is closed/)
  }
  assert.equal(await client.bucket('plain').exists('still open'), false)
})

test('wrong options are refused at once, and secrets are not shown', () => {
  const wrong = [
    [() => new KeyvStore('annulet://a:1?key=secret'), /^options must be an object[^?]*$/],
    [() => new KeyvStore({ buckett: 'b' }), /unknown option `buckett`/],
    [() => new KeyvStore({ client: Promise.resolve(client) }), /await connect/],
    [() => new KeyvStore({ client, url: 'annulet://a:1' }), /`url` has no effect with `client`/],
    [() => new RateLimitStore({ approximate: 'no' }), /approximate must be true or false/],
    [() => new RateLimitStore({ namespace: 7 }), /namespace must be a string/],
    [() => new KeyvStore({ ignoreErrors: 1 }), /ignoreErrors must be true or false/],
    [() => new KeyvStore({ logger: console.warn }), /logger.warn must be a function/],
    [() => sessionStore(session, { ignoreErrors: true }), /unknown option `ignoreErrors`/],
    [() => sessionStore({ client }), /must be the express-session module/],
    [() => sessionStore(session, { ttlMs: 0 }), /ttlMs must be at least 1/],
  ]
  for (const [call, message] of wrong) assert.throws(call, { message })
  const options = { url: 'annulet://a:1?key=secret' }
  const stores = [new KeyvStore(options), new RateLimitStore(options)]
  stores.push(sessionStore(session, options))
  assert.doesNotMatch(inspect(stores, { depth: null, showHidden: true }), /secret/)
})

test('keys of any length stay apart, and are cleared with their namespace', async () => {
  const [options, namespace] = [{ client, bucket: 'strong' }, 'n'.repeat(500)]
  const cache = Object.assign(new KeyvStore(options), { namespace })
  const sessions = sessionStore(session, { ...options, namespace })
  const limits = new RateLimitStore({ ...options, namespace })
  const long = 'x'.repeat(5_000)
  const keys = [`${long}a`, `${long}b`, '鍵'.repeat(1_300), '\ud800', '\ud801', '\ufffd']
  const read = (key) => Promise.all([cache, sessions, limits].map((store) => store.get(key)))
  for (const key of keys) {
    assert.deepEqual(await read(key), [undefined, null, undefined])
    await Promise.all([cache.set(key, 'v'), sessions.set(key, { key }), limits.increment(key)])
    const [value, data, { totalHits }] = await read(key)
    assert.deepEqual([value, data, totalHits], ['v', { key }, 1])
  }
  await Promise.all([cache.delete(keys[0]), sessions.destroy(keys[0]), limits.resetKey(keys[0])])
  assert.deepEqual(await read(keys[0]), [undefined, null, undefined])
  await Promise.all([cache.clear(), sessions.clear(), limits.resetAll()])
  for (const key of keys) assert.deepEqual(await read(key), [undefined, null, undefined])
})

test('a key is hashed only beyond the limit, in a fixed format', async () => {
  const [store, bucket] = [new KeyvStore({ client, bucket: 'plain' }), client.bucket('plain')]
  const longest = 'x'.repeat(4_096 - 'keyv::'.length)
  await store.set(longest, 'v')
  assert.equal((await bucket.get(`keyv::${longest}`)).text(), 'v')
  await store.set(`${longest}x`, 'v')
  const hash = '318a5d7d3220b24b437482c30816228f449093d97d4e368174ae32e58d29408c'
  const hashed = Buffer.from(`keyv::${'x'.repeat(250)}\xff${hash}`, 'latin1')
  assert.equal((await bucket.get(hashed)).text(), `"${longest}x"\nv`)
})

for (const bucket of ['plain', 'strong']) {
  const storeFor = (namespace, more) =>
    sessionStore(session, { client, bucket, namespace, approximate: bucket === 'plain', ...more })

  test(`a loaded session in bucket ${bucket} is saved only until it is destroyed`, async () => {
    const store = storeFor('logout')
    await store.set('id', { step: 0 })
    const [first, second] = [await store.get('id'), await store.get('id')]
    await store.set('id', Object.assign(first, { step: 1 }))
    await store.set('id', Object.assign(second, { step: 2 }))
    assert.deepEqual(await store.get('id'), { step: 2 })
    assert.ok((await client.bucket(bucket).get('session:logout:id')).expiresAtMs > Date.now())
    await store.destroy('id')
    await store.set('id', first)
    assert.equal(await store.get('id'), null)
    await store.set('another id', first)
    assert.deepEqual(await store.get('another id'), { step: 1 })
  })

  test(`overlapping saves in bucket ${bucket} are stored in call order`, async () => {
    const store = storeFor('order')
    const round = async (_, id) => {
      await store.set(id, { step: 0 })
      const [data, saves] = [await store.get(id), []]
      for (let step = 1; step <= 10; step++) {
        saves.push(store.set(id, Object.assign(data, { step })))
        await new Promise(setImmediate)
      }
      await Promise.all(saves)
      assert.deepEqual(await store.get(id), { step: 10 })
    }
    await Promise.all(Array.from({ length: 20 }, round))
  })

  test(`a slow save in bucket ${bucket} wins, but restores no removed value`, async () => {
    // Columns: loaded session, concurrent save, slow save, result (null if it is the slow save).
    const cases = [
      [{ a: 1 }, {}, { a: 1, b: 1 }, { b: 1 }],
      [{ a: 1 }, { a: null }, { a: 2 }, { a: null }],
      [{ a: false }, {}, { a: true }, null],
      [{ a: 1 }, { a: 2 }, { a: 1, b: 1 }, null],
      [{ a: 1 }, { a: 1, b: 1 }, { a: 1, c: 1 }, null],
      [{ a: 1 }, { a: 2, b: 1 }, { a: 1 }, { a: 2, b: 1 }],
      [{ a: { user: 1 } }, { a: {} }, { a: { user: 1, b: 1 } }, { a: { b: 1 } }],
      [{ a: [1], b: [1] }, {}, { a: [1], b: [1, 2] }, { b: [1, 2] }],
      [{ a: 1 }, {}, { a: 1, valueOf: 1 }, { valueOf: 1 }],
      [{ cookie: { n: 1 } }, { cookie: { n: 2 } }, { cookie: { n: 1 }, a: 1 }, null],
    ]
    const store = storeFor('changes')
    for (const [loaded, meanwhile, own, result] of cases) {
      await store.set('id', loaded)
      const slow = await store.get('id')
      await store.set('id', meanwhile)
      for (const name of Object.keys(slow)) delete slow[name]
      await store.set('id', Object.assign(slow, own))
      await store.set('id', slow)
      assert.deepEqual(await store.get('id'), result ?? own)
    }
  })
}

/** Collects the client's warnings during a test. */
function warnings(t) {
  const lines = []
  setLogger({ warn: (line) => lines.push(line) })
  t.after(() => setLogger({ warn: console.warn }))
  return lines
}

test('a load waits for the saves that have begun, and a discarded save is logged', async (t) => {
  const lines = warnings(t)
  const store = sessionStore(session, { client, bucket: 'strong', namespace: 'begun' })
  const [, loaded] = await Promise.all([store.set('secret', { step: 1 }), store.get('secret')])
  assert.deepEqual(loaded, { step: 1 })
  const [, gone] = await Promise.all([store.destroy('secret'), store.get('secret')])
  assert.deepEqual([gone, lines], [null, []])
  await store.set('secret', Object.assign(loaded, { step: 2 }))
  assert.match(lines.join(), /^annulet: discarding(?!.*secret)/)
})

test('only the second open store of one bucket and namespace logs a warning', async (t) => {
  const lines = warnings(t)
  const use = async (namespace) => {
    const store = sessionStore(session, { client, bucket: 'strong', namespace })
    await store.get('id')
    return store
  }
  await (await use('twice')).close()
  await Promise.all([use('twice'), use('once')])
  assert.deepEqual(lines, [])
  await Promise.all([use('twice'), use('twice')])
  assert.deepEqual(lines.map((line) => line.includes('`namespace`')), [true])
})

test("a cookie's date may lie outside the years that a call accepts", async () => {
  const store = sessionStore(session, { client, bucket: 'strong', namespace: 'dates' })
  for (const [atMs, isLive] of [[8e15, true], [1, false], [-1, false]]) {
    await store.set('id', { cookie: { expires: new Date(atMs) } })
    assert.equal((await store.get('id')) !== null, isLive)
  }
})

test('a key that has no text of its own is refused', async () => {
  const store = new RateLimitStore({ client, bucket: 'strong', namespace: 'texts' })
  for (const key of [{ id: 1 }, [{ id: 1 }], Promise.resolve(1), Object.create(null), () => 1]) {
    await assert.rejects(store.increment(key), /return one from the key generator/)
  }
  const counts = []
  for (const key of ['7', 7, [7], { toString: () => '7' }]) {
    counts.push((await store.increment(key)).totalHits)
  }
  assert.deepEqual(counts, [1, 2, 3, 4])
})

test('sessions in an lww bucket are refused unless they may be approximate', async () => {
  const fix = /`plain` has mode lww.*logout.*--mode strong.*`approximate: true`/
  await assert.rejects(sessionStore(session, { client, bucket: 'plain' }).set('id', {}), fix)
})

test("the Express store refuses Fastify's sessions", async () => {
  const store = sessionStore(session, { client, bucket: 'strong' })
  await assert.rejects(store.set('id', { encryptedSessionId: 'id' }), /annulet\/fastify-session/)
})

test('a logout in a strong bucket wins over a concurrent save', async () => {
  const store = sessionStore(session, { client, bucket: 'strong', namespace: 'concurrent' })
  const race = async (_, id) => {
    await store.set(id, {})
    await Promise.all([store.set(id, await store.get(id)), store.destroy(id)])
  }
  await Promise.all(Array.from({ length: 30 }, race))
  assert.equal(await store.length(), 0)
})

test('saving a renewed session keeps the renewed expiry', async () => {
  const store = sessionStore(session, { client, bucket: 'strong', namespace: 'renewed' })
  const [soon, later] = [600_000, 1_200_000].map((ms) => new Date(Date.now() + ms))
  await store.set('id', { cookie: { expires: soon } })
  await store.touch('id', { cookie: { expires: later } })
  await store.set('id', await store.get('id'))
  assert.equal((await client.bucket('strong').get('session:renewed:id')).expiresAtMs, +later)
})

test('ignoreErrors hides only outages, and logs them sparingly and without keys', async (t) => {
  const lines = []
  const options = { ignoreErrors: true, logger: { warn: (line) => lines.push(line) } }
  const store = new KeyvStore({ ...unreachable, ...options })
  t.after(() => store.disconnect())
  let nowMs = 0
  t.mock.method(performance, 'now', () => nowMs)
  const calls = ['get', 'set', 'has', 'delete'].map((call) => store[call]('secret', 'secret'))
  assert.deepEqual(await Promise.all(calls), [undefined, false, false, false])
  nowMs += 10_000
  await store.get('secret')
  assert.deepEqual(lines.map((line) => /(\d+) so far/.exec(line)[1]), ['1', '5'])
  assert.doesNotMatch(lines.join(), /secret/)
  await assert.rejects(store.clear(), { name: 'AnnuletError' })
  await assert.rejects(new KeyvStore({ client, bucket: 'none', ...options }).get('k'), /not exist/)
})

test('an outage fails an increment, but a decrement is only logged', async (t) => {
  const logger = { warn: t.mock.fn() }
  const store = new RateLimitStore({ ...unreachable, logger })
  t.after(() => store.shutdown())
  await assert.rejects(store.increment('k'), { name: 'AnnuletError' })
  await store.decrement('k')
  assert.equal(logger.warn.mock.callCount(), 1)
})

test('every store has the circuit breaker, unless it is turned off', async (t) => {
  const [cache, limits] = [new KeyvStore(unreachable), new RateLimitStore(unreachable)]
  const sessions = sessionStore(session, unreachable)
  const without = sessionStore(session, { ...unreachable, circuitBreaker: false })
  t.after(() => Promise.all([cache.disconnect(), limits.shutdown()]))
  t.after(() => Promise.all([sessions.close(), without.close()]))
  const failsFast = (store) => store.get('k').catch(({ message }) => message.includes('breaker'))
  const deadline = Date.now() + 30_000
  for (const store of [cache, limits, sessions]) {
    do {
      assert.ok(Date.now() < deadline, 'the circuit breaker did not open')
      assert.equal(await failsFast(without), false)
    } while (!(await failsFast(store)))
  }
})

test('only Keyv has a near cache, which is off by default and sees its own writes', async () => {
  const nearCache = { maxStaleMs: 3_600_000, maxBytes: 1 << 20 }
  const hits = () => client.statistics().near_cache_hits
  for (const options of [{ client }, { client, nearCache }]) {
    const cache = Object.assign(new KeyvStore(options), { namespace: `near${!options.nearCache}` })
    const before = hits()
    assert.equal(await cache.get('k'), undefined)
    assert.deepEqual(await cache.getMany(['k']), [undefined])
    assert.equal(hits() - before, options.nearCache ? 1 : 0)
    await cache.set('k', 'v')
    assert.equal(await cache.get('k'), 'v')
    await cache.clear()
    assert.equal(await cache.get('k'), undefined)
  }
  assert.throws(() => sessionStore(session, { nearCache }), /unknown option `nearCache`/)
  assert.throws(() => new RateLimitStore({ nearCache }), /unknown option `nearCache`/)
  for (const wrong of [true, null, {}, { ...nearCache, ttlMs: 1 }]) {
    assert.throws(() => new KeyvStore({ nearCache: wrong }), /nearCache must be/)
  }
})
