/// <reference types="node" />

import { EventEmitter } from 'node:events'
import type { Logger, StoreOptions } from './store.js'

/** The arguments of `Bucket.cached`. */
export interface NearCacheOptions {
  maxStaleMs: number
  maxBytes: number
}

export interface KeyvStoreOptions extends StoreOptions {
  /**
   * During an outage, reads miss, and writes and deletes return `false`. The failures are logged.
   * Configuration errors and failures of `clear` and `iterator` are never ignored.
   */
  ignoreErrors?: boolean | undefined
  /** Where ignored failures are logged. The default is `console`. */
  logger?: Logger | undefined
  /**
   * Serves `get` and `getMany` from this process's memory. Another client's write can then stay
   * unseen for `maxStaleMs`, so do not keep sessions in this store. It is off by default.
   */
  nearCache?: NearCacheOptions | undefined
}

/**
 * A store for Keyv 5 or 6, and through it for cache-manager. Give each `Keyv` a store of its own.
 *
 * ```js
 * const cache = new Keyv(new KeyvStore(), { namespace: 'pages' })
 * ```
 */
export declare class KeyvStore extends EventEmitter {
  constructor(options?: KeyvStoreOptions)
  /** Keyv reads this. It holds no settings, since they may contain a private key. */
  opts: Record<string, unknown>
  /** Keyv sets this. */
  namespace?: string | undefined
  get<Value>(key: string): Promise<Value | undefined>
  getMany<Value>(keys: string[]): Promise<(Value | undefined)[]>
  /** Returns `false` if `ignoreErrors` hid a failure. */
  set(key: string, value: string, ttl?: number): Promise<boolean>
  has(key: string): Promise<boolean>
  hasMany(keys: string[]): Promise<boolean[]>
  /** Whether there was a value: exact in a strong bucket, and otherwise approximate. */
  delete(key: string): Promise<boolean>
  /** Deletes the keys of this namespace. It is not atomic. */
  clear(): Promise<void>
  iterator<Value>(namespace?: string): AsyncGenerator<[string, Awaited<Value>], void>
  /** Closes the client, unless it was passed in. */
  disconnect(): Promise<void>
}
