/// <reference types="node" />

import type { Bucket, Client, ConnectOptions, CreateBucketOptions } from './index.js'

export interface StartOptions {
  /** The number of nodes, 1 to 64. The default is 3. */
  nodes?: number | undefined
  /** How long the start may take, at most an hour. The default is 120,000. */
  timeoutMs?: number | undefined
}

/** A running cluster. It stops by itself when this process exits or is killed. */
export interface LocalCluster {
  /** The path of a profile with the admin role. */
  readonly profile: string
  /** The address of each node. */
  readonly seeds: readonly string[]
  /** The process id of each node, in the order of `seeds`. */
  readonly pids: readonly number[]
  /** A connected client with the admin role. */
  readonly client: Client
  /** Connects another client, which `stop` also closes. */
  connect(options?: Omit<ConnectOptions, 'profile'>): Promise<Client>
  /** Creates an empty bucket with a unique name, and returns it as a bucket of `client`. */
  createBucket(options?: CreateBucketOptions): Promise<Bucket>
  /** Closes the clients, stops the nodes and removes their data. It may be called again. */
  stop(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Starts a cluster on free loopback ports, with its data in a temporary directory.
 *
 * ```js
 * const cluster = await startCluster()
 * const bucket = await cluster.createBucket({ mode: 'strong' })
 * await cluster.stop()
 * ```
 */
export declare function startCluster(options?: StartOptions): Promise<LocalCluster>
