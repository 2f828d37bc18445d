// @ts-check
'use strict'
// What the session stores share: their options, lazy renewal, and saves that undo no logout.

const { isDeepStrictEqual } = require('node:util')
const { reconcile } = require('./changes.cjs')
const { AnnuletError } = require('./index.cjs')
const { log } = require('./log.cjs')
const { Connection, asObject, clampedTime, prefixOf, refuseInexact } = require('./store.cjs')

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
 * @param {string} scope The end of its keys' prefix.
 */
function sessionSettings(adapter, options, renewEveryMsDefault, scope = '') {
  const { namespace, approximate, ttlMs = DAY_MS, ...others } = asObject(options)
  const { renewEveryMs = renewEveryMsDefault, ...rest } = others
  const lifetime = new Lifetime(ttlMs, renewEveryMs)
  const start = prefixOf(adapter, namespace)
  const refusal = refuseInexact(approximate, 'a slow request can undo a logout')
  const prefix = start + scope
  return { prefix, lifetime, calls: new Calls(new Connection(rest, () => start, refusal), prefix) }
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
    return { expiresAtMs: new Date(clampedTime(this.expiresAtMs(cookie))) }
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
 * Saves a session that exists, without undoing a logout. Only a strong bucket checks and writes
 * atomically.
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
    return written === text ? { version, text } : { text }
  } catch (error) {
    if (!(error instanceof Ended)) throw error
    log([[true, "discarding a session's changes, because it has ended or has a new ID"]])
    return null
  }
}

/** @type {(loaded: string, stored: string, own: string) => string} */
function reconciled(loaded, stored, own) {
  const [before, theirs, ours] = [loaded, stored, own].map((text) => JSON.parse(text))
  // The cookie's date moves with every request, and the framework sends this request's.
  const { cookie } = ours
  const result = reconcile({ ...before, cookie }, { ...theirs, cookie }, { ...ours, cookie })
  return isDeepStrictEqual(result, ours) ? own : JSON.stringify(result)
}

/** @typedef {(bucket: Bucket, mode: Mode) => Promise<unknown>} Action */

/**
 * The stores of this process that are in use, by bucket and prefix.
 *
 * @type {Map<string, { count: number, hasWarned: boolean }>}
 */
const scopes = new Map()

/** Runs the actions of one store, and passes their results to callbacks. */
class Calls {
  #connection
  #prefix
  /** @type {{ count: number } | undefined} */
  #scope
  /**
   * The end of each session's last write, while one is unfinished.
   *
   * @type {Map<string, Promise<unknown>>}
   */
  #lastWrite = new Map()

  /**
   * @param {InstanceType<typeof Connection>} connection
   * @param {string} prefix
   */
  constructor(connection, prefix) {
    this.#connection = connection
    this.#prefix = prefix
  }

  /** @type {(callback: Callback | undefined, act: Action) => unknown} */
  run(callback, act) {
    return report(callback, this.#act(act))
  }

  /**
   * A framework can send a redirect before its save has finished, and the next page must see it.
   *
   * @type {(id: string, callback: Callback | undefined, act: Action) => unknown}
   */
  afterWrites(id, callback, act) {
    return report(callback, this.#act(act, this.#lastWrite.get(id)))
  }

  /**
   * The writes of one session run in the order of the calls. `prepare` runs at once.
   *
   * @type {(id: string, callback: Callback | undefined, prepare: () => Action) => unknown}
   */
  write(id, callback, prepare) {
    const previous = this.#lastWrite.get(id)
    const result = Promise.try(() => this.#act(prepare(), previous))
    const ended = Promise.allSettled([previous, result]).then(() => {
      if (this.#lastWrite.get(id) === ended) this.#lastWrite.delete(id)
    })
    this.#lastWrite.set(id, ended)
    return report(callback, result)
  }

  close() {
    if (this.#scope) this.#scope.count -= 1
    this.#scope = { count: 0 }
    return this.#connection.close()
  }

  /** @type {(act: Action, previous?: Promise<unknown>) => Promise<unknown>} */
  async #act(act, previous) {
    await previous
    const { bucket, mode } = await this.#connection.open()
    this.#scope ??= enterScope(bucket.name, this.#prefix)
    return act(bucket, mode)
  }
}

/** @type {(bucket: string, prefix: string) => { count: number }} */
function enterScope(bucket, prefix) {
  const name = `${bucket}/${prefix}`
  const scope = scopes.get(name) ?? { count: 0, hasWarned: false }
  scopes.set(name, scope)
  scope.count += 1
  // A refusal would break application factories.
  if (scope.count > 1 && !scope.hasWarned) {
    scope.hasWarned = true
    const warning =
      `two session stores share their sessions in bucket \`${bucket}\`, so the cookie of one ` +
      'can log in to the other: if they serve different logins, give each its own `namespace`'
    log([[true, warning]])
  }
  return scope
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

module.exports = { replace, report, sessionSettings }
