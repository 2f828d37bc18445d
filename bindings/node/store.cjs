// @ts-check
'use strict'
// What the adapters share: their connection, and the layout of their keys.

const { connecting, words } = require('./given.cjs')
const { connect } = require('./index.cjs')

/** @import { Bucket, Client, Mode } from './index.js' */
/** @import { StoreOptions } from './store.js' */

/** A bucket that is opened at its first use, so an application can start before the servers. */
class Connection {
  #shared
  #name
  #settings
  #refusal
  /** @type {Promise<Client> | undefined} */
  #own
  /** @type {Promise<{ bucket: Bucket, mode: Mode }> | undefined} */
  #opened
  #isClosed = false

  /**
   * @param {StoreOptions} options
   * @param {(mode: Mode) => string | undefined} [refusal] Why a mode does not suit the adapter.
   */
  constructor({ client, bucket, ...settings }, refusal = refuseSiblings) {
    const [setting] = Object.keys(settings)
    this.#settings = connecting(settings)
    if (client !== undefined && typeof client?.defaultBucket !== 'function') {
      throw new TypeError('client must be the result of `await connect()`')
    }
    if (client !== undefined && setting !== undefined) {
      throw new TypeError(`\`${setting}\` has no effect with \`client\`: pass it to \`connect\``)
    }
    this.#shared = client
    this.#name = bucket === undefined ? undefined : words('bucket', bucket)
    this.#refusal = refusal
  }

  /** The bucket and its mode. After a failure, the next call tries again. */
  async open() {
    if (this.#isClosed) throw new Error('the Annulet store is closed: create a new one')
    return (this.#opened ??= this.#find().catch((error) => {
      this.#opened = undefined
      throw error
    }))
  }

  async bucket() {
    return (await this.open()).bucket
  }

  /** Closes the client, unless it is shared. */
  async close() {
    this.#isClosed = true
    await this.#own?.then(
      (client) => client.close(),
      () => {},
    )
  }

  async #find() {
    const client = this.#shared ?? (await this.#connect())
    const name = this.#name ?? client.defaultBucket()
    const mode = (await client.buckets()).find((policy) => policy.name === name)?.mode
    if (mode === undefined) {
      throw new Error(`bucket \`${name}\` does not exist: create it with \`annulet bucket create\``)
    }
    const why = this.#refusal(mode)
    if (why !== undefined) throw new Error(`bucket \`${name}\` has mode ${mode}, ${why}`)
    return { bucket: client.bucket(name), mode }
  }

  /** @returns {Promise<Client>} */
  #connect() {
    return (this.#own ??= connect({ ...this.#settings, lazy: true }).catch((error) => {
      this.#own = undefined
      throw error
    }))
  }
}

/** @param {Mode} mode */
function refuseSiblings(mode) {
  if (mode !== 'siblings') return undefined
  return 'in which a write does not replace the old value: use an lww or strong bucket'
}

/**
 * The prefix of a namespace's keys. The namespace is escaped, so that no prefix starts with another
 * and clearing `a` leaves `a:b` alone.
 *
 * @param {string} adapter
 * @param {string} [namespace]
 */
function prefixOf(adapter, namespace = '') {
  return `${adapter}:${encodeURIComponent(words('namespace', namespace))}:`
}

/**
 * Checks that an adapter's options are an object. A string may be a URL with a key in it, so the
 * error does not show it.
 *
 * @template T
 * @param {T} options
 */
function asObject(options) {
  if (typeof options === 'object' && options !== null) return options
  throw new TypeError('options must be an object, such as `{ url }`')
}

module.exports = { Connection, asObject, prefixOf, refuseSiblings }
