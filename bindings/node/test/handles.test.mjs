// A closed client leaves nothing that a test runner reports as an open handle.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { profile, runScript } from './testbed.mjs'

/**
 * Runs `body` in a process that must exit by itself. It tracks async resources as Jest's
 * `--detectOpenHandles` does, but counts unreferenced ones too.
 */
async function check(body) {
  const script = `
    import { createHook } from 'node:async_hooks'
    import { setImmediate } from 'node:timers/promises'
    import { testbed } from './testbed.mjs'

    const open = new Map()
    // The test waits with immediates. CustomGC belongs to napi-rs, and Jest ignores it.
    const ignored = ['PROMISE', 'Immediate', 'CustomGC']
    const hook = createHook({
      init: (id, type) => ignored.includes(type) || open.set(id, type),
      destroy: (id) => open.delete(id),
    })
    await setImmediate()
    const before = process.getActiveResourcesInfo()
    hook.enable()
    const require = (await import('node:module')).createRequire(process.cwd() + '/')
    const { connect } = require('annulet')
    ${body}
    const active = process.getActiveResourcesInfo().filter((name) => !before.includes(name))
    for (let turn = 0; turn < 100 && open.size > 0; turn++) await setImmediate()
    hook.disable()
    console.log(JSON.stringify({ active, open: [...open.values()] }))
  `
  assert.deepEqual(JSON.parse(await runScript(script, profile)), { active: [], open: [] })
}

test('loading the package opens no handle', () => check(''))

test('a closed client leaves no handle, and the next client works', () =>
  check(`
    for (let round = 0; round < 2; round++) {
      const client = await connect({ timeoutMs: 30_000 })
      const bucket = client.bucket('strong')
      await bucket.put('handles', 'v')
      await bucket.lock('handles/' + round, 60_000)
      for await (const key of bucket.scan({ pageEntries: 1 })) break
      for await (const event of bucket.watch('handles')) break
      await bucket.cached(60_000, 1024).get('handles')
      await client.close()
      await bucket.get('handles').catch(() => {})
      await setImmediate()
    }
  `))

test('a failed connect leaves no handle', () =>
  check('await connect({ profile: testbed.profiles.missing }).catch(() => {})'))

test('a closed adapter leaves no handle', () =>
  check(`
    const store = new (require('annulet/keyv').KeyvStore)({ timeoutMs: 30_000 })
    await store.get('handles')
    await store.disconnect()
  `))
