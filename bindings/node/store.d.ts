import type { Client, ConnectOptions } from './index.js'

/**
 * The options that all adapters share. Without `client`, an adapter connects a client of its own at
 * its first call, with the options of `connect`.
 */
export interface StoreOptions extends Omit<ConnectOptions, 'lazy' | 'signal'> {
  /** A client to share. The adapter does not close it, and takes no options of `connect`. */
  client?: Client | undefined
  /** The default is the client's `defaultBucket()`. Sessions and limits need a `strong` one. */
  bucket?: string | undefined
  /** As in `connect`, but the default is `true`. A shared `client` keeps its own setting. */
  circuitBreaker?: boolean | undefined
}

/** Receives a warning, at most every 10 seconds, about the failures that a store ignores. */
export interface Logger {
  warn(message: string): unknown
}
