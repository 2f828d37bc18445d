// The example site, in several processes, while each server in turn is killed and restarted.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { startCluster } from './cluster.mjs'
import { startExample, visitor } from './site.mjs'

const SITES = 3
const VISITORS = 12
/** Above what the visitors send during the failures, so that it is reached after them. */
const LIMIT = 1_400
/** Requests of each visitor while a server is killed, and again while it restarts. */
const REQUESTS = 15

test('logins and an exact rate limit survive killed servers', { timeout: 600_000 }, async (t) => {
  const { profile, client, servers, serve, allUp } = await startCluster(t)
  const variables = { ANNULET_PROFILE: profile, LIMIT: String(LIMIT) }
  const sites = await Promise.all(Array.from({ length: SITES }, () => startExample(t, variables)))
  const visits = Array.from({ length: VISITORS }, () => visitor())
  let [sent, allowed] = [0, 0]

  /** Sends a request to the next site. It must get this text, or be over the limit. */
  async function request(visit, path, form, expected) {
    const [status, text] = await visit(sites[sent++ % SITES].base + path, form)
    if (status === 429) return
    assert.deepEqual([status, text], [200, expected])
    allowed += 1
  }
  const login = (visit, name) => request(visit, '/login', { name }, 'welcome')
  const greet = (visit, name) => request(visit, '/', undefined, `hello ${name}`)

  /** Runs `event` in the middle of traffic, which includes a new login. */
  function during(event) {
    return Promise.all(
      visits.map(async (visit, index) => {
        let running
        for (let turn = 0; turn < REQUESTS; turn++) {
          if (index === 0 && turn === 5) running = event()
          await greet(visit, index)
        }
        const newcomer = visitor()
        await login(newcomer, 'new')
        await greet(newcomer, 'new')
        await running
      }),
    )
  }

  await Promise.all(visits.map(login))
  for (const node of servers.keys()) {
    await during(() => servers[node].stop('SIGKILL'))
    await during(async () => (servers[node] = await serve(node)))
    await allUp()
  }
  assert.equal(allowed, sent, 'a request was refused below the limit')

  await Promise.all(
    visits.map(async (visit, index) => {
      while (sent < LIMIT - 5 * VISITORS) await greet(visit, index)
    }),
  )
  const web = client.bucket('web')
  const key = `rate-limit::${LIMIT}/1800000/127.0.0.1`
  const counted = async () => Number((await web.get(key)).text())
  assert.equal(await counted(), sent)
  // The limit itself is reached as a server dies.
  await Promise.all([
    servers[0].stop('SIGKILL'),
    ...visits.map(async (visit, index) => {
      while (sent < LIMIT + 10 * VISITORS) await greet(visit, index)
    }),
  ])
  assert.equal(allowed, LIMIT)
  // Most requests over the limit are not written.
  assert.ok(LIMIT < (await counted()) && (await counted()) <= sent)
})
