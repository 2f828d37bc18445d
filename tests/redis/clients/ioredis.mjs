// Usage: node ioredis.mjs URL
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import Redis from 'ioredis'

const url = new URL(process.argv[2]).href
const client = new Redis(url)
after(() => client.quit())

test('binary values and expiry are stored', async () => {
  const value = Buffer.from([0, 255, 13, 10])
  assert.equal(await client.set('bytes', value, 'EX', 3600, 'NX'), 'OK')
  assert.equal(await client.set('bytes', 'other', 'NX'), null)
  assert.deepEqual(await client.getBuffer('bytes'), value)
  assert.ok((await client.ttl('bytes')) > 3000)
})

test('a hash is returned as an object', async () => {
  assert.equal(await client.hset('user', { name: 'Ada', visits: 1 }), 2)
  assert.equal(await client.hincrby('user', 'visits', 2), 3)
  assert.deepEqual({ ...(await client.hgetall('user')) }, { name: 'Ada', visits: '3' })
})

test('a pipeline continues after an error', async () => {
  const [set, incr, get] = await client.pipeline().set('a', 'x').incr('a').get('a').exec()
  assert.deepEqual(set, [null, 'OK'])
  assert.match(incr[0].message, /not an integer/)
  assert.deepEqual(get, [null, 'x'])
})

test('a transaction runs only if its watched key is unchanged', async (t) => {
  const other = new Redis(url)
  t.after(() => other.quit())
  await client.watch('stock')
  await other.set('stock', 5)
  assert.equal(await client.multi().decr('stock').exec(), null)
  await client.watch('stock')
  assert.deepEqual(await client.multi().decr('stock').exec(), [[null, 4]])
})

test('a scan stream returns every matching key', async () => {
  const keys = Array.from({ length: 100 }, (_, n) => `scan:${n}`)
  await client.mset(keys.flatMap((key) => [key, 'x']))
  const pages = await client.scanStream({ match: 'scan:*', count: 7 }).toArray()
  assert.deepEqual(new Set(pages.flat()), new Set(keys))
})
