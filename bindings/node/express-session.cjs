// @ts-check
'use strict'
// A store for express-session. express-session.d.ts documents it.

const { json } = require('./given.cjs')
const { AnnuletError } = require('./index.cjs')
const { Connection, asObject, prefixOf, storedKey } = require('./store.cjs')

/** @import { Bucket, ExpiryOptions, Mode } from './index.js' */
/** @typedef {{ cookie?: { expires?: Date | string | null }, save?: unknown }} Data */
/** @typedef {{ createSession(request: object, data: Data): Data }} Store */
/** @typedef {(error: unknown, result?: unknown) => void} Callback */

const DAY_MS = 86_400_000

/**
 * The caller passes the module, because a package that is installed as a link cannot resolve the
 * application's dependencies.
 *
 * @param {{ Store: new () => Store }} session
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
  const [store, connection] = [new session.Store(), new Connection(rest)]
  const methods = sessionMethods(store, connection, prefix, ttlMs)
  return Object.assign(store, methods, namespaceMethods(connection, prefix))
}

/**
 * @param {Store} store
 * @param {InstanceType<typeof Connection>} connection
 * @param {string} prefix
 * @param {number} ttlMs
 */
function sessionMethods(store, connection, prefix, ttlMs) {
  const call = caller(connection)
  const { createSession } = store
  /**
   * The ids and versions of the session objects that were loaded or saved. express-session calls
   * `set` for both new and existing sessions, and only a new one may create its key.
   *
   * @type {WeakMap<Data, { id: string, version: string | undefined } | undefined>}
   */
  const storedAs = new WeakMap()
  /** @param {string} id */
  const key = (id) => storedKey(prefix, id)
  /** @param {Data} data */
  const expiry = ({ cookie }) =>
    cookie?.expires ? { expiresAtMs: new Date(cookie.expires) } : { ttlMs }

  return {
    /** @type {(id: string, callback?: Callback) => unknown} */
    get: (id, callback) =>
      call(callback, async (bucket) => {
        const entry = await bucket.get(key(id))
        if (entry === null) return null
        const data = /** @type {Data} */ (entry.json())
        // `touch` renews only the key. Saving the stored date again could expire the session.
        if (data.cookie?.expires && entry.expiresAtMs !== null) {
          data.cookie.expires = new Date(entry.expiresAtMs).toISOString()
        }
        storedAs.set(data, { id, version: entry.version })
        return data
      }),

    /** @type {Store['createSession']} */
    createSession: (request, data) => {
      const session = createSession.call(store, request, data)
      storedAs.set(session, storedAs.get(data))
      return session
    },

    /** @type {(id: string, data: Data, callback?: Callback) => unknown} */
    set: (id, data, callback) =>
      call(callback, async (bucket, mode) => {
        const stored = storedAs.get(data)
        const written = await (stored?.id === id
          ? replace(key(id), data, stored.version, expiry(data), bucket, mode)
          : bucket.putJson(key(id), data, expiry(data)))
        // A request can save its new session again, after a logout.
        if (typeof data.save === 'function') storedAs.set(data, { id, version: written?.version })
      }),

    /** @type {(id: string, data: Data, callback?: Callback) => unknown} */
    touch: (id, data, callback) =>
      call(callback, async (bucket) => void (await bucket.touch(key(id), expiry(data)))),

    /** @type {(id: string, callback?: Callback) => unknown} */
    destroy: (id, callback) =>
      call(callback, async (bucket) => void (await bucket.delete(key(id)))),
  }
}

/**
 * @param {InstanceType<typeof Connection>} connection
 * @param {string} prefix
 */
function namespaceMethods(connection, prefix) {
  const call = caller(connection)
  return {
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

/**
 * Overwrites a session unless it is gone. Only a strong bucket checks and writes atomically.
 *
 * @param {string | Buffer} key
 * @param {Data} data
 * @param {string | undefined} version While this is the session's version, no read is needed.
 * @param {ExpiryOptions} expiry
 * @param {Bucket} bucket
 * @param {Mode} mode
 */
async function replace(key, data, version, expiry, bucket, mode) {
  const value = json(data)
  if (mode !== 'strong') return (await bucket.exists(key)) ? bucket.put(key, value, expiry) : null
  try {
    if (version !== undefined) return await bucket.putIfVersion(key, value, version, expiry)
  } catch (error) {
    if (!(error instanceof AnnuletError && error.code === 'Conflict')) throw error
  }
  return bucket.update(key, (old) => (old === null ? null : value), expiry)
}

/** @param {InstanceType<typeof Connection>} connection */
function caller(connection) {
  /**
   * Runs `act` and passes its result to the callback. Without a callback, returns a promise.
   *
   * @param {Callback | undefined} callback
   * @param {(bucket: Bucket, mode: Mode) => Promise<unknown>} act
   */
  return (callback, act) => {
    const result = connection.open().then(({ bucket, mode }) => act(bucket, mode))
    if (callback === undefined) return result
    // Outside the promise, so that an exception in the callback is an ordinary uncaught one.
    result.then(
      (value) => process.nextTick(callback, null, value),
      (error) => process.nextTick(callback, error),
    )
    return undefined
  }
}

module.exports = { sessionStore }
