// Wrong types and unusual values must throw only a TypeError or an Annulet error.

import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import {
  AnnuletError,
  Bucket,
  Scan,
  Watch,
  connect,
  counterAdd,
  counterTotal,
  setElements,
  setOf,
} from 'annulet'
import { profile } from './testbed.mjs'

let client
let bucket
before(async () => {
  client = await connect({ profile })
  bucket = client.bucket('plain')
})
after(() => client.close())

/** A `Date` whose `getTime` does not return a number. */
class NoDate extends Date {
  getTime() {
    return 'soon'
  }
}

test('wrong types are type errors that say what is expected', async () => {
  const wrong = [
    [() => bucket.get(7), /a key must be a string or a Uint8Array, not number/],
    [() => bucket.get(), /not undefined/],
    [() => bucket.put('k', 7), /a value must be a string, a Buffer or a Uint8Array, not number/],
    [() => bucket.put('k', {}), /not Object: to store it as JSON, use `putJson`/],
    [() => bucket.putJson('k', undefined), /must be representable as JSON, not undefined/],
    [() => bucket.putJson('k', 1n), /BigInt/],
    [() => bucket.increment('k'), /an amount must be an integer, not undefined/],
    [() => bucket.increment('k', '1'), /an amount must be an integer, not string/],
    [() => bucket.increment('k', 2 ** 53), RangeError, /an amount must be an integer/],
    [() => bucket.increment('k', 2n ** 63n), RangeError, /a signed 64-bit integer/],
    [() => bucket.lock('k'), /ttlMs must be a number, not undefined/],
    [() => bucket.deletePrefix(), /must be a string or a Uint8Array, not undefined/],
    [() => bucket.clear('prefix'), /options must be an object, not string/],
    [() => bucket.clear({ prefix: 'k' }), /unknown option `prefix`/],
    [() => connect({ seeds: 'a:1' }), /seeds must be an array of strings, not string/],
    [() => connect({ addressMap: ['a:1'] }), /must be an \[advertised, dial\] pair/],
    [() => connect({ addressMap: { 'a:1': 2 } }), /an address must be a string, not number/],
    [() => bucket.put('k', null), /not null/],
    [() => bucket.put('k', [1, 2]), /not Array/],
    [
      () => bucket.put('k', Buffer.from('v'), { ttl: 5 }),
      /unknown option `ttl`; valid options: ttlMs/,
    ],
    [() => bucket.put('k', Buffer.from('v'), { ttlMs: '5' }), /ttlMs must be a number, not string/],
    [() => bucket.put('k', Buffer.from('v'), 5), /options must be an object, not number/],
    [() => bucket.delete('k', Buffer.from('v')), /options must be an object, not Buffer/],
    [() => bucket.get('k', { level: 1 }), /level must be a string/],
    [() => bucket.get('k', { stale: 'yes' }), /stale must be true or false/],
    [() => bucket.get('k', { signal: {} }), /signal must be an AbortSignal/],
    [
      () => bucket.touch('k', { expiresAtMs: new NoDate() }),
      /expiresAtMs must be a number, not string/,
    ],
    [() => bucket.putIfVersion('k', Buffer.from('v')), /a version must be a string/],
    [() => bucket.update('k', 'v'), /change must be a function/],
    [() => bucket.multiGet('key'), /keys must be an array/],
    [() => bucket.put('k', new Proxy(new Uint8Array(1), {})), /a value must be a string/],
    [
      () => bucket.get(Object.setPrototypeOf(new Float64Array(1), Uint8Array.prototype)),
      /a key must be/,
    ],
    [() => bucket.multiPut([['k']]), /an entry must be a \[key, value\] pair/],
    [
      () => client.createBucket('b', { replicas: 256 }),
      AnnuletError,
      /replicas 256: it is too large/,
    ],
    [() => client.createBucket('b', { replicas: -1 }), AnnuletError, /it must be at least 1/],
    [() => connect({ profile, connectionsMax: 0 }), AnnuletError, /it must be at least 1/],
    [async () => client.bucket(7), /a name must be a string/],
    [async () => new Bucket('plain'), /use `client.bucket\(name\)` to get a Bucket/],
    [async () => client.sessionFrom('token'), /a value must be a Buffer/],
    [async () => bucket.scan({ pageEntries: 1.5 }), RangeError, /an integer/],
    [async () => counterTotal('7'), /a value must be a Buffer or a Uint8Array, not string/],
    [async () => counterAdd(null), /an amount must be an integer, not undefined/],
    [async () => counterAdd(null, 0.5), RangeError, /an integer, not 0.5/],
    [async () => setElements(7), /a value must be a Buffer/],
    [async () => setOf('text'), /elements must be an array/],
    [async () => setOf(7), /elements must be an array/],
    [() => connect(profile), /options must be an object/],
    [() => connect({ profile: 5 }), /profile must be a string/],
  ]
  for (const [call, ...expected] of wrong) {
    const kind = expected.length === 2 ? expected[0] : TypeError
    await assert.rejects(call, (error) => {
      assert.ok(error instanceof kind, `${call}: ${error?.stack}`)
      assert.match(error.message, expected.at(-1))
      return true
    })
  }
})

test('options may be of a class, with accessors', async () => {
  class Soon {
    get ttlMs() {
      return 600_000
    }
  }
  await bucket.put('of a class', Buffer.from('v'), new Soon())
  const { expiresAtMs } = await bucket.get('of a class')
  assert.ok(expiresAtMs > Date.now() && expiresAtMs < Date.now() + 700_000, `${expiresAtMs}`)
})

test('everything of bytes is taken', async () => {
  const long = Buffer.alloc(200_000, 'abc')
  for (const value of [Buffer.from('v'), new Uint8Array([118]), new Uint8Array([0, 118, 0]).subarray(1, 2)]) {
    await bucket.put(new Uint8Array([107]), value)
    assert.equal((await bucket.get(Buffer.from('k'))).value.toString(), 'v')
  }
  await bucket.put('long', long)
  assert.ok((await bucket.get('long')).value.equals(long))
  await bucket.put('dated', Buffer.from('v'), { expiresAtMs: new Date('2100-01-01') })
  assert.equal((await bucket.get('dated')).expiresAtMs, Date.parse('2100-01-01'))
  // Mutating a buffer must not affect a write that is in flight.
  const changing = Buffer.alloc(100_000, 'a')
  const put = bucket.put('changing', changing)
  changing.fill('b')
  await put
  assert.ok((await bucket.get('changing')).value.equals(Buffer.alloc(100_000, 'a')))
})

/** Returns a view of a detached buffer, and an out-of-bounds view of a buffer that has shrunk. */
function gone() {
  const transferred = new Uint8Array(8)
  structuredClone(transferred, { transfer: [transferred.buffer] })
  const memory = new ArrayBuffer(8, { maxByteLength: 8 })
  const cut = new Uint8Array(memory, 0, 8)
  memory.resize(4)
  return [transferred, cut]
}

test('bytes that are gone are refused, and not taken for none', async () => {
  const stored = Buffer.from('v')
  await bucket.put('gone', stored)
  for (const bytes of gone()) {
    const calls = [
      () => bucket.get(bytes),
      () => bucket.exists(bytes),
      () => bucket.put('gone', bytes),
      () => bucket.put('gone', stored, { context: bytes }),
      () => bucket.multiPut([['gone', bytes]]),
      async () => client.sessionFrom(bytes),
      async () => counterAdd(bytes, 1),
      async () => setOf([bytes]),
    ]
    const refused = { name: 'TypeError', message: /the buffer was transferred/ }
    for (const call of calls) await assert.rejects(call, refused, `${call}`)
  }
  assert.equal((await bucket.get('gone')).value.toString(), 'v')
  await bucket.put('gone', new Uint8Array(0))
  assert.equal((await bucket.get('gone')).value.length, 0)
})

test('text that has no UTF-8 is refused wherever text goes in', async () => {
  const stored = Buffer.from('v')
  const calls = [
    (half) => bucket.get(half),
    (half) => bucket.getMerged(half, () => stored),
    (half) => bucket.exists(half),
    (half) => bucket.cached(1, 1024).get(half),
    async (half) => bucket.watch(half),
    (half) => bucket.put(half, stored),
    (half) => bucket.put('k', half),
    (half) => bucket.multiPut([['k', half]]),
    (half) => bucket.remove(half),
    (half) => bucket.deletePrefix(half),
    (half) => bucket.increment(half, 1),
    (half) => bucket.lock(half, 1_000),
    async (half) => bucket.scan({ prefix: half }),
    (half) => connect({ url: half }),
    (half) => connect({ seeds: [half] }),
    (half) => bucket.delete(half),
    (half) => bucket.touch(half),
    (half) => bucket.putIfVersion(half, stored, 'v'),
    (half) => bucket.putIfVersion('k', stored, half),
    (half) => bucket.putIfAbsent(half, stored),
    (half) => bucket.deleteIfVersion(half, 'v'),
    (half) => bucket.deleteIfVersion('k', half),
    (half) => bucket.update(half, () => stored),
    (half) => bucket.resolve(half, 'name'),
    (half) => bucket.resolve('k', half),
    (half) => bucket.multiGet(['k', half]),
    (half) => bucket.multiPut([[half, stored]]),
    (half) => bucket.multiDelete([half]),
    async (half) => bucket.scan({ cursor: half }),
    async (half) => setOf([half]),
    async (half) => client.bucket(half),
    async (half) => client.session().bucket(half),
    (half) => client.createBucket(half),
    (half) => client.setBucket(half),
    (half) => client.deleteBucket(half),
    (half) => client.moveBucket(half),
    (half) => client.cancelBucketMove(half),
    (half) => client.bucketMoveStatus(half),
    (half) => connect({ profile: half }),
    (half) => connect({ profile, zone: half }),
    (half) => connect({ profile, region: half }),
  ]
  const refused = { name: 'TypeError', message: /has an unpaired surrogate.*: split strings only/ }
  for (const call of calls) {
    for (const half of ['k\ud800', '\udc00k', '\udc00\ud800']) {
      await assert.rejects(() => call(half), refused, `${call}`)
    }
  }
  // A complete surrogate pair is valid.
  await bucket.put('\ud83d\ude00', stored)
  assert.equal((await bucket.get(Buffer.from('f09f9880', 'hex'))).value.toString(), 'v')
})

/** A seeded pseudorandom generator (mulberry32). */
function draws(seed) {
  return (below) => {
    seed = (seed + 0x6d2b79f5) | 0
    let mixed = Math.imul(seed ^ (seed >>> 15), 1 | seed)
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed
    return ((mixed ^ (mixed >>> 14)) >>> 0) % below
  }
}

/** Thrown by the arguments themselves, so a call may propagate it. */
const THROWN = new Error('thrown by an argument')
const fail = () => {
  throw THROWN
}
const revocable = Proxy.revocable({}, {})
revocable.revoke()
const resizable = new ArrayBuffer(1, { maxByteLength: 2 })

// Using these values does not change them, so a seed reproduces the whole run.
const ODD = [
  undefined, null, true, 0, -0, 1, -1, 2 ** 31, 2 ** 32, 2 ** 53, 0.5, NaN, Infinity, -Infinity,
  1e308, 10n, '', 'k', 'ü', '\0', '\ud800', 'x'.repeat(5_000), 'one', 'r=9,w=9', new String('k'),
  Buffer.alloc(0), Buffer.from('k'), Buffer.alloc(5_000), new Uint8Array([1]), ...gone(),
  new Uint8Array(new SharedArrayBuffer(1)), new Uint8Array(resizable), resizable,
  new Float64Array(2), new DataView(new ArrayBuffer(2)), [], ['k'], [''], [null], [, 'k'],
  [['k', Buffer.from('v')]], [['k']], [['k', , ]], {}, new Map(),
  new Map([['k', Buffer.from('v')]]), new Set(['k']), Symbol('s'), () => null, fail,
  () => Buffer.from('w'), async () => 'text', class {}, new Date(), new Date(NaN), new NoDate(),
  /k/, new Proxy({}, {}), new Proxy({}, { get: fail }), revocable.proxy, Object.create(null),
  { get level() { return fail() } }, { *[Symbol.iterator]() { yield 'k'; fail() } },
  new AbortController().signal, AbortSignal.abort(THROWN), Object.create(AbortSignal.prototype),
]
const OPTIONS = [
  'level', 'timeoutMs', 'stale', 'ttlMs', 'expiresAtMs', 'context', 'pageEntries', 'cursor', 'mode',
  'replicas', 'durability', 'readLevel', 'writeLevel', 'merge', 'signal', 'nothing', 'prefix',
  'mustExist', 'startAfter', 'reverse', 'limit',
]
const SETTINGS = [
  'profile', 'timeoutMs', 'level', 'zone', 'region', 'connectionsMax', 'idleAfterMs', 'checkOneIn',
  'signal', 'url', 'seeds', 'ca', 'cert', 'key', 'addressMap', 'lazy', 'connectTimeoutMs',
  'circuitBreaker', 'failover',
]
const POLICIES = [
  'mode', 'replicas', 'durability', 'readLevel', 'writeLevel', 'ttlMs', 'merge', 'graceMs',
  'signal', 'maxBytes', 'evict', 'cache', 'regions', 'groupBy', 'groupMaxBytes',
]
const REFUSED = Symbol('refused')

/** Returns the result, or `REFUSED` for an expected error. Fails on others, such as a panic. */
async function tried(about, call) {
  const isFault = (error) => error instanceof AnnuletError && error.code === 'Internal'
  let given
  try {
    given = await call()
    if (given instanceof Scan || given instanceof Watch) {
      // Some errors appear only with the first item.
      await given.next()
      await given.return()
    }
  } catch (error) {
    const isRefusal = [AnnuletError, TypeError, RangeError].some((kind) => error instanceof kind)
    assert.ok(error === THROWN || (isRefusal && !isFault(error)), `${about}: ${error?.stack}`)
    return REFUSED
  }
  if (Array.isArray(given)) assert.ok(!given.some(isFault), about)
  return given
}

test('odd arguments at random harm nobody', { timeout: 120_000 }, async () => {
  const seed = Number(process.env.SEED || Math.floor(Math.random() * 2 ** 31))
  // Print the seed first, in case the process crashes. Set `SEED` to reproduce a run.
  console.log(`SEED=${seed}`)
  const draw = draws(seed)
  const session = client.session()
  const buckets = [bucket, client.bucket('strong'), client.bucket('carts'), session.bucket('plain')]
  buckets.push(bucket.cached(60_000, 1 << 20))
  const spared = new Set(['constructor', 'close', 'createBucket', 'deleteBucket', 'name'])
  spared.add('eraseDeletedBuckets')
  const calls = [...buckets, session, client].flatMap((of) =>
    Object.getOwnPropertyNames(Object.getPrototypeOf(of))
      .filter((name) => !spared.has(name))
      .map((name) => [of, name]),
  )
  assert.ok(calls.length > 50)
  const merges = { counterAdd, counterTotal, setElements, setOf }
  calls.push(...Object.keys(merges).map((name) => [merges, name]))
  const begun = () => {
    const [of, name] = calls[draw(calls.length)]
    const given = Array.from({ length: draw(4) }, () => ODD[draw(ODD.length)])
    if (draw(2) === 0) given.push({ [OPTIONS[draw(OPTIONS.length)]]: ODD[draw(ODD.length)] })
    return tried(`SEED=${seed}: ${name}`, () => of[name](...given))
  }
  let refused = 0
  for (let turn = 0; turn < 200; turn++) {
    // Calls that start in the same tick are batched, so start several at once.
    const results = await Promise.all(Array.from({ length: 20 }, begun))
    refused += results.filter((result) => result === REFUSED).length
  }
  assert.ok(refused > 1_000 && refused < 3_990, `${refused}`)
  await bucket.put('still', Buffer.from('there'))
  assert.equal((await bucket.get('still')).value.toString(), 'there')
})

test('each setting of a connection may be odd', async () => {
  let [refused, done] = [0, 0]
  // One bad setting at a time, because the first rejection would hide a second one.
  for (const name of SETTINGS) {
    for (const [at, odd] of ODD.entries()) {
      const about = `${name}, value ${at}`
      const connected = await tried(about, () => connect({ profile, [name]: odd }))
      if (connected === REFUSED) {
        refused += 1
        continue
      }
      done += 1
      await tried(about, () => connected.bucket('plain').exists('k'))
      await connected.close()
    }
  }
  assert.ok(refused > 200 && done > 20, `${refused} ${done}`)
})

test('a bucket may be asked for by odd names and with odd policies', async () => {
  const asked = ODD.map((odd) => [odd, {}])
  for (const policy of POLICIES) {
    ODD.forEach((odd, at) => asked.push([`odd-${policy}-${at}`, { [policy]: odd }]))
  }
  let [refused, done] = [0, 0]
  for (const [at, [name, policies]] of asked.entries()) {
    const made = await tried(`bucket ${at}`, () => client.createBucket(name, policies))
    if (made === REFUSED) {
      refused += 1
      continue
    }
    done += 1
    await client.deleteBucket(made.name)
  }
  assert.ok(refused > 200 && done > 10, `${refused} ${done}`)
})
