// Usage: node node-redis.mjs URL
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { createClient, WatchError } from 'redis'

const url = new URL(process.argv[2]).href
const client = await createClient({ url }).connect()
after(() => client.close())

test('strings and expiry are stored', async () => {
  const options = { condition: 'NX', expiration: { type: 'EX', value: 3600 } }
  assert.equal(await client.set('name', 'Zoë', options), 'OK')
  assert.equal(await client.set('name', 'other', options), null)
  assert.deepEqual(await client.mGet(['name', 'missing']), ['Zoë', null])
  assert.ok((await client.ttl('name')) > 3000)
})

test('a hash is returned as an object', async () => {
  assert.equal(await client.hSet('user', { name: 'Ada', visits: 1 }), 2)
  assert.deepEqual({ ...(await client.hGetAll('user')) }, { name: 'Ada', visits: '1' })
  await assert.rejects(client.get('user'), /WRONGTYPE/)
})

test('concurrent commands on one key run in order', async () => {
  const counts = Array.from({ length: 100 }, (_, n) => n + 1)
  assert.deepEqual(await Promise.all(counts.map(() => client.incr('count'))), counts)
})

test('a transaction runs only if its watched key is unchanged', async (t) => {
  const other = await createClient({ url }).connect()
  t.after(() => other.close())
  await client.watch('stock')
  await other.set('stock', '5')
  await assert.rejects(client.multi().decr('stock').exec(), WatchError)
  await client.watch('stock')
  assert.deepEqual(await client.multi().decr('stock').get('stock').exec(), [4, '4'])
})

test('a scan iterator returns every matching key', async () => {
  const keys = Array.from({ length: 100 }, (_, n) => `scan:${n}`)
  await client.mSet(keys.map((key) => [key, 'x']))
  const found = []
  for await (const page of client.scanIterator({ MATCH: 'scan:*', COUNT: 7 })) found.push(...page)
  assert.deepEqual(new Set(found), new Set(keys))
})
