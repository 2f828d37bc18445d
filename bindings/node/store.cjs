// @ts-check
'use strict'
// What the adapters share: their connection, the layout of their keys, and their log.

const { createHash } = require('node:crypto')
const { called, connecting, flag, words } = require('./given.cjs')
const { AnnuletError, connect } = require('./index.cjs')

/** @import { Bucket, Client, Mode } from './index.js' */
/** @import { Logger, StoreOptions } from './store.js' */

const KEY_BYTES_MAX = 4096
/** How much of a hashed key stays readable, unless its prefix is longer. */
const READABLE_BYTES = 256
/** Precedes a hash. UTF-8 never contains it, so no string can name another string's hashed key. */
const HASH_MARKER = 0xff
/** The errors of a cluster that is down or busy, as opposed to misconfigured. */
const OUTAGE_CODES = ['Unavailable', 'Timeout', 'Overloaded']
const YEAR_1974_MS = Date.UTC(1974)
const YEAR_10000_MS = Date.UTC(10_000)
const LOG_INTERVAL_MS = 10_000
/** The method of `RateLimitStore` that takes the window with each call, as Fastify gives it. */
const INCREMENT = Symbol('increment')

/** A bucket that is opened at its first use, so an application can start before the servers. */
class Connection {
  #shared
  #name
  #settings
  #prefix
  #refusal
  /** @type {Promise<Client> | undefined} */
  #own
  /** @type {Promise<{ bucket: Bucket, mode: Mode }> | undefined} */
  #opened
  #isClosed = false

  /**
   * @param {StoreOptions} options
   * @param {() => string} prefix What all keys start with. A framework may set it before first use.
   * @param {(mode: Mode) => string | undefined} [refusal] Why a mode does not suit the adapter.
   */
  constructor({ client, bucket, ...settings }, prefix, refusal = refuseSiblings) {
    const [setting] = Object.keys(settings)
    const { circuitBreaker = true } = settings
    this.#settings = connecting({ ...settings, circuitBreaker })
    if (client !== undefined && typeof client?.defaultBucket !== 'function') {
      throw new TypeError('client must be the result of `await connect()`')
    }
    if (client !== undefined && setting !== undefined) {
      throw new TypeError(`\`${setting}\` has no effect with \`client\`: pass it to \`connect\``)
    }
    this.#shared = client
    this.#name = bucket === undefined ? undefined : words('bucket', bucket)
    this.#prefix = prefix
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
    const policy = (await client.buckets()).find((one) => one.name === name)
    if (policy === undefined) {
      throw new Error(`bucket \`${name}\` does not exist: create it with \`annulet bucket create\``)
    }
    const { mode, groupBy } = policy
    const why = this.#refusal(mode)
    if (why !== undefined) throw new Error(`bucket \`${name}\` has mode ${mode}, ${why}`)
    if (groupBy !== null && this.#prefix().includes(groupBy)) {
      throw new Error(
        `bucket \`${name}\` groups its keys by \`${groupBy}\`, so all keys of this store would ` +
          'form one group on the same nodes: use a bucket that was created without `--group-by`',
      )
    }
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

/** Logs the failures that a store does not pass on, at a bounded rate. */
class OutageLog {
  #subject
  #logger
  #count = 0
  #loggedAtMs = -Infinity

  /**
   * @param {string} subject The kind of call that fails.
   * @param {Logger} [logger]
   */
  constructor(subject, logger = console) {
    called('logger.warn', logger?.warn)
    this.#subject = subject
    this.#logger = logger
  }

  /**
   * Records an error of an outage, and throws any other.
   *
   * @param {unknown} error
   */
  ignore(error) {
    if (!(error instanceof AnnuletError && OUTAGE_CODES.includes(error.code))) throw error
    this.#count += 1
    if (performance.now() - this.#loggedAtMs < LOG_INTERVAL_MS) return
    this.#loggedAtMs = performance.now()
    // The error's message may contain a key.
    this.#logger.warn(
      `annulet: ignored a ${this.#subject} that failed with ${error.code} ` +
        `(${this.#count} so far): check \`annulet cluster status\``,
    )
  }
}

/** @param {Mode} mode */
function refuseSiblings(mode) {
  if (mode !== 'siblings') return undefined
  return 'in which a write does not replace the old value: use an lww or strong bucket'
}

/**
 * Refuses an lww bucket too, unless the option `approximate` allows it.
 *
 * @param {unknown} approximate
 * @param {string} risk
 * @returns {(mode: Mode) => string | undefined}
 */
function refuseInexact(approximate, risk) {
  if (flag('approximate', approximate)) return refuseSiblings
  const why =
    `in which ${risk}: create a bucket with \`annulet bucket create NAME --mode strong\` and ` +
    'pass it as `bucket`, or pass `approximate: true` with an lww bucket'
  return (mode) => (mode === 'strong' ? undefined : why)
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
 * The stored form of a key: a string, or bytes that end in a hash if the key is too long or has no
 * UTF-8 encoding. Keys often come from visitors, so neither may be an error.
 *
 * @param {string} prefix
 * @param {string} key
 */
function storedKey(prefix, key) {
  const whole = prefix + keyText(key)
  if (Buffer.byteLength(whole) <= KEY_BYTES_MAX && !/\p{Surrogate}/u.test(whole)) return whole
  const readable = Buffer.from(whole).subarray(0, Math.max(READABLE_BYTES, prefix.length))
  // UTF-16 keeps unpaired surrogates distinct.
  const hash = createHash('sha256').update(whole, 'utf16le').digest('hex')
  return Buffer.concat([readable, Buffer.of(HASH_MARKER), Buffer.from(hash)])
}

/**
 * The text of a key that an application's callback has given. Objects without a text of their own
 * would all share one key.
 *
 * @param {unknown} key
 * @returns {string}
 */
function keyText(key) {
  if (Array.isArray(key)) key.forEach(keyText)
  const isObject = typeof key === 'object' && key !== null
  const hasText = !isObject || (key.toString && key.toString !== Object.prototype.toString)
  if (hasText && typeof key !== 'function') return String(key)
  throw new TypeError('a key must be a string or a number: return one from the key generator')
}

/**
 * An expiry time that the client accepts, for one that comes from a cookie or a stored value.
 *
 * @param {number} atMs
 */
function clampedTime(atMs) {
  return atMs < YEAR_1974_MS ? 0 : Math.min(atMs, YEAR_10000_MS)
}

/** @param {string | Buffer} stored A result of `storedKey`, or a key from a scan. */
function isHashed(stored) {
  return typeof stored !== 'string' && stored.includes(HASH_MARKER)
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

// `const` keeps the symbol's own type.
module.exports = /** @type {const} */ ({
  Connection,
  INCREMENT,
  OutageLog,
  asObject,
  clampedTime,
  isHashed,
  keyText,
  prefixOf,
  refuseInexact,
  storedKey,
})
