// Times the calls of the Node client or of an adapter: node node.mjs PROFILE client|ADAPTER
// `programs.py` describes what it reads and prints.

import { randomBytes } from 'node:crypto'
import { createInterface } from 'node:readline'
import { RateLimitStore } from '../../../bindings/node/express-rate-limit.cjs'
import { connect } from '../../../bindings/node/index.mjs'
import { KeyvStore } from '../../../bindings/node/keyv.cjs'

const [profile, kind] = process.argv.slice(2)
const VALUES = randomBytes(4 << 20)
const HOUR_MS = 3_600_000
const client = await connect({ profile })

const get = (bucket, [key]) => bucket.get(key)
const CLIENT = {
  get,
  session_get: get,
  cached_get: get,
  get_or_compute: (bucket, [key], _, value) => bucket.getOrCompute(key, () => value),
  exists: (bucket, [key]) => bucket.exists(key),
  multi_get: (bucket, keys) => bucket.multiGet(keys, { throwOnError: true }),
  scan: (bucket) => Array.fromAsync(bucket.scan()),
  scan_entries: (bucket) => Array.fromAsync(bucket.scanEntries()),
  scan_group: (bucket, _, prefix) => Array.fromAsync(bucket.scanEntries({ prefix })),
  put: (bucket, [key], _, value) => bucket.put(key, value),
  multi_put: (bucket, keys, _, value) => bucket.multiPut(keys.map((key) => [key, value])),
  delete: (bucket, [key]) => bucket.delete(key),
  multi_delete: (bucket, keys) => bucket.multiDelete(keys),
  delete_prefix: (bucket, _, prefix) => bucket.deletePrefix(prefix),
  touch: (bucket, [key]) => bucket.touch(key, { ttlMs: HOUR_MS }),
  put_if_absent: (bucket, [key], _, value) => bucket.putIfAbsent(key, value),
  update: (bucket, [key], _, value) => bucket.update(key, () => value),
  increment: (bucket, [key]) => bucket.increment(key, 1),
  lock: async (bucket, [key]) => {
    await (await bucket.lock(key, HOUR_MS)).release()
    return 1
  },
}
const KEYV = {
  get,
  multi_get: (store, keys) => store.getMany(keys),
  put: (store, [key], _, value) => store.set(key, value).then(() => 1),
  multi_put: (store, keys, _, value) =>
    Promise.all(keys.map((key) => store.set(key, value))).then(() => keys.length),
  delete: (store, [key]) => store.delete(key),
}
const LIMITER = { increment: async (store, [key]) => (await store.increment(key)).totalHits }

async function openBucket(call, name) {
  const bucket = (call === 'session_get' ? client.session() : client).bucket(name)
  await bucket.exists('connect')
  return call === 'cached_get' ? bucket.cached(HOUR_MS, 1 << 20) : bucket
}

function openLimiter(_, bucket) {
  const store = new RateLimitStore({ client, bucket })
  store.init({ windowMs: HOUR_MS })
  return store
}

/** The number of keys that a call's result has found. */
function count(result) {
  if (Array.isArray(result)) return result.filter((one) => one).length
  return typeof result === 'object' || typeof result === 'string'
    ? Number(result !== null)
    : Number(result ?? 0)
}

const [calls, open] = {
  client: [CLIENT, openBucket],
  keyv: [KEYV, (_, bucket) => new KeyvStore({ client, bucket })],
  'express-rate-limit': [LIMITER, openLimiter],
}[kind]
console.log(JSON.stringify(Object.keys(calls)))
for await (const line of createInterface({ input: process.stdin })) {
  const { call, bucket, inputs } = JSON.parse(line)
  const handle = await open(call, bucket)
  const samples = []
  for (const { keys, prefix, bytes } of inputs) {
    // Keyv passes its store serialised text.
    const value =
      kind === 'keyv' ? VALUES.toString('hex', 0, bytes / 2) : VALUES.subarray(0, bytes)
    const began = performance.now()
    const result = await calls[call](handle, keys, prefix, value)
    samples.push([(performance.now() - began) / 1e3, count(result)])
  }
  console.log(JSON.stringify(samples))
}
await client.close()
