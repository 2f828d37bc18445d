// The circuit breaker, with calls that share an automatic batch.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'annulet'
import { testbed, whileStopped } from './testbed.mjs'

test('calls fail unsent in an outage, and succeed after it', { timeout: 60_000 }, async (t) => {
  const profile = testbed.profiles.lonely
  const client = await connect({ profile, timeoutMs: 300, circuitBreaker: true })
  t.after(() => client.close())
  const bucket = client.bucket('default')
  const put = (key) => bucket.put(`breaker:${key}`, 'v').catch((error) => error)
  await whileStopped(async () => {
    for (let calls = 0; !/circuit breaker/.test((await put(0)).message); calls++) {
      assert.ok(calls < 50)
    }
    for (const error of await Promise.all([1, 2, 3].map(put))) {
      assert.match(error.message, /circuit breaker/)
      assert.equal(error.outcome, 'not_applied')
    }
  })
  while ((await put(0)) instanceof Error) await sleep(20, undefined, { signal: t.signal })
})
