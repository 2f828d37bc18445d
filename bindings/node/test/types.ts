// Typical usage of the API. `tsc` checks this file, and nothing runs it.

import { AnnuletError, connect, counterAdd, counterTotal, setElements, setOf } from 'annulet'
import type { Bucket, BucketMoveStatus, Client, Entry, Written } from 'annulet'

export async function carts(signal: AbortSignal): Promise<void> {
  await using client = await connect({ profile: 'profile.toml', timeoutMs: 500 })
  const carts: Bucket = client.bucket('carts')
  const written: Written = await carts.put('user:1', Buffer.from('v'), {
    ttlMs: Infinity,
    level: 'quorum',
    timeoutMs: 500,
    signal,
  })
  const entry: Entry | null = await carts.get('user:1', { level: 'r=2,w=2' })
  if (entry !== null) {
    await carts.put('user:1', entry.value, { context: entry.context })
    await carts.putIfVersion('user:1', new Uint8Array(1), entry.version)
  }
  await carts.put('user:1', Buffer.from('v'), { context: written.context })
  const liked = counterAdd(entry?.value, 1)
  await carts.put('likes', liked, { context: entry?.context })
  if (counterTotal(liked) > 1) setOf([...setElements(null), 'new']).readUInt8(0)
  for await (const key of carts.scan({ pageEntries: 10 })) key.readUInt8(0)
  carts.scanEntries({ prefix: 'a/', startAfter: Buffer.from('a/1'), reverse: true, limit: 20 })
  carts.scan({ cursor: carts.scan().cursor })
  for await (const { key, value } of carts.scanEntries()) key.equals(value ?? key)
  for (const one of await carts.multiGet(['a', Buffer.from('b')])) {
    if (one instanceof AnnuletError) throw one
    one?.value.toString()
  }
  await carts.update('n', (value) => (value === null ? null : Buffer.concat([value])))
  await carts.update('n', async () => null)
  const { outcome } = await carts.resolve('n', 'name')
  if (outcome === 'applied') return
  try {
    await carts.delete('user:1')
  } catch (error) {
    if (error instanceof AnnuletError && error.code === 'Unavailable' && error.retryable) return
    throw error
  }
  await carts.put('k', 'text')
  await carts.putJson('k', { items: 1 }, { ttlMs: 5 })
  entry?.json<{ items: number }>().items.toFixed(entry.text().length)
  const count: bigint = await carts.increment('n', 1, { mustExist: true })
  await using lock = await carts.lock('job', 10_000, { timeoutMs: 0, signal })
  if (lock.isHeld && lock.token > count) await carts.deletePrefix('user:')
  await carts.deleteGroup('user:7', { timeoutMs: Temporal.Duration.from({ seconds: 1 }) })
  await carts.touch('cart', { expiresAtMs: Temporal.Now.instant() })
  await connect({ seeds: ['a:1'], addressMap: { 'a:1': 'b:2' }, lazy: true })
  await connect({ url: 'annulet://a:1', addressMap: new Map([['a:1', 'b:2']]) })
  // @ts-expect-error: a value is bytes or text
  await carts.put('k', 7)
  // @ts-expect-error: a change that forgets to give the new value
  await carts.update('n', () => {})
  // @ts-expect-error: a misspelt level
  await carts.get('k', { level: 'quorom' })
  // @ts-expect-error: a misspelt option
  await carts.put('k', Buffer.from('v'), { ttl: 5 })
  // @ts-expect-error: a kind that there is not
  if (new Error() instanceof AnnuletError && ({} as AnnuletError).code === 'Busy') return
}

export async function flags(bucket: Bucket, signal: AbortSignal): Promise<void> {
  await using watch = bucket.cached(1_000, 1 << 20).watch('k', { signal })
  for await (const { state, entry, error } of watch) {
    if (state === 'value') entry.text()
    if (state === 'unavailable' && !error.retryable) watch.close()
    // @ts-expect-error: only a value has an entry
    entry.text()
  }
}

export async function narrowed(bucket: Bucket, throwOnError: boolean): Promise<void> {
  const cached = bucket.cached({ maxStaleMs: 1_000, maxBytes: 1 << 20 })
  for (const entry of await cached.multiGet(['a'], { throwOnError: true })) entry?.text()
  for (const one of await bucket.multiPut([['a', 'v']])) one.version.at(0)
  for (const one of await bucket.multiDelete(['a'], { throwOnError: true })) one.version.at(0)
  for await (const { value } of bucket.scanEntries()) value.readUInt8(0)
  // @ts-expect-error: the option may be false
  for (const entry of await bucket.multiGet(['a'], { throwOnError })) entry?.text()
  // @ts-expect-error: both limits are required
  bucket.cached({ maxStaleMs: 1_000 })
}

export async function moves(client: Client, signal: AbortSignal): Promise<void> {
  await client.moveBucket('orders', { replicas: 5, regions: ['eu'], signal })
  const status: BucketMoveStatus = await client.bucketMoveStatus('orders')
  if (status.phase === 'copying') await client.cancelBucketMove('orders')
  await client.eraseDeletedBuckets({ signal })
  for (const address of (await client.erasureStatus()).waitsFor) address.at(0)
  // @ts-expect-error: a misspelt phase
  if (status.phase === 'finished') return
  // @ts-expect-error: a status is read-only
  status.partitionsLeft = 0
}
