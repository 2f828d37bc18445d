// @ts-check
'use strict'
// A store for Keyv. keyv.d.ts documents it.

const { EventEmitter } = require('node:events')
const given = require('./given.cjs')
const { Connection, OutageLog, asObject, isHashed, prefixOf, storedKey } = require('./store.cjs')

/** @import { Bucket } from './index.js' */

class KeyvStore extends EventEmitter {
  // Keyv 5 offers `iterator()` only for the dialects on a fixed list, and uses the dialect for
  // nothing else.
  opts = { dialect: 'postgres' }
  /** @type {string | undefined} */
  namespace
  #connection
  #log
  #nearCache
  /** @type {Bucket | undefined} */
  #cached
  #isKeyv6 = false

  /** @param {import('./keyv.js').KeyvStoreOptions} [options] */
  constructor(options = {}) {
    super()
    const { ignoreErrors, logger, nearCache, ...rest } = asObject(options)
    const log = new OutageLog('cache call', logger)
    this.#log = given.flag('ignoreErrors', ignoreErrors) ? log : undefined
    this.#nearCache = nearCache === undefined ? undefined : nearCacheLimits(nearCache)
    this.#connection = new Connection(rest, () => this.#prefix)
  }

  /**
   * Only Keyv 6 reads this, before it looks at the methods. It passes its namespace only to a store
   * that has the batch writes. Keyv 5 must not see them: some of its releases give `setMany` other
   * keys than `get`, and it expects another result from `deleteMany`.
   */
  get capabilities() {
    this.#isKeyv6 = true
    Object.assign(this, batchWrites(this))
    return undefined
  }

  get #prefix() {
    return prefixOf('keyv', this.namespace)
  }

  /** @param {string} key */
  async get(key) {
    try {
      return await this.#call(key, undefined, async (bucket, stored) => {
        if (this.#nearCache) this.#cached ??= bucket.cached(...this.#nearCache)
        const text = (await (this.#cached ?? bucket).get(stored))?.text()
        return text !== undefined && isHashed(stored) ? unpack(text)[1] : text
      })
    } catch (error) {
      // Keyv 5 emits nothing for a failed read.
      if (!this.#isKeyv6) this.emit('error', error)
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
    return this.#call(key, false, async (bucket, stored) => {
      const ttlMs = ttl ? Math.ceil(ttl) : undefined
      if (ttl !== undefined && ttl < 0) await bucket.delete(stored)
      else await bucket.put(stored, isHashed(stored) ? pack(key, value) : value, { ttlMs })
      return true
    })
  }

  /** @param {string} key */
  async has(key) {
    return this.#call(key, false, (bucket, stored) => bucket.exists(stored))
  }

  /** @param {string[]} keys */
  async hasMany(keys) {
    return Promise.all(keys.map((key) => this.has(key)))
  }

  /** @param {string} key */
  async delete(key) {
    return this.#call(key, false, async (bucket, stored) => {
      if ((await this.#connection.open()).mode === 'strong') return bucket.remove(stored)
      const existed = await bucket.exists(stored)
      await bucket.delete(stored)
      return existed
    })
  }

  async clear() {
    await (await this.#connection.bucket()).deletePrefix(this.#prefix, { acrossGroups: true })
  }

  async *iterator(namespace = this.namespace) {
    const prefix = prefixOf('keyv', namespace)
    for await (const entry of (await this.#connection.bucket()).scanEntries({ prefix })) {
      if (isHashed(entry.key)) yield unpack(entry.text())
      else yield [entry.key.toString().slice(prefix.length), entry.text()]
    }
  }

  disconnect() {
    return this.#connection.close()
  }

  /**
   * Runs `act` on the stored form of a key. With `ignoreErrors`, an outage returns `fallback`.
   *
   * @template T
   * @param {string} key
   * @param {T} fallback
   * @param {(bucket: Bucket, stored: string | Buffer) => Promise<T>} act
   */
  async #call(key, fallback, act) {
    try {
      return await act(await this.#connection.bucket(), storedKey(this.#prefix, key))
    } catch (error) {
      if (this.#log === undefined) throw error
      this.#log.ignore(error)
      return fallback
    }
  }
}

/**
 * @param {import('./keyv.js').NearCacheOptions} option
 * @returns {[maxStaleMs: number, maxBytes: number]}
 */
function nearCacheLimits(option) {
  const { maxStaleMs, maxBytes, ...rest } = { ...option }
  const isValid = typeof maxStaleMs === 'number' && Number.isSafeInteger(maxBytes)
  if (isValid && Object.keys(rest).length === 0) return [maxStaleMs, maxBytes]
  throw new TypeError('nearCache must be `{ maxStaleMs, maxBytes }`, a number and an integer')
}

/**
 * They are `async` because Keyv 6 classifies a store by that.
 *
 * @param {KeyvStore} store
 */
function batchWrites(store) {
  return {
    /** @param {{ key: string, value: string, ttl?: number }[]} entries */
    setMany: async (entries) =>
      Promise.all(entries.map(({ key, value, ttl }) => store.set(key, value, ttl))),
    /** @param {string[]} keys */
    deleteMany: async (keys) => Promise.all(keys.map((key) => store.delete(key))),
  }
}

/**
 * The value of a hashed key starts with the original key as a line of JSON, for `iterator`.
 *
 * @param {string} key
 * @param {string} value
 */
function pack(key, value) {
  return Buffer.concat([Buffer.from(`${JSON.stringify(key)}\n`), given.value(value)])
}

/**
 * @param {string} text
 * @returns {[key: string, value: string]}
 */
function unpack(text) {
  const end = text.indexOf('\n')
  return [JSON.parse(text.slice(0, end)), text.slice(end + 1)]
}

module.exports = { KeyvStore }
