// @ts-check
'use strict'
// Sessions for @fastify/session. fastify-session.d.ts documents them.

const { replace, sessionSettings } = require('./sessions.cjs')
const { asObject, storedKey } = require('./store.cjs')

/** @import { Bucket, Mode } from './index.js' */
/** @import { Callback, Cookie, Seen as Stored, Settings } from './sessions.cjs' */
/** @import { SessionStoreOptions } from './express-session.js' */
/** @typedef {Record<string, any>} Session */
/** @typedef {Stored & { contents: string, expiresAtMs: number | null }} Seen */

const RENEW_EVERY_MS = 60_000
const COOKIE_NAME = 'sessionId'
const SHARED = /^(public$|private$|s-maxage|$)/i
/** The headers that CDNs and proxies prefer to `Cache-Control`, such as `CDN-Cache-Control`. */
const PREFERRED = /^(.+-cache-control|surrogate-control|edge-control|x-accel-expires)$/i
/**
 * The plugin copies the enumerable fields of what the store has loaded, and nothing else links a
 * save to that load. This field holds an empty object, which JSON omits.
 */
const LINK = '__annulet'
const LINK_PROTOTYPE = { toJSON: () => undefined }

/**
 * What a request has last read or written, by its session or its link.
 *
 * @type {WeakMap<object, Seen>}
 */
const seenBy = new WeakMap()
/**
 * The date that a cookie had before it was extended.
 *
 * @type {WeakMap<object, Date>}
 */
const unextended = new WeakMap()
/**
 * The requests that have used their session.
 *
 * @type {WeakSet<object>}
 */
const usingSession = new WeakSet()

/**
 * After a save, @fastify/session always sets or clears the cookie, and either could replace the
 * cookie of a newer login. So this plugin decides whether to save, and does it first.
 *
 * @param {Function} fastifySession
 * @param {SessionStoreOptions} [options]
 */
function sessionPlugin(fastifySession, options = {}) {
  if (typeof fastifySession !== 'function') {
    throw new TypeError('the first argument must be the @fastify/session module')
  }
  asObject(options)
  /** @type {(app: any, given: Record<string, any>) => Promise<void>} */
  const annuletSession = async (app, { rolling = true, ...given }) => {
    if (given.store) throw new TypeError('sessionPlugin has its own store: remove `store`')
    const name = given.cookieName || COOKIE_NAME
    // Two plugins can have one secret, so the signature does not tie an ID to its cookie.
    const scope = name === COOKIE_NAME ? '' : `${encodeURIComponent(name)}:`
    const settings = settingsOf(rolling ? options : { ...options, renewEveryMs: 0 }, scope)
    app.addHook('onClose', () => settings.calls.close())
    app.addHook('onSend', async (/** @type {any} */ request) => {
      if (!usingSession.has(request) || !needsSave(request, rolling, settings)) return
      try {
        await request.session.save()
      } catch (error) {
        // The hooks run again for the error page, which must not repeat the save.
        request.session = null
        if (/** @type {{ code?: string }} */ (error).code !== 'ENOENT') throw error
      }
    })
    const own = { store: storeOf(settings), rolling: false }
    await app.register(fastifySession, { saveUninitialized: false, ...given, ...own })
    app.addHook('onRequest', async (/** @type {any} */ request) => trackUse(request))
    app.addHook('onSend', async (/** @type {any} */ _request, /** @type {any} */ reply) =>
      keepCookiePrivate(reply, name),
    )
  }
  return Object.assign(annuletSession, { [Symbol.for('skip-override')]: true })
}

/** @param {{ session: unknown }} request */
function trackUse(request) {
  let { session } = request
  Object.defineProperty(request, 'session', {
    get() {
      usingSession.add(request)
      return session
    },
    set(value) {
      session = value
    },
  })
}

/**
 * Some shared caches pass a response's cookie on to other visitors.
 *
 * @param {any} reply
 * @param {string} name
 */
function keepCookiePrivate(reply, name) {
  if (!header(reply, 'set-cookie').includes(`${name}=`)) return
  const parts = header(reply, 'cache-control').split(/\s*,\s*/)
  reply.header('cache-control', ['private', ...parts.filter((one) => !SHARED.test(one))].join(', '))
  for (const other of Object.keys(reply.getHeaders())) {
    if (PREFERRED.test(other)) reply.removeHeader(other)
  }
}

/** @type {(reply: any, name: string) => string} */
function header(reply, name) {
  return String(reply.getHeader(name) ?? '')
}

/** @param {SessionStoreOptions} [options] */
function sessionStore(options = {}) {
  return storeOf(settingsOf(options))
}

/** @type {(options: SessionStoreOptions, scope?: string) => Settings} */
function settingsOf(options, scope) {
  return sessionSettings('fastify-session', options, RENEW_EVERY_MS, scope)
}

/** @param {Settings} settings */
function storeOf(settings) {
  const { calls, prefix } = settings
  return {
    /** @type {(id: string, callback?: Callback) => unknown} */
    get: (id, callback) =>
      calls.afterWrites(id, callback, async (bucket) => {
        const entry = await bucket.get(storedKey(prefix, id))
        if (entry === null) return null
        const data = /** @type {Session} */ (entry.json())
        const link = Object.create(LINK_PROTOTYPE)
        const { version, expiresAtMs } = entry
        seenBy.set(link, { version, expiresAtMs, text: entry.text(), contents: contentsOf(data) })
        // A renewal changes only the key, and the plugin would go by the stored date.
        if (data.cookie?.originalMaxAge && entry.expiresAtMs !== null) {
          data.cookie.expires = new Date(entry.expiresAtMs).toISOString()
        }
        return Object.assign(data, { [LINK]: link })
      }),

    /** @type {(id: string, session: Session, callback?: Callback) => unknown} */
    set: (id, session, callback) =>
      calls.write(id, callback, () => {
        if (session.encryptedSessionId && !session.isPersisted) {
          throw new Error('annulet/fastify-session needs @fastify/session 11.2.2 or newer')
        }
        return saving(id, session, undefined, settings)
      }),

    /** @type {(id: string, generation: string, data: Session, callback?: Callback) => unknown} */
    compareAndSet: (id, generation, session, callback) =>
      calls.write(id, callback, () => saving(id, session, generation, settings)),

    /** @type {(id: string, callback?: Callback) => unknown} */
    destroy: (id, callback) =>
      calls.write(id, callback, () => async (bucket) => {
        await bucket.delete(storedKey(prefix, id))
      }),

    close: () => calls.close(),
  }
}

/**
 * Serializes a session, and returns the action that saves it.
 *
 * @param {string} id
 * @param {Session} session
 * @param {string | undefined} generation That of the stored session. A new one has none.
 * @param {Settings} settings
 * @returns {(bucket: Bucket, mode: Mode) => Promise<void>}
 */
function saving(id, session, generation, { prefix, lifetime }) {
  const key = storedKey(prefix, id)
  const text = JSON.stringify(session)
  const contents = contentsOf(JSON.parse(text))
  const cookie = cookieOf(session)
  const expiry = lifetime.expiry(cookie)
  /** @param {any} stored */
  const isOurs = (stored) => (stored.__fastifySessionMetadata?.generation ?? id) === generation
  /** @type {(bucket: Bucket, mode: Mode) => Promise<Partial<Seen> | null>} */
  const write = async (bucket, mode) => {
    if (generation === undefined) {
      return { version: (await bucket.put(key, text, expiry)).version, text }
    }
    const seen = lastSeen(session)
    if (seen?.contents !== contents) {
      return replace(key, text, seen ?? {}, expiry, bucket, mode, isOurs)
    }
    // Writing the old contents would undo another request's changes.
    const entry = await bucket.get(key)
    if (entry === null || !isOurs(entry.json())) return null
    const { expiresAtMs } = entry
    if (!lifetime.isDue(cookie, expiresAtMs)) return { ...seen, expiresAtMs }
    return (await bucket.touch(key, expiry)) && { text: seen.text }
  }
  return async (bucket, mode) => {
    const result = await write(bucket, mode)
    if (result === null) throw Object.assign(new Error('the session has ended'), { code: 'ENOENT' })
    seenBy.set(session, { expiresAtMs: lifetime.expiresAtMs(cookie), ...result, contents })
    // The browser must keep the cookie until the next renewal sends it again.
    if ('expiresAtMs' in expiry && cookie.expires instanceof Date) {
      unextended.set(expiry.expiresAtMs, cookie.expires)
      session.cookie.expires = expiry.expiresAtMs
    }
  }
}

/**
 * Whether a stored session has changed, or is due for its renewal.
 *
 * @param {{ session: Session | null, protocol: string, url: string }} request
 * @param {boolean | { excluded: string[] }} rolling
 * @param {Settings} settings
 */
function needsSave({ session, protocol, url }, rolling, { lifetime }) {
  if (!session?.isPersisted?.() || (session.cookie.secure === true && protocol !== 'https')) {
    return false
  }
  const seen = lastSeen(session)
  if (seen?.contents !== contentsOf(session)) return true
  const path = url.replace(/\?.*/s, '')
  const rolls = typeof rolling === 'object' ? !rolling.excluded.includes(path) : rolling
  return rolls && lifetime.isDue(cookieOf(session), seen.expiresAtMs)
}

/** @param {Session} session */
function lastSeen(session) {
  return seenBy.get(session) ?? seenBy.get(session[LINK])
}

/** @type {(session: Session) => Cookie} */
function cookieOf({ cookie: { expires, originalMaxAge } = {} }) {
  return { expires: unextended.get(expires) ?? expires, originalMaxAge }
}

/**
 * A session as text, without the dates that move with every request.
 *
 * @param {Session} session
 */
function contentsOf({ cookie, ...fields }) {
  const plain = cookie?.toJSON?.() ?? cookie
  const expires = plain?.originalMaxAge ? undefined : plain?.expires
  return JSON.stringify([{ ...plain, expires, originalExpires: undefined }, fields])
}

module.exports = { sessionPlugin, sessionStore }
