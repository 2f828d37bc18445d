// Options that only Node has, and that the conformance cases therefore lack.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { connect } from 'annulet'
import { profile } from './testbed.mjs'

const client = await connect({ profile, timeoutMs: 30_000 })
const bucket = client.bucket('plain')
after(() => client.close())

test('a near cache takes its limits as an object', async () => {
  const cached = bucket.cached({ maxStaleMs: 600_000, maxBytes: 1 << 20 })
  await cached.get('options/absent')
  assert.equal(await Promise.race([cached.get('options/absent'), 'pending']), null)
  assert.throws(() => bucket.cached({ maxStaleMs: 1_000 }), /maxBytes must be a number/)
  assert.throws(() => bucket.cached({ maxStale: 1_000 }), /unknown option `maxStale`/)
  assert.throws(() => bucket.cached({ maxStaleMs: 1_000, maxBytes: 1 }), { code: 'InvalidInput' })
})

test('a multi-key read rejects on request', async () => {
  const options = { throwOnError: true }
  await bucket.put('options/1', 'v')
  const [found, absent] = await bucket.multiGet(['options/1', 'options/absent'], options)
  assert.deepEqual([found.text(), absent], ['v', null])
  await assert.rejects(bucket.multiGet(['options/1', ''], options), { code: 'InvalidInput' })
})
