// A cluster whose servers a test can kill, freeze and restart.

import { appendFileSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after } from 'node:test'
import { connect } from 'annulet'
import { testbed } from '../testbed.mjs'
import { start, waitFor } from './site.mjs'

const [annulet] = testbed.move
const root = mkdtempSync(join(tmpdir(), 'annulet-site-'))
after(() => rmSync(root, { recursive: true }))

/** Creates a cluster with `annulet dev`, and returns its servers as processes of this test. */
export async function startCluster(t) {
  const directory = mkdtempSync(join(root, 'cluster-'))
  const dev = await start(t, [annulet, 'dev', '--port', '0', '--dir', directory], /^ready /)
  const profile = join(directory, 'profile.toml')
  // Far above what a busy machine needs, since no request may fail.
  appendFileSync(profile, 'timeout_ms = 30000\n')
  const client = await connect({ profile })
  t.after(() => client.close())
  await client.createBucket('web', { mode: 'strong' })
  await client.createBucket('cache', { cache: 64 << 20 })
  await dev.stop()
  const serve = (node) => {
    const config = join(directory, `node-${node + 1}`, 'server.toml')
    const stdio = ['ignore', 'pipe', 'ignore']
    return start(t, [annulet, 'serve', '--config', config], /^listening/, { stdio })
  }
  const servers = await Promise.all([0, 1, 2].map(serve))
  const write = () => client.bucket('default').put('probe', 'v', { level: 'all' })
  const allUp = () => waitFor('all servers', () => write().then(Boolean, () => false))
  await allUp()
  return { profile, client, servers, serve, allUp }
}
