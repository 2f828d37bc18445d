// Processes and HTTP visitors for the tests of the Express stores.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { send } from '../testbed.mjs'
import { withFrameworks } from './frameworks.mjs'

export const here = new URL('.', import.meta.url)
const example = withFrameworks(
  readFileSync(new URL('../../../../examples/node/sessions.mjs', here), 'utf8'),
)

/** Starts a process and reads its output up to a line that matches `ready`. */
export async function start(t, [program, ...args], ready, options = {}) {
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'inherit'], ...options })
  const exited = once(child, 'exit')
  const stop = async (signal = 'SIGTERM') => {
    child.kill(signal)
    // A frozen process handles the signal only once it continues.
    child.kill('SIGCONT')
    return (await exited)[0]
  }
  t.after(() => stop())
  const lines = []
  for await (const line of createInterface(child.stdout)) {
    lines.push(line)
    if (ready.test(line)) return { lines, stop, signal: (name) => send(child.pid, name) }
  }
  assert.fail(`${program} exited before it was ready: ${lines.join('\n')}`)
}

/** Starts one process of the example site, which resolves its packages from this directory. */
export async function startExample(t, variables) {
  const command = [process.execPath, '--input-type=module', '--eval', example, 'sessions.mjs', '0']
  const env = { ...process.env, SECRET: 'of the tests', ...variables }
  const { lines, stop } = await start(t, command, /^listening on /, { cwd: here, env })
  return { base: lines.at(-1).slice('listening on '.length), stop }
}

/** Serves an Express app in this process, and returns its base URL. */
export async function serve(t, app) {
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${server.address().port}`
}

/** A visitor who keeps a cookie. A call gives the status and text; with a form it is a POST. */
export function visitor(cookie = '') {
  const visit = async (url, form) => {
    const post = form && { method: 'POST', body: new URLSearchParams(form) }
    const response = await fetch(url, { headers: { cookie: visit.cookie }, ...post })
    visit.cookie = response.headers.get('set-cookie')?.split(';')[0] ?? visit.cookie
    visit.headers = response.headers
    return [response.status, await response.text()]
  }
  visit.cookie = cookie
  return visit
}

export async function waitFor(what, condition) {
  const deadline = Date.now() + 60_000
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`)
    await setTimeout(50)
  }
}
