// @ts-check
'use strict'
// A store for Keyv. keyv.d.ts documents it.

const { EventEmitter } = require('node:events')
const { Connection, asObject, prefixOf } = require('./store.cjs')

class KeyvStore extends EventEmitter {
  // Keyv offers `iterator()` only for the dialects on a fixed list, and uses the dialect for
  // nothing else.
  opts = { dialect: 'etcd' }
  /** @type {string | undefined} */
  namespace
  #connection

  /** @param {import('./keyv.js').KeyvStoreOptions} [options] */
  constructor(options = {}) {
    super()
    this.#connection = new Connection(asObject(options))
  }

  get #prefix() {
    return prefixOf('keyv', this.namespace)
  }

  /** @param {string} key */
  async get(key) {
    try {
      const bucket = await this.#connection.bucket()
      return (await bucket.get(this.#prefix + key))?.text()
    } catch (error) {
      // Keyv reports a failed read as a miss, and emits nothing itself.
      this.emit('error', error)
      throw error
    }
  }

  /** @param {string[]} keys */
  getMany(keys) {
    // The client batches them.
    return Promise.all(keys.map((key) => this.get(key)))
  }

  /**
   * @param {string} key
   * @param {string} value
   * @param {number} [ttl]
   */
  async set(key, value, ttl) {
    const bucket = await this.#connection.bucket()
    if (ttl !== undefined && ttl < 0) await bucket.delete(this.#prefix + key)
    else await bucket.put(this.#prefix + key, value, { ttlMs: ttl ? Math.ceil(ttl) : undefined })
  }

  /** @param {string} key */
  async has(key) {
    return (await this.#connection.bucket()).exists(this.#prefix + key)
  }

  /** @param {string} key */
  async delete(key) {
    return (await this.#connection.bucket()).remove(this.#prefix + key)
  }

  async clear() {
    await (await this.#connection.bucket()).deletePrefix(this.#prefix)
  }

  async *iterator(namespace = this.namespace) {
    const prefix = prefixOf('keyv', namespace)
    for await (const entry of (await this.#connection.bucket()).scanEntries({ prefix })) {
      yield [entry.key.toString().slice(prefix.length), entry.text()]
    }
  }

  disconnect() {
    return this.#connection.close()
  }
}

module.exports = { KeyvStore }
