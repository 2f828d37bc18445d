// An Express site, in several processes, through full outages and floods on one key.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { startCluster } from './cluster.mjs'
import { here, start, visitor, waitFor } from './site.mjs'

const SITES = 3
const FLOODERS = 48
const LIMIT = 400
/** Long enough for a busy machine, but each outage has to last this long. */
const TIMEOUT_MS = 8_000
const OPTIONS = { timeout: 600_000 }

/** Starts a cluster and the site, fills the cache, and logs some visitors in. */
async function startSite(t) {
  const cluster = await startCluster(t)
  const bases = []
  const addProcess = async () => {
    const command = [process.execPath, 'outage-site.mjs', LIMIT, TIMEOUT_MS]
    const env = { ...process.env, ANNULET_PROFILE: cluster.profile }
    bases.push((await start(t, command, /^http:/, { cwd: here, env })).lines.at(-1))
  }
  await Promise.all(Array.from({ length: SITES }, addProcess))
  const users = Object.entries({ Ada: visitor(), Grace: visitor(), Edsger: visitor() })
  for (const [name, visit] of users) await visit(`${bases[0]}/login/${name}`)
  await visitor()(`${bases[0]}/cached`)
  const site = { ...cluster, bases, users, addProcess }
  await checkHealthy(site)
  return site
}

async function checkHealthy({ bases, users }) {
  for (const base of bases) {
    assert.deepEqual(await visitor()(`${base}/static`), [200, 'static'])
    assert.deepEqual(await visitor()(`${base}/cached`), [200, 'hit'])
    for (const [name, visit] of users) assert.deepEqual(await visit(`${base}/me`), [200, name])
  }
}

/** Requests every page of one process at the same time. */
function browse(base, [, visit]) {
  const paths = ['/static', '/cached', '/me', `/limited/${randomUUID()}`]
  return Promise.all(paths.map((path) => visit(base + path)))
}

/** Checks one process during an outage, and returns whether it failed fast. */
async function checkDegraded(base, user) {
  const { cookie } = user[1]
  const [plain, cached, ...failed] = await browse(base, user)
  assert.deepEqual([plain, cached], [[200, 'static'], [200, 'miss']])
  assert.deepEqual(failed.map(([status]) => status), [503, 503])
  assert.equal(user[1].cookie, cookie)
  return failed.every(([, message]) => /circuit breaker/.test(message))
}

async function hasRecovered(base, user) {
  const texts = (await browse(base, user)).map(([, text]) => text)
  assert.notEqual(texts[2], 'nobody')
  return texts.join() === `static,hit,${user[0]},allowed`
}

/** Floods one key, and counts the statuses, until `LIMIT` requests have been refused. */
async function flood(t, bases, onAllowed = () => {}) {
  const counts = { 200: 0, 429: 0, 503: 0 }
  const send = async (_, index) => {
    while (counts[429] < LIMIT && !t.signal.aborted) {
      const [status] = await visitor()(`${bases[index % bases.length]}/limited/hot`)
      counts[status] += 1
      assert.ok(counts[200] <= LIMIT, 'the limit was exceeded')
      if (status === 200) onAllowed(counts[200])
    }
  }
  await Promise.all(Array.from({ length: FLOODERS }, send))
  return counts
}

test('a flood on one key gets exactly the limit, and fails no other page', OPTIONS, async (t) => {
  const site = await startSite(t)
  let isOver = false
  const watch = async () => {
    while (!isOver) await checkHealthy(site)
  }
  const [counts] = await Promise.all([flood(t, site.bases).finally(() => (isOver = true)), watch()])
  assert.deepEqual([counts[200], counts[503]], [LIMIT, 0])
})

for (const [name, fail, recover] of [
  ['killed', (server) => server.stop('SIGKILL'), (site, node) => site.serve(node)],
  ['frozen', (server) => server.signal('STOP'), (site, node) => site.servers[node].signal('CONT')],
]) {
  test(`the site stays up when all servers are ${name} during a flood`, OPTIONS, async (t) => {
    const site = await startSite(t)
    const everywhere = (what, check) =>
      Promise.all(
        site.bases.flatMap((base) =>
          site.users.map((user) => waitFor(what, () => check(base, user))),
        ),
      )
    let begin
    const outage = new Promise((resolve) => (begin = resolve)).then(async () => {
      await Promise.all(site.servers.map(fail))
      // This process has never reached a server.
      await site.addProcess()
      await everywhere('the circuit breaker', checkDegraded)
      await Promise.all(site.servers.map((_, node) => recover(site, node)))
      await everywhere('the recovery', hasRecovered)
    })
    const flooding = flood(t, site.bases, (allowed) => allowed === LIMIT / 2 && begin())
    const [counts] = await Promise.all([flooding, outage])
    t.diagnostic(JSON.stringify(counts))
    // A request that failed may have been counted, so the limit need not be reached.
    assert.ok(counts[503] > 0, 'the flood missed the outage')
    await checkHealthy(site)
  })
}
