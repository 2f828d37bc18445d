// @ts-check
'use strict'
// A store for express-session. express-session.d.ts documents it.

const { replace, sessionSettings } = require('./sessions.cjs')
const { storedKey } = require('./store.cjs')

/** @import { Callback, Cookie, Seen, Settings } from './sessions.cjs' */
/** @typedef {{ cookie?: Cookie, save?: unknown, encryptedSessionId?: unknown }} Data */
/** @typedef {Seen & { id: string, expiresAtMs: number | null }} Stored */
/** @typedef {{ createSession(request: object, data: Data): Data }} Store */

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
  const settings = sessionSettings('session', options, 0)
  const store = new session.Store()
  return Object.assign(store, sessionMethods(store, settings), namespaceMethods(settings))
}

/**
 * @param {Store} store
 * @param {Settings} settings
 */
function sessionMethods(store, settings) {
  const { calls, prefix, lifetime } = settings
  const { createSession } = store
  /**
   * The session objects that were loaded or saved. express-session calls `set` for both new and
   * existing sessions, and only a new one may create its key.
   *
   * @type {WeakMap<Data, Stored | undefined>}
   */
  const storedAs = new WeakMap()
  /** @param {string} id */
  const key = (id) => storedKey(prefix, id)

  return {
    /** @type {(id: string, callback?: Callback) => unknown} */
    get: (id, callback) =>
      calls.afterWrites(id, callback, async (bucket) => {
        const entry = await bucket.get(key(id))
        if (entry === null) return null
        const data = /** @type {Data} */ (entry.json())
        // `touch` renews only the key. Saving the stored date again could expire the session.
        if (data.cookie?.expires && entry.expiresAtMs !== null) {
          const endMs = entry.expiresAtMs - lifetime.intervalMs(data.cookie)
          data.cookie.expires = new Date(endMs).toISOString()
        }
        const { version, expiresAtMs } = entry
        storedAs.set(data, { id, version, expiresAtMs, text: entry.text() })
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
      calls.write(id, callback, () => {
        // Before 11.2, Fastify's plugin accepts this store, but hides which sessions it has loaded.
        if (data?.encryptedSessionId !== undefined) {
          throw new Error('a slow request could undo a logout: use annulet/fastify-session')
        }
        const [text, until] = [JSON.stringify(data), lifetime.expiry(data.cookie)]
        const expiresAtMs = lifetime.expiresAtMs(data.cookie)
        return async (bucket, mode) => {
          const stored = storedAs.get(data)
          if (stored?.id === id) {
            const seen = await replace(key(id), text, stored, until, bucket, mode)
            if (seen !== null) storedAs.set(data, { ...seen, id, expiresAtMs })
            return
          }
          const { version } = await bucket.put(key(id), text, until)
          // A request can save its new session again, after a logout.
          if (typeof data.save !== 'function') return
          storedAs.set(data, { id, version, text, expiresAtMs })
        }
      }),

    touch: toucher(settings, storedAs),

    /** @type {(id: string, callback?: Callback) => unknown} */
    destroy: (id, callback) =>
      calls.write(id, callback, () => async (bucket) => void (await bucket.delete(key(id)))),
  }
}

/**
 * @param {Settings} settings
 * @param {WeakMap<Data, Stored | undefined>} storedAs
 * @returns {(id: string, data: Data, callback?: Callback) => unknown}
 */
function toucher({ calls, prefix, lifetime }, storedAs) {
  return (id, data, callback) =>
    calls.afterWrites(id, callback, async (bucket) => {
      const key = storedKey(prefix, id)
      const stored = storedAs.get(data)
      if (lifetime.isLazy && stored?.id === id) {
        if (!lifetime.isDue(data.cookie, stored.expiresAtMs)) return
        // Parallel requests all find it due, and the first has renewed it.
        const entry = await bucket.get(key)
        if (entry === null || !lifetime.isDue(data.cookie, entry.expiresAtMs)) return
      }
      await bucket.touch(key, lifetime.expiry(data.cookie))
    })
}

/** @param {Settings} settings */
function namespaceMethods({ calls, prefix }) {
  return {
    /** @type {(callback?: Callback) => unknown} */
    clear: (callback) =>
      calls.run(callback, async (bucket) => {
        await bucket.deletePrefix(prefix, { acrossGroups: true })
      }),

    /** @type {(callback?: Callback) => unknown} */
    all: (callback) =>
      calls.run(callback, async (bucket) => {
        const all = []
        for await (const entry of bucket.scanEntries({ prefix })) {
          all.push([entry.key.toString().slice(prefix.length), entry.json()])
        }
        return Object.fromEntries(all)
      }),

    /** @type {(callback?: Callback) => unknown} */
    length: (callback) =>
      calls.run(callback, async (bucket) => {
        const scan = bucket.scan({ prefix })
        let count = 0
        while (!(await scan.next()).done) count += 1
        return count
      }),

    close: () => calls.close(),
  }
}

module.exports = { sessionStore }
