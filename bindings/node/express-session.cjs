// @ts-check
'use strict'
// A store for express-session. express-session.d.ts documents it.

const { Connection, asObject, prefixOf } = require('./store.cjs')

/** @import { Bucket } from './index.js' */
/** @typedef {{ cookie?: { expires?: Date | string | null } }} Data */
/** @typedef {(error: unknown, result?: unknown) => void} Callback */

const DAY_MS = 86_400_000

/**
 * The caller passes the module, because a package that is installed as a link cannot resolve the
 * application's dependencies.
 *
 * @param {{ Store: new () => object }} session
 * @param {import('./express-session.js').SessionStoreOptions} [options]
 */
function sessionStore(session, options = {}) {
  if (typeof session?.Store !== 'function') {
    throw new TypeError('the first argument must be the express-session module')
  }
  const { namespace, ttlMs = DAY_MS, ...rest } = asObject(options)
  if (typeof ttlMs !== 'number') throw new TypeError('ttlMs must be a number')
  if (!(ttlMs >= 1)) throw new RangeError(`ttlMs must be at least 1, not ${ttlMs}`)
  const prefix = prefixOf('session', namespace)
  return Object.assign(new session.Store(), methods(new Connection(rest), prefix, ttlMs))
}

/**
 * @param {InstanceType<typeof Connection>} connection
 * @param {string} prefix
 * @param {number} ttlMs
 */
function methods(connection, prefix, ttlMs) {
  /** @param {Data} data */
  const expiry = ({ cookie }) =>
    cookie?.expires ? { expiresAtMs: new Date(cookie.expires) } : { ttlMs }

  /**
   * Runs `act` and passes its result to the callback. Without a callback, returns a promise.
   *
   * @param {Callback | undefined} callback
   * @param {(bucket: Bucket) => Promise<unknown>} act
   */
  function call(callback, act) {
    const result = connection.bucket().then(act)
    if (callback === undefined) return result
    // Outside the promise, so that an exception in the callback is an ordinary uncaught one.
    result.then(
      (value) => process.nextTick(callback, null, value),
      (error) => process.nextTick(callback, error),
    )
    return undefined
  }

  return {
    /** @type {(id: string, callback?: Callback) => unknown} */
    get: (id, callback) =>
      call(callback, async (bucket) => (await bucket.get(prefix + id))?.json() ?? null),

    /** @type {(id: string, data: Data, callback?: Callback) => unknown} */
    set: (id, data, callback) =>
      call(callback, async (bucket) => {
        await bucket.putJson(prefix + id, data, expiry(data))
      }),

    /** @type {(id: string, data: Data, callback?: Callback) => unknown} */
    touch: (id, data, callback) =>
      call(callback, async (bucket) => void (await bucket.touch(prefix + id, expiry(data)))),

    /** @type {(id: string, callback?: Callback) => unknown} */
    destroy: (id, callback) =>
      call(callback, async (bucket) => void (await bucket.delete(prefix + id))),

    /** @type {(callback?: Callback) => unknown} */
    clear: (callback) => call(callback, async (bucket) => void (await bucket.deletePrefix(prefix))),

    /** @type {(callback?: Callback) => unknown} */
    all: (callback) =>
      call(callback, async (bucket) => {
        const all = []
        for await (const entry of bucket.scanEntries({ prefix })) {
          all.push([entry.key.toString().slice(prefix.length), entry.json()])
        }
        return Object.fromEntries(all)
      }),

    /** @type {(callback?: Callback) => unknown} */
    length: (callback) =>
      call(callback, async (bucket) => {
        const scan = bucket.scan({ prefix })
        let count = 0
        while (!(await scan.next()).done) count += 1
        return count
      }),

    close: () => connection.close(),
  }
}

module.exports = { sessionStore }
