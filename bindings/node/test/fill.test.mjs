// `getOrCompute` under concurrency, and the log.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { connect, setLogger } from 'annulet'
import { profile, testbed, whileStopped } from './testbed.mjs'

async function connected(t, options) {
  const client = await connect({ profile, timeoutMs: 30_000, ...options })
  t.after(() => client.close())
  return client
}

test('one waiter replaces an aborted computation', { timeout: 60_000 }, async (t) => {
  const client = await connected(t)
  const [bucket, controller] = [client.bucket('plain'), new AbortController()]
  const call = () => bucket.getOrCompute('fill:aborted', () => 'page', { waitMs: Infinity })
  let waiters
  const endless = () => {
    waiters = Array.from({ length: 100 }, call)
    setImmediate(() => controller.abort())
    return new Promise(() => {})
  }
  const first = bucket.getOrCompute('fill:aborted', endless, { signal: controller.signal })
  await assert.rejects(first, { name: 'AbortError' })
  for (const entry of await Promise.all(waiters)) assert.equal(entry.text(), 'page')
  assert.equal(client.statistics().fills, 2)
})

test('errors are not cached, and a recursive call ends', { timeout: 60_000 }, async (t) => {
  const bucket = (await connected(t)).bucket('plain')
  const call = (compute, waitMs = Infinity) => bucket.getOrCompute('fill:odd', compute, { waitMs })
  await assert.rejects(call(() => JSON.parse('')), SyntaxError)
  await assert.rejects(call(() => {}), TypeError)
  assert.equal((await call(async () => (await call(() => 'inner', 10)).value)).text(), 'inner')
})

test('an outage reaches the logger', async (t) => {
  const client = await connected(t, { profile: testbed.profiles.lonely, timeoutMs: 300 })
  const warnings = []
  assert.throws(() => setLogger({}), TypeError)
  setLogger({ warn: (message) => warnings.push(message) })
  await whileStopped(() => client.bucket('default').getOrCompute('k', () => 'page'))
  assert.match(warnings.join(), /a computed value is not cached bucket=default/)
})
