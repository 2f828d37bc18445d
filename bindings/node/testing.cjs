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
  if (process.platform === 'win32') {
    throw new Error(
      'the Annulet server does not run on Windows: run the tests in WSL, or start a cluster in ' +
        'WSL or a container and connect to it (see docs/platforms.md)',
    )
  }
  const dev = new DevCommand(findBinary(), nodes)
  try {
    const ready = await dev.ready(timeoutMs)
    return cluster(dev, ready, await connect({ profile: ready.profile }))
  } catch (error) {
    await dev.stop()
    throw error
  }
}

/**
 * @param {DevCommand} dev
 * @param {Ready} ready
 * @param {Client} client
 * @returns {LocalCluster}
 */
function cluster(dev, ready, client) {
  const clients = [client]
  const stop = async () => {
    await Promise.allSettled(clients.splice(0).map((client) => client.close()))
    await dev.stop()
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

/** `annulet dev`, which stops and removes its files when its standard input closes. */
class DevCommand {
  #binary
  #process
  /** @type {Promise<string>} How it ended. */
  #ended

  /**
   * @param {string} binary
   * @param {number} nodes
   */
  constructor(binary, nodes) {
    const options = ['--ephemeral', '--exit-with-stdin', '--port', '0', '--nodes', `${nodes}`]
    // Settings that are meant for a real server must not reach these nodes.
    const variables = Object.entries(process.env).filter(([name]) => !name.startsWith('ANNULET_'))
    this.#binary = binary
    // With its own session, it is still there to clean up when this process group is killed.
    this.#process = spawn(binary, ['--json', 'dev', ...options], {
      detached: true,
      env: Object.fromEntries(variables),
    })
    this.#ended = new Promise((resolve) => {
      this.#process.on('error', ({ message }) => resolve(`could not be run (${message})`))
      this.#process.on('close', (code, signal) => resolve(`exited with status ${code ?? signal}`))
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
      const timer = setTimeout(() => {
        fail(`was not ready after ${timeoutMs} ms`)
        this.#terminate()
      }, timeoutMs)
      this.#ended.then((how) => fail(`${how} before it was ready`))
      for (const input of [this.#process.stdout, this.#process.stderr]) {
        createInterface({ input }).on('line', read)
      }
    })
  }

  async stop() {
    for (const handle of this.#handles()) handle.ref()
    this.#process.stdin.destroy()
    await this.#ended
  }

  /** Stops a program that does not watch its input. */
  #terminate() {
    try {
      if (this.#process.pid) process.kill(-this.#process.pid)
    } catch {
      // It has exited already.
    }
  }

  #handles() {
    const pipes = /** @type {Socket[]} */ (this.#process.stdio.slice(0, 3))
    return [this.#process, ...pipes.filter((pipe) => !pipe.destroyed)]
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

module.exports = { startCluster }
