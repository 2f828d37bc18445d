// Keyv's own suite, under Vitest, on a bucket of each supported mode.
//
// No test of a store is excluded. `keyvCompresstionTests` is not run, because it tests compression
// adapters and never uses a store.

import keyvTestSuite, { keyvIteratorTests } from '@keyv/test-suite'
import { connect } from 'annulet'
import { KeyvStore } from 'annulet/keyv'
import { createCache } from 'cache-manager'
import Keyv from 'keyv'
import * as vitest from 'vitest'

const { afterAll, describe, expect, it, vi } = vitest
// Far above what a busy machine needs.
vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })
const client = await connect({ timeoutMs: 30_000 })
afterAll(() => client.close())

describe.each(['plain', 'strong'])('bucket %s', (bucket) => {
  const store = () => new KeyvStore({ client, bucket })
  describe('upstream', () => keyvTestSuite(vitest, Keyv, store))
  describe('upstream iterator', () => keyvIteratorTests(vitest, Keyv, store))

  it('serves cache-manager, and the servers expire the value', async () => {
    const cache = createCache({ stores: [new Keyv(store(), { namespace: 'managed' })] })
    const compute = vi.fn(() => ({ title: 'Home' }))
    for (let round = 0; round < 2; round++) {
      expect(await cache.wrap('home', compute, 600_000)).toEqual({ title: 'Home' })
    }
    expect(compute).toHaveBeenCalledOnce()
    const entry = await client.bucket(bucket).get('keyv:managed:managed:home')
    expect(entry.expiresAtMs).toBeGreaterThan(Date.now())
  })

  it('keeps namespaces apart without key prefixes', async () => {
    const keyv = (namespace) => new Keyv(store(), { namespace, useKeyPrefix: false })
    const [outer, inner] = [keyv('a'), keyv('a:b')]
    await outer.setMany([{ key: 'k', value: 1 }])
    await inner.set('k', 2)
    await outer.clear()
    expect([await outer.get('k'), await inner.get('k')]).toEqual([undefined, 2])
  })

  it('takes fractional and negative TTLs', async () => {
    const keyv = new Keyv(store(), { namespace: 'ttl', throwOnErrors: true })
    expect(await keyv.set('k', 1, 0.5)).toBe(true)
    await keyv.set('k', 1)
    await keyv.set('k', 2, -1)
    expect(await keyv.has('k')).toBe(false)
  })
})
