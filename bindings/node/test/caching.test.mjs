// The near cache's fast path, and how watches end. The conformance cases cover their results.

import assert from 'node:assert/strict'
import { getEventListeners } from 'node:events'
import { after, test } from 'node:test'
import { connect } from 'annulet'
import { profile, runScript } from './testbed.mjs'

const DONE = { done: true, value: undefined }
const client = await connect({ profile, timeoutMs: 30_000 })
const bucket = client.bucket('plain')
after(() => client.close())

test('a hit is a promise that is already resolved, unless the signal is aborted', async () => {
  const cached = bucket.cached(600_000, 1 << 20)
  await cached.get('near/absent')
  assert.equal(await Promise.race([cached.get('near/absent'), 'pending']), null)
  const signal = AbortSignal.abort()
  await assert.rejects(cached.get('near/absent', { signal }), { name: 'AbortError' })
})

test('changing a buffer does not change the cache', async () => {
  const cached = bucket.cached(600_000, 1 << 20)
  for (const value of ['v', 'v'.repeat(10_000)]) {
    await cached.put('near/changed', value)
    for (let round = 0; round < 20; round++) {
      const entry = await cached.get('near/changed')
      assert.equal(entry.text(), value)
      entry.value.fill(0)
    }
  }
})

test('a size must be a whole number', () => {
  assert.throws(() => bucket.cached(1_000, '1MiB'), /maxBytes must be a number/)
  for (const size of [2048.5, NaN, Infinity]) {
    assert.throws(() => bucket.cached(1_000, size), { code: 'InvalidInput' })
  }
})

test('concurrent calls get the events in order until the watch closes', async () => {
  const watch = bucket.watch('watch/ordered')
  const [first, second, ...rest] = Array.from({ length: 4 }, () => watch.next())
  assert.deepEqual((await first).value, { state: 'absent', entry: null, error: null })
  await bucket.put('watch/ordered', 'v')
  assert.equal((await second).value.entry.text(), 'v')
  await watch[Symbol.asyncDispose]()
  assert.deepEqual(await Promise.all(rest), [DONE, DONE])
})

test('leaving a loop closes the watch and removes its listener', async () => {
  const { signal } = new AbortController()
  const watch = bucket.watch('watch/left', { signal })
  for await (const { state } of watch) if (state === 'absent') break
  assert.deepEqual(await watch.next(), DONE)
  assert.deepEqual(getEventListeners(signal, 'abort'), [])
})

test('a signal ends waiting, idle and later watches with its reason', async () => {
  const [controller, reason] = [new AbortController(), new Error('stop')]
  const { signal } = controller
  const start = () => bucket.watch('watch/aborted', { signal })
  const [waiting, idle] = [start(), start()]
  await waiting.next()
  const pending = waiting.next()
  await idle.next()
  controller.abort(reason)
  await assert.rejects(pending, reason)
  await assert.rejects(idle.next(), reason)
  await assert.rejects(start().next(), reason)
  assert.deepEqual(await waiting.next(), DONE)
  assert.deepEqual(getEventListeners(signal, 'abort'), [])
})

test('abandoned watches are collected, and an idle one lets the process exit', async () => {
  // The listener is removed only after the last native watch has been collected.
  const script = `
    import { getEventListeners } from 'node:events'
    import { setImmediate } from 'node:timers/promises'
    import { setFlagsFromString } from 'node:v8'
    import { runInNewContext } from 'node:vm'
    import { connect } from 'annulet'

    setFlagsFromString('--expose-gc')
    const collect = runInNewContext('gc')
    const bucket = (await connect()).bucket('plain')
    const { signal } = new AbortController()
    const abandon = () => bucket.watch('watch/abandoned', { signal }).next()
    const listeners = () => getEventListeners(signal, 'abort').length
    await Promise.all(Array.from({ length: 20 }, abandon))
    console.log(listeners())
    while (listeners() > 0) await setImmediate(collect())
    globalThis.idle = bucket.watch('watch/abandoned')
  `
  assert.equal(await runScript(script, profile), '1\n')
})
