// Trains the Node module: `node client.mjs PROFILE`.

import { randomBytes } from 'node:crypto'
import { connect } from '../../bindings/node/index.mjs'

const VALUES = [40, 300, 700, 2000, 300, 9000, 150].map((size) => randomBytes(size))
const ROUNDS = 1200

/**
 * @param {import('../../bindings/node/index.mjs').Bucket} bucket
 * @param {boolean} isStrong
 * @param {string} caller
 * @param {number} rounds
 */
async function train(bucket, isStrong, caller, rounds) {
  for (let number = 0; number < rounds; number++) {
    const key = `${caller}:${number % 500}`
    const value = VALUES[number % VALUES.length]
    const entry = await bucket.get(key)
    await bucket.put(key, value, { ttlMs: 90_000, context: entry?.context })
    for (let read = 0; read < 3; read++) await bucket.get(key, isStrong ? {} : { level: 'one' })
    if (number % 20 === 0) {
      const keys = Array.from({ length: 12 }, (_, at) => `${caller}:${number}:${at}`)
      await bucket.multiPut(keys.map((each) => [each, value]))
      await bucket.multiGet(keys)
      if (bucket.name !== 'siblings') await bucket.touch(key, { ttlMs: 60_000 })
      await (isStrong ? bucket.remove(key) : bucket.delete(key))
    }
    if (isStrong && number % 4 === 0) await bucket.increment(`${caller}:count`, 1)
  }
}

const client = await connect({ profile: process.argv[2], timeoutMs: 60_000 })
for (const name of ['default', 'cache', 'async', 'strong', 'siblings']) {
  const bucket = client.bucket(name)
  for (const callers of [1, 24]) {
    const rounds = callers === 1 ? ROUNDS : ROUNDS / 10
    const names = Array.from({ length: callers }, (_, caller) => `${callers}.${caller}`)
    await Promise.all(names.map((caller) => train(bucket, name === 'strong', caller, rounds)))
  }
  await bucket.put('large', randomBytes(300_000))
  await bucket.get('large')
}
const near = client.bucket('cache').cached({ maxStaleMs: 5_000, maxBytes: 1 << 20 })
for (let number = 0; number < 10 * ROUNDS; number++) await near.get(`1.0:${number % 100}`)
await client.close()
