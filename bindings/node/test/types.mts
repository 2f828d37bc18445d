// Checks the types from an ES module, because `import` has its own declaration file.

import { connect } from 'annulet'
import type { Entry } from 'annulet'
import { startCluster } from 'annulet/testing'

export async function cart(): Promise<Entry | null> {
  await using client = await connect()
  return client.bucket('carts').get('user:1', { level: 'one' })
}

export async function visits(): Promise<bigint> {
  await using cluster = await startCluster({ nodes: 1 })
  // @ts-expect-error The cluster has its own profile.
  await cluster.connect({ profile: 'shop.toml' })
  const bucket = await cluster.createBucket({ mode: 'strong' })
  return await bucket.increment('visits', 1)
}
