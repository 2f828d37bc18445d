import type { StoreOptions } from './store.js'

export interface SessionStoreOptions extends StoreOptions {
  /** Separates the sessions of applications that share a bucket. */
  namespace?: string | undefined
  /** How long a session without a cookie expiry outlives its last request. The default is a day. */
  ttlMs?: number | undefined
  /**
   * An unchanged session is renewed at most this often, and can outlive its lifetime by as much.
   * A tenth of the lifetime applies if that is less. The default is a minute in Fastify, and 0 in
   * Express, which writes on every request.
   */
  renewEveryMs?: number | undefined
  /** Allows an `lww` bucket, in which a save can undo a logout that comes just before it. */
  approximate?: boolean | undefined
}

/** The optional methods of an express-session store, which this one has, and `close`. */
export type SessionStore<Store> = Store &
  Required<Pick<Store, keyof Store & ('touch' | 'all' | 'length' | 'clear')>> & {
    /** Closes the client, unless it was passed in. */
    close(): Promise<void>
  }

/**
 * Creates a store for express-session, whose module is the first argument.
 *
 * It needs a `strong` bucket. A slow request neither recreates a session that has ended, nor
 * restores a value that another request has removed. Otherwise the later save wins.
 *
 * ```js
 * app.use(session({ store: sessionStore(session, { bucket: 'web' }), secret }))
 * ```
 */
export declare function sessionStore<Store>(
  session: { Store: abstract new () => Store },
  options?: SessionStoreOptions,
): SessionStore<Store>
