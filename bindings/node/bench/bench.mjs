// Prints this process's resident memory after each tenth of its operations, as a line of JSON.
// `make bench CASES=memory` runs it: node --expose-gc bench.mjs PROFILE OPERATIONS

import { connect } from '../index.mjs'

const [profile, operations] = process.argv.slice(2)
const value = Buffer.alloc(100, 'x')
/** @param {number} number */
const key = (number) => `bench/${number % 10_000}`

const client = await connect({ profile })
const bucket = client.bucket('async')
const resident = []
for (let part = 0; part < 10; part++) {
  /** @param {number} first */
  const caller = async (first) => {
    for (let number = first; number < Number(operations) / 20; number += 256) {
      await bucket.put(key(number), value)
      await bucket.get(key(number + part))
    }
  }
  await Promise.all(Array.from({ length: 256 }, (_, first) => caller(first)))
  globalThis.gc?.()
  resident.push(Math.round(process.memoryUsage.rss() / 1e5) / 10)
}
console.log(JSON.stringify(resident))
await client.close()
