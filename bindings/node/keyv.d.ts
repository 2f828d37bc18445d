/// <reference types="node" />

import { EventEmitter } from 'node:events'
import type { StoreOptions } from './store.js'

export type KeyvStoreOptions = StoreOptions

/**
 * A store for Keyv 5, and through it for cache-manager. Give each `Keyv` a store of its own.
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
  set(key: string, value: string, ttl?: number): Promise<void>
  has(key: string): Promise<boolean>
  /** Whether there was a value: exact in a strong bucket, and otherwise approximate. */
  delete(key: string): Promise<boolean>
  /** Deletes the keys of this namespace. It is not atomic. */
  clear(): Promise<void>
  iterator<Value>(namespace?: string): AsyncGenerator<[string, Awaited<Value>], void>
  /** Closes the client, unless it was passed in. */
  disconnect(): Promise<void>
}
