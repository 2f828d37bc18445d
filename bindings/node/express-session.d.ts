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
  /**
   * Returns who is logged in, as a JSON value. By default that is the fields `passport.user`,
   * `user`, `userId`, `user_id` and `username`. An object there is identified by the first of `id`,
   * `_id`, `sub`, `username` and `email` that it has, and otherwise by its whole value.
   */
  userOf?: ((session: any) => unknown) | undefined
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
 * Saving a loaded session does nothing if it has been destroyed or has expired, or if its user has
 * changed. In an `lww` bucket, a logout between that check and the write can still be undone.
 *
 * ```js
 * app.use(session({ store: sessionStore(session), secret }))
 * ```
 */
export declare function sessionStore<Store>(
  session: { Store: abstract new () => Store },
  options?: SessionStoreOptions,
): SessionStore<Store>
