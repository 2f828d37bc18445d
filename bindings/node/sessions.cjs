// @ts-check
'use strict'
// What the session stores share: their options, lazy renewal, and saves that undo no logout.

const { isDeepStrictEqual } = require('node:util')
const { reconcile } = require('./changes.cjs')
const { AnnuletError } = require('./index.cjs')
const { Connection, asObject, prefixOf, refuseInexact } = require('./store.cjs')

/** @import { Bucket, ExpiryOptions, Mode } from './index.js' */
/** @typedef {(error: unknown, result?: any) => void} Callback */
/** @typedef {{ expires?: Date | string | null, originalMaxAge?: number | null }} Cookie */
/** @typedef {ReturnType<typeof sessionSettings>} Settings */
/** @typedef {{ version?: string | undefined, text?: string | undefined }} Seen */

const DAY_MS = 86_400_000
/** The interval between renewals is at most this fraction of a session's lifetime. */
const INTERVAL_SHARE_MAX = 0.1

/**
 * Checks a store's options.
 *
 * @param {string} adapter The start of its keys.
 * @param {import('./express-session.js').SessionStoreOptions} options
 * @param {number} renewEveryMsDefault
 */
function sessionSettings(adapter, options, renewEveryMsDefault) {
  const { namespace, approximate, ttlMs = DAY_MS, ...others } = asObject(options)
  const { renewEveryMs = renewEveryMsDefault, ...rest } = others
  delete rest.userOf
  const lifetime = new Lifetime(ttlMs, renewEveryMs)
  const prefix = prefixOf(adapter, namespace)
  const refusal = refuseInexact(approximate, 'a slow request can undo a logout')
  return { prefix, lifetime, connection: new Connection(rest, () => prefix, refusal) }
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

/** Ends an update without a write. */
class Ended extends Error {}

/**
 * Saves a session that exists, without undoing another request's changes. Only a strong bucket
 * checks and writes atomically.
 *
 * @param {string | Buffer} key
 * @param {string} text The session as JSON.
 * @param {Seen} seen As the request has last read or written it. A current version saves a read.
 * @param {ExpiryOptions} expiry
 * @param {Bucket} bucket
 * @param {Mode} mode
 * @param {(stored: any) => boolean} isOurs Whether the key still holds the same session.
 * @returns {Promise<Seen | null>} `null` if the session has ended.
 */
async function replace(key, text, seen, expiry, bucket, mode, isOurs = () => true) {
  let written = text
  /** @param {Buffer | null} old */
  const change = (old) => {
    if (old === null || !isOurs(JSON.parse(String(old)))) throw new Ended()
    written = reconciled(seen.text ?? String(old), String(old), text)
    return written
  }
  const write = async () => {
    if (mode !== 'strong') {
      return bucket.put(key, change((await bucket.get(key))?.value ?? null), expiry)
    }
    try {
      if (seen.version) return await bucket.putIfVersion(key, text, seen.version, expiry)
    } catch (error) {
      if (!(error instanceof AnnuletError && error.code === 'Conflict')) throw error
    }
    return bucket.update(key, change, expiry)
  }
  try {
    const version = (await write())?.version
    return written === text ? { version, text } : { text: seen.text }
  } catch (error) {
    if (error instanceof Ended) return null
    throw error
  }
}

/** @type {(loaded: string, stored: string, own: string) => string} */
function reconciled(loaded, stored, own) {
  const [before, theirs, ours] = [loaded, stored, own].map((text) => JSON.parse(text))
  // The cookie's date moves with every request, and the framework sends this request's.
  const { cookie } = ours
  const result = reconcile({ ...before, cookie }, { ...theirs, cookie }, ours)
  return isDeepStrictEqual(result, ours) ? own : JSON.stringify(result)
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
