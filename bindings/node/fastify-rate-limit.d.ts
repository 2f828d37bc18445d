import type { RateLimitStoreOptions } from './express-rate-limit.js'

export type { RateLimitStoreOptions }

/** Receives the count of a window, and the milliseconds until its end. */
export type CountCallback = (error: Error | null, result?: { current: number; ttl: number }) => void

/** The counters of the plugin, or of one route. */
export interface Counters {
  incr(key: string, callback: CountCallback, windowMs: number): void
  read(key: string, callback: CountCallback): void
  decr(key: string, callback: CountCallback): void
  child(settings: object): Counters
}

/**
 * Creates a store class for @fastify/rate-limit that counts exactly across processes, in a `strong`
 * bucket. It refuses the options `continueExceeding` and `exponentialBackoff`.
 *
 * ```js
 * await app.register(rateLimit, { max: 100, store: rateLimitStore({ bucket: 'web' }) })
 * ```
 */
export declare function rateLimitStore(options?: RateLimitStoreOptions): {
  new (settings: object): Counters
  /** Closes the client, unless it was passed in. */
  close(): Promise<void>
}
