// @ts-check
'use strict'
// A store for express-session. express-session.d.ts documents it.

const { json } = require('./given.cjs')
const { AnnuletError } = require('./index.cjs')
const { Connection, asObject, prefixOf, storedKey } = require('./store.cjs')

/** @import { Bucket, ExpiryOptions, Mode } from './index.js' */
/** @typedef {{ cookie?: { expires?: Date | string | null }, save?: unknown }} Data */
/** @typedef {{ id: string, version: string | undefined, user: string | undefined }} Stored */
/** @typedef {{ createSession(request: object, data: Data): Data }} Store */
/** @typedef {(error: unknown, result?: unknown) => void} Callback */

const DAY_MS = 86_400_000
/** The first of these that a user has identifies it. Its others can change without a login. */
const ID_FIELDS = ['id', '_id', 'sub', 'username', 'email']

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
  const { namespace, ttlMs = DAY_MS, userOf = usualUser, ...rest } = asObject(options)
  if (typeof userOf !== 'function') throw new TypeError('userOf must be a function')
  if (typeof ttlMs !== 'number') throw new TypeError('ttlMs must be a number')
  if (!(ttlMs >= 1)) throw new RangeError(`ttlMs must be at least 1, not ${ttlMs}`)
  const prefix = prefixOf('session', namespace)
  const [store, connection] = [new session.Store(), new Connection(rest)]
  const methods = sessionMethods(store, connection, prefix, ttlMs, userOf)
  return Object.assign(store, methods, namespaceMethods(connection, prefix))
}

/**
 * @param {Store} store
 * @param {InstanceType<typeof Connection>} connection
 * @param {string} prefix
 * @param {number} ttlMs
 * @param {(data: any) => unknown} userOf
 */
function sessionMethods(store, connection, prefix, ttlMs, userOf) {
  const [call, inTurn] = [caller(connection), orderedCaller(connection)]
  const { createSession } = store
  /**
   * The session objects that were loaded or saved. express-session calls `set` for both new and
   * existing sessions, and only a new one may create its key.
   *
   * @type {WeakMap<Data, Stored | undefined>}
   */
  const storedAs = new WeakMap()
  /** @param {unknown} value A session as JSON text. */
  const userIn = (value) => JSON.stringify(userOf(JSON.parse(String(value))))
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
        storedAs.set(data, { id, version: entry.version, user: JSON.stringify(userOf(data)) })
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
      inTurn(id, callback, () => {
        const [value, until] = [json(data), expiry(data)]
        return async (bucket, mode) => {
          const stored = storedAs.get(data)
          /** @param {Buffer | null} old */
          const isOurs = (old) => old !== null && userIn(old) === stored?.user
          const written = await (stored?.id === id
            ? replace(key(id), value, stored.version, isOurs, until, bucket, mode)
            : bucket.put(key(id), value, until))
          // A request can save its new session again, after a logout.
          if (written !== null && (stored?.id === id || typeof data.save === 'function')) {
            storedAs.set(data, { id, version: written.version, user: userIn(value) })
          }
        }
      }),

    /** @type {(id: string, data: Data, callback?: Callback) => unknown} */
    touch: (id, data, callback) =>
      inTurn(id, callback, () => async (bucket) => void (await bucket.touch(key(id), expiry(data)))),

    /** @type {(id: string, callback?: Callback) => unknown} */
    destroy: (id, callback) =>
      inTurn(id, callback, () => async (bucket) => void (await bucket.delete(key(id)))),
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
 * @param {ReturnType<typeof json>} value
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

module.exports = { sessionStore }
