// Usage: node connect-redis.mjs URL
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, test } from 'node:test'
import { RedisStore } from 'connect-redis'
import express from 'express'
import session from 'express-session'
import { createClient } from 'redis'

const client = await createClient({ url: new URL(process.argv[2]).href }).connect()
const store = new RedisStore({ client, ttl: 3600 })
const site = express()
  .use(session({ store, secret: 'test', resave: false, saveUninitialized: false }))
  .get('/login/:user', (request, response) => {
    request.session.user = request.params.user
    response.send('welcome')
  })
  .get('/logout', (request, response, next) => {
    request.session.destroy((error) => (error ? next(error) : response.send('goodbye')))
  })
  .get('/', (request, response) => response.send(request.session.user ?? 'anonymous'))
  .listen(0, '127.0.0.1')
await once(site, 'listening')
after(() => {
  site.close()
  return client.close()
})

async function visit(path, cookie = '') {
  const url = `http://127.0.0.1:${site.address().port}${path}`
  const response = await fetch(url, { headers: { cookie } })
  assert.equal(response.status, 200)
  return { text: await response.text(), cookie: response.headers.get('set-cookie')?.split(';')[0] }
}

test('a visit renews a session, and a logout deletes it', async () => {
  const { cookie } = await visit('/login/ada')
  const [id] = await store.ids()
  assert.equal(await client.expire(`sess:${id}`, 600), 1)
  assert.equal((await visit('/', cookie)).text, 'ada')
  assert.ok((await client.ttl(`sess:${id}`)) > 3000)
  await visit('/logout', cookie)
  assert.equal((await visit('/', cookie)).text, 'anonymous')
})

test('the store lists and clears only its own keys', async () => {
  const users = Array.from({ length: 120 }, (_, n) => `user-${n}`).sort()
  await Promise.all(users.map((user) => store.set(user, { user })))
  await client.set('other', 'kept')
  assert.deepEqual((await store.all()).map(({ user }) => user).sort(), users)
  assert.equal(await store.length(), users.length)
  await store.clear()
  assert.deepEqual(await client.keys('*'), ['other'])
})
