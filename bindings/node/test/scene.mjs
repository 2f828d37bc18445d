// The clusters that `annulet-fixture` has started: `make test-node`.

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, readdirSync } from 'node:fs'
import { createConnection } from 'node:net'
import { promisify } from 'node:util'

export const scene = JSON.parse(readFileSync(process.env.ANNULET_SCENE, 'utf8'))
export const cases = JSON.parse(readFileSync(scene.cases, 'utf8')).cases
export const profile = scene.profiles.main

/**
 * Sends a signal; a process that is to stop has stopped when this returns. The system stops its
 * threads one after the other, each where it is in a moment.
 */
export function send(process_, name) {
  process.kill(process_, `SIG${name}`)
  const threads = `/proc/${process_}/task`
  // Behind the name, which may have anything in it.
  const state = (thread) => readFileSync(`${threads}/${thread}/stat`, 'utf8').split(') ').at(-1)[0]
  while (name === 'STOP' && !readdirSync(threads).every((thread) => state(thread) === 'T'));
}

/** Like `send`, also from a system that cannot reach the process. See tests/platforms. */
export async function sendOrRelay(process_, name) {
  if (scene.signal_relay === undefined) return send(process_, name)
  const relay = createConnection(scene.signal_relay, '127.0.0.1')
  relay.write(`${process_} ${name}\n`)
  await once(relay, 'data')
  relay.destroy()
}

/** Does something while the server that is by itself does not answer. */
export async function whileStopped(act) {
  send(scene.servers.lonely, 'STOP')
  try {
    return await act()
  } finally {
    send(scene.servers.lonely, 'CONT')
  }
}

/** Changes the ring of cluster `moving`, until nothing moves there any more. */
export async function move() {
  const [program, ...args] = scene.move
  // Far above what a busy machine needs, so that only what hangs takes so long.
  await promisify(execFile)(program, args, { timeout: 240_000 })
}

/** Runs a module to its end, which must be a good one, and gives what it printed. */
export async function runScript(script, profile) {
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ['--input-type=module', '--eval', script],
    {
      cwd: import.meta.dirname ?? new URL('.', import.meta.url).pathname,
      env: { ...process.env, ANNULET_PROFILE: profile },
      // Far above what a busy machine needs, so that only what hangs takes so long.
      timeout: 60_000,
    },
  )
  return stdout
}
