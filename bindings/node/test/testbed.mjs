// The clusters that `annulet-fixture` has started: `make test-node`.

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, readdirSync } from 'node:fs'
import { createConnection } from 'node:net'
import { promisify } from 'node:util'

export const testbed = JSON.parse(readFileSync(process.env.ANNULET_TESTBED, 'utf8'))
export const cases = JSON.parse(readFileSync(testbed.cases, 'utf8')).cases
export const profile = testbed.profiles.main

/**
 * Sends a signal. For SIGSTOP, waits until every thread of the process has stopped, because the
 * kernel stops the threads asynchronously.
 */
export function send(process_, name) {
  process.kill(process_, `SIG${name}`)
  const threads = `/proc/${process_}/task`
  // The state follows the command name, which may contain spaces and parentheses.
  const state = (thread) => readFileSync(`${threads}/${thread}/stat`, 'utf8').split(') ').at(-1)[0]
  while (name === 'STOP' && !readdirSync(threads).every((thread) => state(thread) === 'T'));
}

/** Like `send`, also from a system that cannot reach the process. See tests/platforms. */
export async function sendOrRelay(process_, name) {
  if (testbed.signal_relay === undefined) return send(process_, name)
  const relay = createConnection(testbed.signal_relay, '127.0.0.1')
  relay.write(`${process_} ${name}\n`)
  await once(relay, 'data')
  relay.destroy()
}

/** Runs `act` while the server of the single-node cluster is paused. */
export async function whileStopped(act) {
  send(testbed.servers.lonely, 'STOP')
  try {
    return await act()
  } finally {
    send(testbed.servers.lonely, 'CONT')
  }
}

/** Changes the ring of cluster `moving`, and waits for the rebalance to finish. */
export async function move() {
  const [program, ...args] = testbed.move
  // Generous enough for a busy machine, so that only a hang times out.
  await promisify(execFile)(program, args, { timeout: 240_000 })
}

/** Runs an ES module in a subprocess, which must exit successfully, and returns its stdout. */
export async function runScript(script, profile) {
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ['--input-type=module', '--eval', script],
    {
      cwd: import.meta.dirname ?? new URL('.', import.meta.url).pathname,
      env: { ...process.env, ANNULET_PROFILE: profile },
      // Generous enough for a busy machine, so that only a hang times out.
      timeout: 60_000,
    },
  )
  return stdout
}
