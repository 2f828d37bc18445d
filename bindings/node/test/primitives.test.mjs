// Node-specific behavior of counters, locks, text and JSON.

import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { after, before, test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { connect } from 'annulet'
import { profile, runScript } from './testbed.mjs'

const patient = { timeoutMs: 30_000 }
let client, plain, strong
before(async () => {
  client = await connect({ profile, ...patient })
  plain = client.bucket('plain')
  strong = client.bucket('strong')
})
after(() => client.close())

test('a counter keeps all 64 bits', async () => {
  const [least, most] = [-(2n ** 63n), 2n ** 63n - 1n]
  assert.equal(await strong.increment('wide', least), least)
  assert.equal(await strong.increment('wide', most), -1n)
  assert.equal(await strong.increment('wide', Number.MAX_SAFE_INTEGER), 2n ** 53n - 2n)
  const count = await strong.incrementDetailed('wide', 3)
  assert.deepEqual(count, { value: 2n ** 53n + 1n, expiresAtMs: null })
  assert.equal((await strong.get('wide')).text(), '9007199254740993')
})

test('concurrent increments each get their own value', async () => {
  const calls = Array.from({ length: 200 }, () => strong.increment('each', 1))
  const values = (await Promise.all(calls)).map(Number).sort((a, b) => a - b)
  assert.deepEqual(values, Array.from(calls.keys(), (index) => index + 1))
})

test('every call that takes a value takes text', async () => {
  const text = async (bucket) => (await bucket.get('text')).text()
  await plain.multiPut([['text', '\ufeffgrüße 😀']])
  assert.equal(await text(plain), '\ufeffgrüße 😀')
  const { version } = await strong.putIfAbsent('text', 'a')
  await strong.putIfVersion('text', 'b', version)
  await strong.update('text', (old) => `${old}c`)
  assert.equal(await text(strong), 'bc')
  await strong.update('text', () => '')
  assert.equal(await text(strong), '')
  const carts = client.bucket('carts')
  for (const value of ['a', 'b']) await carts.put('text', value)
  assert.equal((await carts.getMerged('text', (all) => all.sort().join('+'))).text(), 'a+b')
})

test('durations and times can be Temporal values, and a scan can start after null', async () => {
  const end = Temporal.Instant.from('2100-01-01T00:00Z')
  const timeoutMs = Temporal.Duration.from({ seconds: 30 })
  for (const expiresAtMs of [end, end.toZonedDateTimeISO('Asia/Tokyo')]) {
    await plain.put('temporal', 'v', { expiresAtMs, timeoutMs })
    assert.equal((await plain.get('temporal')).expiresAtMs, end.epochMilliseconds)
  }
  await plain.touch('temporal', { ttlMs: Temporal.Duration.from({ days: 1 }) })
  const hours = ((await plain.get('temporal')).expiresAtMs - Date.now()) / 3_600_000
  assert.equal(Math.round(hours), 24)
  const month = Temporal.Duration.from({ months: 1 })
  await assert.rejects(plain.touch('temporal', { ttlMs: month }), /pass days/)
  const expiresAtMs = Temporal.PlainDate.from('2100-01-01')
  await assert.rejects(plain.touch('temporal', { expiresAtMs }), /ZonedDateTime, not PlainDate/)
  const keys = await Array.fromAsync(plain.scan({ prefix: 'temporal', startAfter: null }))
  assert.deepEqual(keys.map(String), ['temporal'])
})

test('JSON that would lose contents is refused', async () => {
  class Cart {
    #items = ['tent']
    get items() {
      return this.#items
    }
  }
  const kept = [new Date(0), undefined, {}, Object.create(null), Object(1), new URL('a:b')]
  kept.push(runInNewContext('({})'), Object.assign(new Cart(), { owner: 'ada' }))
  await plain.putJson('lossy', kept)
  const lossy = [new Set([1]), new Map([[1, 2]]), NaN, -Infinity, /a/, new URLSearchParams('a=1')]
  lossy.push(new Cart(), Object.assign(new Error('declined'), { code: 402 }), [new Date(NaN)])
  await assert.rejects(plain.putJson('lossy', new Date(NaN)), /invalid date/)
  for (const lost of lossy) {
    for (const value of [lost, { a: [lost] }, { toJSON: () => lost }]) {
      await assert.rejects(plain.putJson('lossy', value), { name: 'TypeError', message: /^JSON/ })
    }
  }
  assert.equal((await plain.get('lossy')).text(), JSON.stringify(kept))
})

test('an integer in JSON is read with its digits, or refused', async () => {
  const read = async (json) => {
    await plain.put('integers', json)
    return (await plain.get('integers')).json()
  }
  const id = '1234567890123456789'
  for (const json of [id, `{"a":-${id}}`, `["\\\\",${id}]`, '[9007199254740993]']) {
    await assert.rejects(read(json), { name: 'RangeError', message: /`text\(\)`/ })
  }
  const own = JSON.stringify([2 ** 53, 2 ** 60, -1e20, 1e21, 0.1 + 0.2, { [id]: `"${id}` }])
  for (const json of [own, `0.${id}`, `${id}.5`, `${id}e2`]) {
    assert.deepEqual(await read(json), JSON.parse(json))
  }
})

test('unmerged siblings have no value', async () => {
  const carts = client.bucket('carts')
  for (const item of ['milk', 'eggs']) await carts.putJson('unmerged', [item])
  const scanned = (await carts.scanEntries({ prefix: 'unmerged' }).next()).value
  for (const entry of [await carts.get('unmerged'), scanned]) {
    assert.deepEqual({ ...entry }.siblings.map(String).sort(), ['["eggs"]', '["milk"]'])
    for (const read of [() => entry.value, () => entry.text(), () => entry.json()]) {
      assert.throws(read, { code: 'Conflict', message: /2 unmerged values/ })
    }
  }
})

test('entries of reads and scans decode text and JSON, and never replace bytes', async () => {
  await plain.putJson('decoded/json', { list: [1, null, '\ud800'] })
  await plain.put('decoded/text', 'not JSON')
  await plain.put('decoded/bytes', Uint8Array.of(0xff))
  const scanned = async (prefix) => (await plain.scanEntries({ prefix }).next()).value
  for (const read of [(key) => plain.get(key), scanned]) {
    assert.deepEqual((await read('decoded/json')).json(), { list: [1, null, '\ud800'] })
    const [text, bytes] = [await read('decoded/text'), await read('decoded/bytes')]
    assert.throws(() => text.json(), SyntaxError)
    assert.throws(() => bytes.text(), { name: 'TypeError', message: /not UTF-8/ })
  }
})

test('await using releases a lock, whose token is a bigint', async () => {
  const lock = await strong.lock('disposed', 60_000)
  assert.equal(typeof lock.token, 'bigint')
  await lock[Symbol.asyncDispose]()
  assert.equal(lock.isHeld, false)
  assert.equal(await strong.exists('disposed'), false)
})

test('a lock stays held when the program no longer refers to it', async () => {
  await strong.lock('forgotten', 60_000)
  setFlagsFromString('--expose-gc')
  for (let round = 0; round < 3; round++) {
    await setImmediate()
    runInNewContext('gc')()
  }
  await assert.rejects(strong.lock('forgotten', 60_000, { timeoutMs: 200 }), { code: 'Conflict' })
})

test('a lock that is granted as its call is aborted is released', async (t) => {
  const { Port } = createRequire(import.meta.url)('../native.cjs')
  const [controller, { take }] = [new AbortController(), Port.prototype]
  const abortFirst = function () {
    controller.abort()
    return take.call(this)
  }
  t.mock.method(Port.prototype, 'take', abortFirst, { times: 1 })
  const { signal } = controller
  await assert.rejects(strong.lock('aborted', 600_000, { signal }), { name: 'AbortError' })
  await (await strong.lock('aborted', 60_000, patient)).release()
})

test('a lock call that is aborted at any point leaves the lock free', async () => {
  for (let afterMs = 0; afterMs < 20; afterMs++) {
    await strong.lock('cancelled', 600_000, { signal: AbortSignal.timeout(afterMs) }).then(
      (lock) => lock.release(),
      (error) => assert.equal(error.name, 'TimeoutError'),
    )
    await (await strong.lock('cancelled', 600_000, patient)).release()
  }
  assert.equal(await strong.exists('cancelled'), false)
})

test('a held lock does not keep the process alive', async () => {
  const script = `
    import { connect } from 'annulet'
    const client = await connect({ timeoutMs: 30_000 })
    console.log((await client.bucket('strong').lock('exits', 60_000)).isHeld)
  `
  assert.equal(await runScript(script, profile), 'true\n')
})
