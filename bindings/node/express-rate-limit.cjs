// @ts-check
'use strict'
// A store for express-rate-limit. express-rate-limit.d.ts documents it.

const { Floods } = require('./floods.cjs')
const { flag } = require('./given.cjs')
const { Connection, OutageLog, asObject, refuseSiblings } = require('./store.cjs')
const { INCREMENT, prefixOf, storedKey } = require('./store.cjs')

/** @import { AnnuletError, Bucket, Mode } from './index.js' */

/** The window until `init` is called: express-rate-limit's default. */
const WINDOW_MS_DEFAULT = 60_000

class RateLimitStore {
  #connection
  #log
  #windowMs = WINDOW_MS_DEFAULT
  #limit = Infinity
  #floods = new Floods()

  /** @param {import('./express-rate-limit.js').RateLimitStoreOptions} [options] */
  constructor(options = {}) {
    const { namespace, approximate, logger, ...rest } = asObject(options)
    const refusal = flag('approximate', approximate) ? refuseSiblings : refuseInexact
    this.#connection = new Connection(rest, refusal)
    this.#log = new OutageLog('rate-limit decrement', logger)
    this.prefix = prefixOf('rate-limit', namespace)
  }

  /** @param {{ windowMs: number, limit?: unknown }} options */
  init({ windowMs, limit }) {
    this.#windowMs = windowMs
    // A function can give each request another limit.
    this.#limit = typeof limit === 'number' ? limit : Infinity
  }

  /** @param {string} key */
  async get(key) {
    const entry = await (await this.#connection.bucket()).get(this.#key(key))
    return entry === null ? undefined : info(Number(entry.text()), entry.expiresAtMs)
  }

  /** @param {string} key */
  increment(key) {
    return this[INCREMENT](key, this.#windowMs, this.#limit)
  }

  /**
   * @param {string} key
   * @param {number} windowMs
   * @param {number} limit
   */
  async [INCREMENT](key, windowMs, limit) {
    const { bucket, mode } = await this.#connection.open()
    const known = this.#floods.count(this.#name(key), limit)
    if (known) return info(known.value, known.expiresAtMs)
    const { value, expiresAtMs } =
      mode === 'strong'
        ? await bucket.incrementDetailed(this.#key(key), 1, { ttlMs: windowMs })
        : await this.#addApproximately(bucket, key, 1, windowMs)
    this.#floods.record(this.#name(key), limit, { value: Number(value), expiresAtMs })
    // A decrement that arrives after a reset can take the count below zero.
    return info(Math.max(1, Number(value)), expiresAtMs)
  }

  /** @param {string} key */
  async decrement(key) {
    if (this.#floods.refund(this.#name(key))) return
    try {
      const { bucket, mode } = await this.#connection.open()
      if (mode === 'strong') await bucket.increment(this.#key(key), -1, { mustExist: true })
      else await this.#addApproximately(bucket, key, -1)
    } catch (error) {
      // A conflict means that the window is over.
      if (/** @type {AnnuletError} */ (error).code === 'Conflict') return
      // Older versions of express-rate-limit leave a rejection unhandled, and the process exits.
      this.#log.ignore(error)
    }
  }

  /** @param {string} key */
  async resetKey(key) {
    this.#floods.forget(this.#name(key))
    await (await this.#connection.bucket()).delete(this.#key(key))
  }

  async resetAll() {
    this.#floods.forget()
    await (await this.#connection.bucket()).deletePrefix(this.prefix)
  }

  shutdown() {
    return this.#connection.close()
  }

  /** @param {string} key */
  #key(key) {
    return storedKey(this.prefix, key)
  }

  /**
   * A key of bounded length, as text.
   *
   * @param {string} key
   */
  #name(key) {
    return String(this.#key(key))
  }

  /**
   * A read and a write, between which other requests' counts can be lost.
   *
   * @param {Bucket} bucket
   * @param {string} key
   * @param {number} by
   */
  async #addApproximately(bucket, key, by, windowMs = this.#windowMs) {
    const entry = await bucket.get(this.#key(key))
    const value = Number(entry?.text() ?? 0) + by
    const expiresAtMs = entry?.expiresAtMs ?? Date.now() + windowMs
    if (value >= 0) await bucket.put(this.#key(key), String(value), { expiresAtMs })
    return { value, expiresAtMs }
  }
}

/**
 * @param {number} totalHits
 * @param {number | null} expiresAtMs
 */
function info(totalHits, expiresAtMs) {
  return { totalHits, resetTime: expiresAtMs === null ? undefined : new Date(expiresAtMs) }
}

/** @param {Mode} mode */
function refuseInexact(mode) {
  if (mode === 'strong') return undefined
  return (
    'in which concurrent requests cannot be counted exactly: create a bucket with ' +
    '`annulet bucket create NAME --mode strong` and pass it as `bucket`, or pass ' +
    '`approximate: true` with an lww bucket'
  )
}

module.exports = { RateLimitStore }
