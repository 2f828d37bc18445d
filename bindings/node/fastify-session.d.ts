import type { SessionStoreOptions } from './express-session.js'

export type { SessionStoreOptions }

/** A store for @fastify/session. */
export interface SessionStore {
  get(id: string, callback: (error: any, session?: any) => void): void
  set(id: string, session: object, callback: (error?: any) => void): void
  /** Fails with the code `ENOENT` if the session is gone or regenerated. */
  compareAndSet(
    id: string,
    generation: string,
    session: object,
    callback: (error?: any) => void,
  ): void
  destroy(id: string, callback: (error?: any) => void): void
  /** Closes the client, unless it was passed in. */
  close(): Promise<void>
}

/**
 * Wraps @fastify/session, whose module is the first argument, to keep its sessions in Annulet.
 * The result takes the same options except `store`, and `saveUninitialized` defaults to `false`.
 *
 * An unchanged session costs one read, and only a request that uses it renews it. A slow request
 * neither undoes a logout nor replaces the cookie of a newer login.
 *
 * ```js
 * await app.register(sessionPlugin(session, { bucket: 'web' }), { secret })
 * ```
 */
export declare function sessionPlugin<App, Options>(
  session: (app: App, options: Options, done: any) => unknown,
  options?: SessionStoreOptions,
): (app: App, options: Omit<Options, 'store'>) => Promise<void>

/**
 * Creates only the store. Prefer `sessionPlugin`: by itself, @fastify/session makes an unchanged
 * session cost two reads, and a request that ends after its logout clears the browser's cookie.
 */
export declare function sessionStore(options?: SessionStoreOptions): SessionStore
