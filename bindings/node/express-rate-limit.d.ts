import type { Logger, StoreOptions } from './store.js'

export interface RateLimitStoreOptions extends StoreOptions {
  /** Separates limiters that have the same bucket, window and limit. */
  namespace?: string | undefined
  /**
   * Allows an `lww` bucket. Concurrent requests then overwrite each other's counts, so a burst can
   * exceed the limit. In a `strong` bucket counting stays exact.
   */
  approximate?: boolean | undefined
  /** Where failed decrements are logged. The default is `console`. */
  logger?: Logger | undefined
}

export interface RateLimitInfo {
  totalHits: number
  resetTime: Date | undefined
}

/**
 * A store for express-rate-limit that counts exactly across processes, in a `strong` bucket.
 *
 * ```js
 * app.use(rateLimit({ limit: 100, store: new RateLimitStore({ bucket: 'limits' }) }))
 * ```
 */
export declare class RateLimitStore {
  constructor(options?: RateLimitStoreOptions)
  /** The start of this limiter's keys. After `init`, it includes the limit and the window. */
  readonly prefix: string
  /** express-rate-limit calls this. */
  init(options: { windowMs: number; limit?: unknown }): void
  get(key: string): Promise<RateLimitInfo | undefined>
  increment(key: string): Promise<RateLimitInfo>
  /** During an outage it logs the failure instead of rejecting. */
  decrement(key: string): Promise<void>
  resetKey(key: string): Promise<void>
  /** Deletes the counters under `prefix`. It is not atomic. */
  resetAll(): Promise<void>
  /** Closes the client, unless it was passed in. */
  shutdown(): Promise<void>
}
