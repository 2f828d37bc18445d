// @ts-check
'use strict'
// An ephemeral local cluster for tests.

const { spawn } = require('node:child_process')
const { randomUUID } = require('node:crypto')
const { accessSync, constants, statSync } = require('node:fs')
const { delimiter, dirname, join, resolve } = require('node:path')
const { createInterface } = require('node:readline')
const { inspect } = require('node:util')
const { connect } = require('./index.cjs')
const { platform } = require('./platform.cjs')

/** @import { Socket } from 'node:net' */
/** @import { Client, ConnectOptions, CreateBucketOptions } from './index.js' */
/** @import { LocalCluster, StartOptions } from './testing.js' */
/** @typedef {{ profile: string, seeds: string[], pids: number[] }} Ready */

/**
 * @param {StartOptions} [options]
 * @returns {Promise<LocalCluster>}
 */
async function startCluster(options = {}) {
  if (typeof options !== 'object' || options === null) {
    throw new TypeError('options must be an object, such as `{ nodes: 1 }`')
  }
  const { nodes = 3, timeoutMs = 120_000, ...others } = options
  const [unknown] = Object.keys(others)
  if (unknown !== undefined) {
    throw new TypeError(`unknown option \`${unknown}\`; valid options: nodes, timeoutMs`)
  }
  checkRange('nodes', nodes, NODES_MAX)
  checkRange('timeoutMs', timeoutMs, TIMEOUT_MS_MAX)
  const supervisor = new Supervisor(findBinary(), nodes)
  try {
    const ready = await supervisor.ready(timeoutMs)
    return cluster(supervisor, ready, await connect({ profile: ready.profile }))
  } catch (error) {
    await supervisor.stop()
    throw error
  }
}

/**
 * @param {Supervisor} supervisor
 * @param {Ready} ready
 * @param {Client} client
 * @returns {LocalCluster}
 */
function cluster(supervisor, ready, client) {
  const clients = [client]
  const stop = async () => {
    await Promise.allSettled(clients.splice(0).map((client) => client.close()))
    await supervisor.stop()
  }
  return {
    ...ready,
    client,
    /** @param {ConnectOptions} [options] */
    async connect(options) {
      const another = await connect({ ...options, profile: ready.profile })
      clients.push(another)
      return another
    },
    /** @param {CreateBucketOptions} [options] */
    async createBucket(options) {
      const name = `test-${randomUUID()}`
      await client.createBucket(name, options)
      return client.bucket(name)
    },
    stop,
    [Symbol.asyncDispose]: stop,
  }
}

/** `annulet dev`, under a shell that stops it and removes its files when this process is gone. */
class Supervisor {
  #binary
  #shell
  /** @type {Promise<string>} How it ended. */
  #ended

  /**
   * @param {string} binary
   * @param {number} nodes
   */
  constructor(binary, nodes) {
    const command = [binary, '--json', 'dev', '--ephemeral', '--port', '0', '--nodes', `${nodes}`]
    // Settings that are meant for a real server must not reach these nodes.
    const variables = Object.entries(process.env).filter(([name]) => !name.startsWith('ANNULET_'))
    this.#binary = binary
    this.#shell = spawn('/bin/sh', ['-c', SUPERVISOR, 'annulet-testing', ...command], {
      detached: true,
      env: Object.fromEntries(variables),
    })
    this.#ended = new Promise((resolve) => {
      this.#shell.on('error', ({ message }) => resolve(`could not be run (${message})`))
      this.#shell.on('close', (code, signal) => resolve(`exited with status ${code ?? signal}`))
    })
  }

  /**
   * @param {number} timeoutMs
   * @returns {Promise<Ready>}
   */
  ready(timeoutMs) {
    const [seeds, pids] = /** @type {[string[], number[]]} */ ([[], []])
    /** @type {string[]} */
    const messages = []
    return new Promise((resolve, reject) => {
      /** @param {string} reason */
      const fail = (reason) => {
        clearTimeout(timer)
        reject(new Error([`\`${this.#binary} dev\` ${reason}`, ...messages].join('\n')))
      }
      /** @param {string} line */
      const read = (line) => {
        const { ready, profile, address, pid, error } = parse(line) ?? {}
        if (ready) {
          clearTimeout(timer)
          // A cluster that is never stopped must not keep the tests from exiting.
          for (const handle of this.#handles()) handle.unref()
          resolve({ profile, seeds, pids })
        } else if (address) {
          seeds.push(address)
          pids.push(pid)
        } else {
          messages.push(...(error ? [error.message, error.advice].filter(Boolean) : [line]))
          messages.splice(0, messages.length - MESSAGES_MAX)
        }
      }
      const timer = setTimeout(fail, timeoutMs, `was not ready after ${timeoutMs} ms`)
      this.#ended.then((how) => fail(`${how} before it was ready`))
      for (const input of [this.#shell.stdout, this.#shell.stderr]) {
        createInterface({ input }).on('line', read)
      }
    })
  }

  async stop() {
    for (const handle of this.#handles()) handle.ref()
    this.#shell.stdin.destroy()
    await this.#ended
  }

  #handles() {
    const pipes = /** @type {Socket[]} */ (this.#shell.stdio.slice(0, 3))
    return [this.#shell, ...pipes.filter((pipe) => !pipe.destroyed)]
  }
}

function findBinary() {
  const given = process.env.ANNULET_BIN
  const path = (process.env.PATH ?? '').split(delimiter).filter(Boolean)
  if (given) {
    const candidates = given.includes('/') ? [given] : path.map((entry) => join(entry, given))
    const found = candidates.find(isExecutable)
    if (found !== undefined) return resolve(found)
    throw new Error(`ANNULET_BIN is '${given}', which is not an executable file`)
  }
  const name = `annulet-cli-${platform()}`
  try {
    // The project's directory too, because this package may be a link to somewhere else.
    const paths = [__dirname, process.cwd()]
    path.unshift(join(dirname(require.resolve(`${name}/package.json`, { paths })), 'bin'))
  } catch {
    // The package is optional.
  }
  const found = path.map((entry) => resolve(entry, 'annulet')).find(isExecutable)
  if (found !== undefined) return found
  throw new Error(
    `cannot find the \`annulet\` binary: install ${name}-VERSION.tgz (see Install in the ` +
      "package's README), put the binary on the PATH, or set ANNULET_BIN to its path",
  )
}

/** @param {string} path */
function isExecutable(path) {
  try {
    accessSync(path, constants.X_OK)
    return statSync(path).isFile()
  } catch {
    return false
  }
}

/**
 * @param {string} name
 * @param {number} value
 * @param {number} max
 */
function checkRange(name, value, max) {
  if (Number.isInteger(value) && value >= 1 && value <= max) return
  throw new TypeError(`${name} must be a whole number from 1 to ${max}, not ${inspect(value)}`)
}

/** @param {string} line */
function parse(line) {
  try {
    return JSON.parse(line)
  } catch {
    return undefined
  }
}

const NODES_MAX = 64
const TIMEOUT_MS_MAX = 3_600_000
const MESSAGES_MAX = 40

// Runs a command with a temporary directory of its own, until standard input closes. The system
// closes that pipe however this process dies, and the supervisor has its own session, so it is
// still there to clean up. The second `rm` is for nodes that are still writing after the command
// was killed. The Python package has the same script.
const SUPERVISOR = `
TMPDIR=$(mktemp -d "\${TMPDIR:-/tmp}/annulet-test-XXXXXX") || exit
export TMPDIR
exec 3<&0
"$@" </dev/null 3<&- &
command=$!
trap '' PIPE TERM
{ read -r _ <&3; kill -s TERM -- -$$; } >/dev/null 2>&1 &
wait $command
status=$?
kill -s KILL $! 2>/dev/null
rm -rf "$TMPDIR" || { sleep 2; rm -rf "$TMPDIR"; }
exit $status
`

module.exports = { startCluster }
