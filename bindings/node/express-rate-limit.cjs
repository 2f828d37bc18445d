// @ts-check
'use strict'
// A store for express-rate-limit. express-rate-limit.d.ts documents it.

const { Connection, OutageLog, asObject, refuseInexact } = require('./store.cjs')
const { INCREMENT, clampedTime, prefixOf, storedKey } = require('./store.cjs')

/** @import { AnnuletError, Bucket } from './index.js' */

/** The window until `init` is called: express-rate-limit's default. */
const WINDOW_MS_DEFAULT = 60_000

class RateLimitStore {
  #connection
  #log
  #windowMs = WINDOW_MS_DEFAULT
  #namespace
  #isShared = false

  /** @param {import('./express-rate-limit.js').RateLimitStoreOptions} [options] */
  constructor(options = {}) {
    const { namespace, approximate, logger, ...rest } = asObject(options)
    const refusal = refuseInexact(approximate, 'concurrent requests cannot be counted exactly')
    // Fastify does not call `init`, but starts its keys with the route's path.
    this.#connection = new Connection(rest, () => `${this.prefix}/`, refusal)
    this.#log = new OutageLog('rate-limit decrement', logger)
    this.prefix = this.#namespace = prefixOf('rate-limit', namespace)
  }

  /** @param {{ windowMs: number, limit?: unknown }} options */
  init({ windowMs, limit }) {
    // A function can give each request another limit.
    const prefix = `${this.#namespace}${typeof limit === 'number' ? limit : ''}/${windowMs}/`
    // express-rate-limit would only log an exception from here.
    this.#isShared ||= this.prefix !== this.#namespace && this.prefix !== prefix
    this.prefix = prefix
    this.#windowMs = windowMs
  }

  /** @param {string} key */
  async get(key) {
    const entry = await (await this.#connection.bucket()).get(this.#key(key))
    return entry === null ? undefined : info(Number(entry.text()), entry.expiresAtMs)
  }

  /** @param {string} key */
  increment(key) {
    return this[INCREMENT](key, this.#windowMs)
  }

  /**
   * @param {string} key
   * @param {number} windowMs
   */
  async [INCREMENT](key, windowMs) {
    if (this.#isShared) {
      throw new Error('two limiters would share their counts: give each its own RateLimitStore')
    }
    const { bucket, mode } = await this.#connection.open()
    const { value, expiresAtMs } =
      mode === 'strong'
        ? await bucket.incrementDetailed(this.#key(key), 1, { ttlMs: windowMs })
        : await this.#addApproximately(bucket, key, 1, windowMs)
    // A decrement that arrives after a reset can take the count below zero.
    return info(Math.max(1, Number(value)), expiresAtMs)
  }

  /** @param {string} key */
  async decrement(key) {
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
    await (await this.#connection.bucket()).delete(this.#key(key))
  }

  async resetAll() {
    await (await this.#connection.bucket()).deletePrefix(this.prefix, { acrossGroups: true })
  }

  shutdown() {
    return this.#connection.close()
  }

  /** @param {string} key */
  #key(key) {
    return storedKey(this.prefix, key)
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
    const expiresAtMs = clampedTime(entry?.expiresAtMs ?? Date.now() + windowMs)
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

module.exports = { RateLimitStore }
