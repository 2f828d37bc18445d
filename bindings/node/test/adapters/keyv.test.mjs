// The Keyv store under each version of Keyv that calls it differently.

import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { after, before, test } from 'node:test'
import { connect } from 'annulet'
import { KeyvStore } from 'annulet/keyv'
import { testbed } from '../testbed.mjs'

const require = createRequire(import.meta.url)
const unreachable = { profile: testbed.profiles.unreachable, timeoutMs: 100 }
let client
before(async () => {
  client = await connect({ timeoutMs: 30_000 })
})
after(() => client.close())

function open(version, namespace, options = { client, bucket: 'plain' }) {
  const Keyv = require(version).default ?? require(version)
  return new Keyv(new KeyvStore(options), namespace && { namespace })
}

async function entries(cache) {
  const found = new Map()
  for await (const [key, value] of cache.iterator()) found.set(key, value)
  return found
}

for (const version of ['keyv-oldest', 'keyv-5.5', 'keyv', 'keyv-newest']) {
  test(`${version} clears only its own namespace`, async () => {
    const caches = [undefined, 'a', 'a::b', 'ab'].map((namespace) => open(version, namespace))
    for (const cache of caches) await cache.set('k', true)
    for (const [index, cache] of caches.entries()) {
      await cache.clear()
      const found = await Promise.all(caches.map((other) => other.has('k')))
      assert.deepEqual(found, caches.map((_, other) => other > index))
    }
  })

  test(`${version} stores, lists and deletes keys of any length`, async () => {
    const cache = open(version, `${version}-listed`)
    const long = '鍵\n'.repeat(2_000)
    const keys = ['short', `${long}a`, `${long}b`, '\ud800']
    for (const [index, key] of keys.entries()) await cache.set(key, index)
    assert.deepEqual(await cache.get(keys), [0, 1, 2, 3])
    assert.deepEqual(await entries(cache), new Map(keys.map((key, index) => [key, index])))
    assert.equal(await cache.delete(keys[1]), true)
    assert.deepEqual([await cache.has(keys[1]), await cache.has(keys[2])], [false, true])
    await cache.clear()
    assert.equal((await entries(cache)).size, 0)
  })

  test(`${version} misses during an outage with ignoreErrors`, async (t) => {
    const logger = { warn: t.mock.fn() }
    const cache = open(version, 'down', { ...unreachable, ignoreErrors: true, logger })
    t.after(() => cache.disconnect())
    await cache.set('k', 1)
    assert.equal(await cache.get('k'), undefined)
    assert.deepEqual(await cache.get(['k', 'l']), [undefined, undefined])
    assert.deepEqual([await cache.has('k'), await cache.delete('k')], [false, false])
    assert.ok(logger.warn.mock.callCount() > 0)
  })

  test(`${version} emits a failed read once without ignoreErrors`, async (t) => {
    const cache = open(version, 'down', unreachable)
    t.after(() => cache.disconnect())
    const emitted = []
    cache.on('error', ({ name }) => emitted.push(name))
    await Promise.allSettled([cache.get('k')])
    assert.deepEqual(emitted, ['AnnuletError'])
  })
}

for (const [version, deleted] of [
  ['keyv-5.5', false],
  ['keyv', false],
  ['keyv-newest', [true, false]],
]) {
  test(`${version} writes, checks and deletes batches`, async () => {
    const cache = open(version, `${version}-batch`)
    const batch = ['a', 'b'].map((key) => ({ key, value: key, ttl: 600_000 }))
    assert.deepEqual(await cache.setMany(batch), [true, true])
    assert.deepEqual(await cache.getMany(['a', 'b', 'c']), ['a', 'b', undefined])
    assert.deepEqual(await cache.deleteMany(['a', 'c']), deleted)
    assert.deepEqual(await cache.hasMany(['a', 'b']), [false, true])
    const scan = client.bucket('plain').scanEntries({ prefix: `keyv:${version}-batch:` })
    const { expiresAtMs } = (await scan.next()).value
    assert.ok(Math.abs(expiresAtMs - Date.now() - 600_000) < 60_000)
  })
}
