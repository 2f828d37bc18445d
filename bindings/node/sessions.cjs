// @ts-check
'use strict'
// What the session stores share: their options, lazy renewal, and saves that undo no logout.

const { AnnuletError } = require('./index.cjs')
const { Connection, asObject, prefixOf } = require('./store.cjs')

/** @import { Bucket, ExpiryOptions, Mode } from './index.js' */
/** @typedef {(error: unknown, result?: any) => void} Callback */
/** @typedef {{ expires?: Date | string | null, originalMaxAge?: number | null }} Cookie */
/** @typedef {ReturnType<typeof sessionSettings>} Settings */

const DAY_MS = 86_400_000
/** The interval between renewals is at most this fraction of a session's lifetime. */
const INTERVAL_SHARE_MAX = 0.1
/** The first of these that a user has identifies it. Its others can change without a login. */
const ID_FIELDS = ['id', '_id', 'sub', 'username', 'email']

/**
 * Checks a store's options.
 *
 * @param {string} adapter The start of its keys.
 * @param {import('./express-session.js').SessionStoreOptions} options
 * @param {number} renewEveryMsDefault
 */
function sessionSettings(adapter, options, renewEveryMsDefault) {
  const { namespace, ttlMs = DAY_MS, userOf = usualUser, ...others } = asObject(options)
  const { renewEveryMs = renewEveryMsDefault, ...rest } = others
  if (typeof userOf !== 'function') throw new TypeError('userOf must be a function')
  const lifetime = new Lifetime(ttlMs, renewEveryMs)
  const prefix = prefixOf(adapter, namespace)
  return { prefix, lifetime, userOf, connection: new Connection(rest) }
}

/** @type {(name: string, value: unknown, least: number) => number} */
function atLeast(name, value, least) {
  if (typeof value !== 'number') throw new TypeError(`${name} must be a number`)
  if (!(value >= least)) throw new RangeError(`${name} must be at least ${least}, not ${value}`)
  return value
}

/** A key outlives its session by one interval, so the requests in that interval need no write. */
class Lifetime {
  #ttlMs
  #renewEveryMs

  /**
   * @param {number} ttlMs
   * @param {number} renewEveryMs
   */
  constructor(ttlMs, renewEveryMs) {
    this.#ttlMs = atLeast('ttlMs', ttlMs, 1)
    this.#renewEveryMs = atLeast('renewEveryMs', renewEveryMs, 0)
  }

  get isLazy() {
    return this.#renewEveryMs > 0
  }

  /**
   * It is 0 for a fixed date.
   *
   * @param {Cookie} [cookie]
   */
  intervalMs(cookie) {
    const lifetimeMs = cookie?.expires ? Math.max(0, cookie.originalMaxAge ?? 0) : this.#ttlMs
    return Math.floor(Math.min(this.#renewEveryMs, lifetimeMs * INTERVAL_SHARE_MAX))
  }

  /**
   * The expiry for a write or a renewal.
   *
   * @param {Cookie} [cookie]
   * @returns {{ expiresAtMs: Date } | { ttlMs: number }}
   */
  expiry(cookie) {
    if (!cookie?.expires) return { ttlMs: this.#ttlMs + this.intervalMs(cookie) }
    return { expiresAtMs: new Date(this.expiresAtMs(cookie)) }
  }

  /**
   * The same as a time.
   *
   * @param {Cookie} [cookie]
   */
  expiresAtMs(cookie) {
    return this.#endMs(cookie) + this.intervalMs(cookie)
  }

  /**
   * Whether a key with this expiry would end its session early, or much too late.
   *
   * @param {Cookie | undefined} cookie
   * @param {number | null} expiresAtMs
   */
  isDue(cookie, expiresAtMs) {
    const spareMs = (expiresAtMs ?? Infinity) - this.#endMs(cookie)
    return spareMs < 0 || spareMs > 2 * this.intervalMs(cookie)
  }

  /** @param {Cookie} [cookie] */
  #endMs(cookie) {
    return cookie?.expires ? new Date(cookie.expires).getTime() : Date.now() + this.#ttlMs
  }
}

/**
 * Who is logged in, by the fields of Passport and the usual others.
 *
 * @param {any} data
 */
function usualUser(data) {
  const users = [data?.passport?.user, data?.user, data?.userId, data?.user_id, data?.username]
  return users.map((user) => {
    // Every string has a method `sub`.
    if (typeof user !== 'object' || user === null) return user
    const field = ID_FIELDS.find((name) => (user[name] ?? '') !== '')
    return field === undefined ? user : { [field]: user[field] }
  })
}

/** Ends an update without a write. */
class Superseded extends Error {}

/**
 * Overwrites a session unless it is gone, or its user has changed. Only a strong bucket checks and
 * writes atomically.
 *
 * @param {string | Buffer} key
 * @param {ReturnType<typeof import('./given.cjs').json>} value
 * @param {string | undefined} version While this is the session's version, no read is needed.
 * @param {(old: Buffer | null) => boolean} isOurs
 * @param {ExpiryOptions} expiry
 * @param {Bucket} bucket
 * @param {Mode} mode
 */
async function replace(key, value, version, isOurs, expiry, bucket, mode) {
  if (mode !== 'strong') {
    const old = await bucket.get(key)
    return isOurs(old?.value ?? null) ? bucket.put(key, value, expiry) : null
  }
  try {
    if (version !== undefined) return await bucket.putIfVersion(key, value, version, expiry)
  } catch (error) {
    if (!(error instanceof AnnuletError && error.code === 'Conflict')) throw error
  }
  /** @param {Buffer | null} old */
  const change = (old) => {
    if (!isOurs(old)) throw new Superseded()
    return value
  }
  return bucket.update(key, change, expiry).catch((error) => {
    if (error instanceof Superseded) return null
    throw error
  })
}

/** @typedef {(bucket: Bucket, mode: Mode) => Promise<unknown>} Action */

/** @param {InstanceType<typeof Connection>} connection */
function caller(connection) {
  /** @type {(callback: Callback | undefined, act: Action) => unknown} */
  return (callback, act) =>
    report(callback, connection.open().then(({ bucket, mode }) => act(bucket, mode)))
}

/**
 * Like `caller`, but the actions on one session run in the order of the calls.
 *
 * @param {InstanceType<typeof Connection>} connection
 */
function orderedCaller(connection) {
  /** @type {Map<string, Promise<unknown>>} */
  const last = new Map()
  /** @type {(id: string, callback: Callback | undefined, prepare: () => Action) => unknown} */
  return (id, callback, prepare) => {
    const previous = last.get(id)
    const run = async () => {
      const act = prepare()
      await previous
      const { bucket, mode } = await connection.open()
      return act(bucket, mode)
    }
    const result = run()
    const ended = Promise.allSettled([previous, result]).then(() => {
      if (last.get(id) === ended) last.delete(id)
    })
    last.set(id, ended)
    return report(callback, result)
  }
}

/**
 * Passes a result to the callback. Without a callback, returns it.
 *
 * @param {Callback | undefined} callback
 * @param {Promise<unknown>} result
 */
function report(callback, result) {
  if (callback === undefined) return result
  // Outside the promise, so that an exception in the callback is an ordinary uncaught one.
  result.then(
    (value) => process.nextTick(callback, null, value),
    (error) => process.nextTick(callback, error),
  )
  return undefined
}

module.exports = { caller, orderedCaller, replace, report, sessionSettings }
