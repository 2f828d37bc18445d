/// <reference types="node" />

/**
 * Annulet, a distributed key-value store whose consistency is chosen per bucket and per request.
 *
 * ```js
 * const client = await connect()
 * const users = client.bucket('default')
 * await users.put('user:1', 'Ada Lovelace')
 * const entry = await users.get('user:1')
 * await client.close()
 * ```
 */

/**
 * A key of 1 to 4,096 bytes. A string is encoded as UTF-8, and is a `TypeError` if it contains an
 * unpaired surrogate.
 */
export type Key = string | Uint8Array

/** A value of at most 16 MiB by default. A string is stored as UTF-8. */
export type Value = string | Uint8Array

/** A number of milliseconds, or a `Temporal.Duration` in days or shorter units. */
export type Milliseconds = number | { total(unit: 'milliseconds'): number }

/** A consistency level: how many replicas must answer. `r=2,w=2` gives explicit counts. */
export type Level =
  | 'one'
  | 'quorum'
  | 'all'
  | 'local_quorum'
  | 'each_quorum'
  | 'available'
  | `r=${number},w=${number}`

/**
 * How a bucket handles concurrent writes: the last write wins (`lww`), all are kept (`siblings`),
 * or they are linearizable (`strong`).
 */
export type Mode = 'lww' | 'siblings' | 'strong'
/** When a write is acknowledged: after its fsync (`group`), or up to 10 ms before it (`async`). */
export type Durability = 'group' | 'async'
/** The built-in merge that reads apply to siblings. */
export type Merge = 'union' | 'max' | 'counter' | 'lww'
/** The phases of a bucket move, in order. */
export type MovePhase = 'copying' | 'draining' | 'erasing' | 'done'

/** The kind of an error; see `AnnuletError`. */
export type ErrorCode =
  | 'InvalidInput'
  | 'Conflict'
  | 'Unavailable'
  | 'Timeout'
  | 'Overloaded'
  | 'Unauthorized'
  | 'Closed'
  | 'Internal'

/**
 * The error of a failed call. Match on `code`, not on the message.
 *
 * | code | cause | what to do |
 * |---|---|---|
 * | `InvalidInput` | An invalid argument, or a missing bucket | Fix the request. |
 * | `Conflict` | A condition failed, or a lock is taken or lost | Read again before retrying. |
 * | `Unavailable` | Too few replicas are reachable | Retry later, or at a lower level. |
 * | `Timeout` | The deadline passed | If `retryable`, retry or allow more time. |
 * | `Overloaded` | A queue, quota or disk is full | Retry with backoff, or free space. |
 * | `Unauthorized` | The certificate was refused, or lacks permission | Check the certificate. |
 * | `Closed` | The client was closed | Connect a new client. |
 * | `Internal` | A bug | Report it. |
 *
 * An argument of the wrong type is a `TypeError` instead.
 */
export declare class AnnuletError extends Error {
  private constructor()
  readonly name: 'AnnuletError'
  readonly code: ErrorCode
  /**
   * For a write, `not_applied` if it never will take effect, or `unknown` if it may have. `null`
   * for other calls.
   */
  readonly outcome: 'not_applied' | 'unknown' | null
  /**
   * Whether the same call may succeed later. It is false for a write with an unknown outcome in a
   * strong bucket: call `Bucket.resolve` first.
   */
  readonly retryable: boolean
  /** The cause, such as `quota`, `node_full` or `out_of_scope`. Releases may add others. */
  readonly reason: string | null
  /** The id of a write with an unknown outcome in a strong bucket, for `Bucket.resolve`. */
  readonly opId: string | null
  /** If keys of a multi-key call have failed, the result or error of each key. */
  readonly results: (Written | Entry | AnnuletError | null)[] | null
}

/** The value of a key, with its version and expiry time. */
export declare class Entry {
  private constructor()
  /**
   * The value. If there are unmerged siblings, this throws a `Conflict`, as `text` and `json` do:
   * read `siblings`, or use `Bucket.getMerged`.
   *
   * Short values share memory, as Node's pooled `Buffer`s do. Copy one with `new Uint8Array(value)`
   * before you transfer it, or pass it to a `ReadableStream` of type `bytes`, which transfers it.
   */
  readonly value: Buffer
  /** All concurrent values, in the same order for every reader. Without a conflict there is one. */
  readonly siblings: Buffer[]
  /** Whether there is a `value`: the key has only one, or its siblings were merged. */
  readonly isMerged: boolean
  /**
   * In a `siblings` bucket, pass this to the next write of the key to replace the values that were
   * read. Empty in other buckets.
   */
  readonly context: Buffer
  /** An opaque version, for `putIfVersion` and `deleteIfVersion`. */
  readonly version: string
  /** The expiry time in Unix milliseconds, or `null` if the value never expires. */
  readonly expiresAtMs: number | null
  /** Decodes the value as UTF-8. Throws a `TypeError` if it is not valid UTF-8. */
  text(): string
  /**
   * Parses the value as JSON. Throws as `text` and `JSON.parse` do, and a `RangeError` for an
   * integer that a `number` would round. `T` is not checked.
   */
  json<T = unknown>(): T
}

/** A counter after an increment. */
export interface Count {
  readonly value: bigint
  /** The expiry time in Unix milliseconds, or `null` if the counter never expires. */
  readonly expiresAtMs: number | null
}

/**
 * A held lock. The client renews it until it is released, also while the event loop is blocked. If
 * the client is closed or the process exits first, the lock expires after its TTL.
 */
export declare class Lock implements AsyncDisposable {
  private constructor()
  /**
   * The fencing token: every later holder of this lock gets a higher one. Pass it to the protected
   * resource, so that it can reject a former holder.
   */
  readonly token: bigint
  /** Whether the lock is neither released nor known to be lost. It contacts no server. */
  readonly isHeld: boolean
  /**
   * Releases the lock, or rejects with `Conflict` if it was lost. After a failure in an outage, the
   * client keeps trying, and another call succeeds once the lock has been released.
   */
  release(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/** The result of a successful write. */
export declare class Written {
  private constructor()
  /** The opaque version that was written. Empty for a delete in a `siblings` bucket. */
  readonly version: string
  /** Whether a newer version already existed, which readers see instead. */
  readonly superseded: boolean
  /**
   * In a `siblings` bucket, the context for the next write of the key. `null` if the key has other
   * siblings: read it first.
   */
  readonly context: Buffer | null
  /** In a `siblings` bucket, the number of siblings after the write. */
  readonly siblings: number
}

/** A key and its value, from `Bucket.scanEntries`. */
export declare class ScanEntry {
  private constructor()
  readonly key: Buffer
  /** The value, as in `Entry`. */
  readonly value: Buffer
  /** All concurrent values, as in `Entry`. */
  readonly siblings: readonly Buffer[]
  /** Whether there is a `value`, as in `Entry`. */
  readonly isMerged: boolean
  /** The opaque version of the value. */
  readonly version: string
  /** The expiry time in Unix milliseconds, or `null` if the value never expires. */
  readonly expiresAtMs: number | null
  /** Decodes the value as UTF-8, like `Entry.text`. */
  text(): string
  /** Parses the value as JSON, like `Entry.json`. */
  json<T = unknown>(): T
}

/** The settings of a bucket. */
export declare class BucketPolicy {
  private constructor()
  readonly name: string
  readonly mode: Mode
  /** The replication factor in each region. */
  readonly replicas: number
  readonly durability: Durability
  /** The default consistency level of reads. */
  readonly readLevel: Level
  /** The default consistency level of writes. */
  readonly writeLevel: Level
  /** The default TTL, or `null` if values do not expire by default. */
  readonly ttlMs: number | null
  /** The merge that reads apply to siblings, or `null` if the application merges them. */
  readonly merge: Merge | null
  /** How long tombstones and expired records are kept before they are purged. */
  readonly graceMs: number
  /** The limit on the keys and values in one copy of the bucket, if there is one. */
  readonly maxBytes: number | null
  /** Whether the bucket evicts values at `maxBytes`. Otherwise the limit is a quota. */
  readonly evict: boolean
  /** The home regions. Empty if the bucket is stored in every region. */
  readonly regions: string[]
  /** The separator of the bucket's key groups, or `null` if it has none. */
  readonly groupBy: string | null
  /** The limit on the keys and values in one copy of a group, if the bucket has groups. */
  readonly groupMaxBytes: number | null
}

/** The progress of a bucket's move, or of the erasure of the deleted buckets. */
export interface BucketMoveStatus {
  /** The bucket's name, or `null` for the erasure of the deleted buckets. */
  readonly bucket: string | null
  /** `copying`, `draining`, `erasing`, or `done` if nothing is in progress. */
  readonly phase: MovePhase
  /** Whether the move was cancelled, and the partitions are switching back. */
  readonly isCancelled: boolean
  /** The replication factor in each region after the move. */
  readonly replicas: number
  /** The home regions after the move. Empty means every region. */
  readonly regions: string[]
  /** The number of partitions. */
  readonly partitions: number
  /** The number of partitions that have yet to switch to their new replicas. */
  readonly partitionsLeft: number
  /** The addresses of up to 64 nodes that are still draining or erasing. */
  readonly waitsFor: string[]
  /** The addresses of up to 64 nodes that did not answer, and may block the phase. */
  readonly unreachable: string[]
  /** The addresses of up to 64 removed nodes whose disks may still hold the data. */
  readonly unconfirmed: string[]
  /** The number of nodes that were removed before they confirmed the erasure. */
  readonly unconfirmedCount: number
}

export interface CallOptions {
  /** Cancels the call when aborted. A write that has started may still be applied. */
  signal?: AbortSignal | undefined
}

export interface WatchOptions extends CallOptions {
  /** `quorum`, the default, or `local_quorum`, which uses only the client's region. */
  level?: Level | undefined
}

export interface TimedOptions extends CallOptions {
  /**
   * The deadline of the whole call, 1 to 600,000. Without it, a call in a burst can queue before
   * the client's timeout starts. In a scan it applies to each request for part of a page.
   */
  timeoutMs?: Milliseconds | undefined
}

export interface LevelOptions extends TimedOptions {
  /** The default is the client's level, or else the bucket's. Strong buckets refuse this option. */
  level?: Level | undefined
}

export interface ReadOptions extends LevelOptions {
  /** In a strong bucket, read any one replica, which is fast but may return old data. */
  stale?: boolean | undefined
}

export interface ExpiryOptions {
  /** The time to live. The default is the bucket's TTL, and `Infinity` never expires. */
  ttlMs?: Milliseconds | undefined
  /**
   * The expiry time, in the years 1974 to 9999: Unix milliseconds, a `Date`, a `Temporal.Instant`
   * or a `Temporal.ZonedDateTime`. It cannot be combined with `ttlMs`.
   */
  expiresAtMs?: number | Date | { readonly epochMilliseconds: number } | undefined
}

export interface WriteOptions extends LevelOptions, ExpiryOptions {
  /**
   * In a `siblings` bucket, the context of an earlier read or write, whose values this put
   * replaces. Without one, the put adds a sibling.
   */
  context?: Uint8Array | null | undefined
}

export interface DeleteOptions extends LevelOptions {
  /**
   * In a `siblings` bucket, delete only the values that this context covers. Without one, the call
   * reads the key first and deletes the values that it finds.
   */
  context?: Uint8Array | null | undefined
}

export interface TouchOptions extends LevelOptions, ExpiryOptions {}
export interface ConditionOptions extends TimedOptions, ExpiryOptions {}

export interface UpdateOptions extends ConditionOptions {
  /**
   * The TTL of the call or the bucket applies only to a new key. If neither has one, an existing
   * key keeps its expiry time anyway; `ttlMs: Infinity` makes it permanent.
   */
  keepTtl?: boolean | undefined
}

export interface FillOptions extends LevelOptions {
  /** The TTL of a computed value. The default is the bucket's. */
  ttlMs?: Milliseconds | undefined
  /** The name of a strong bucket, so that usually only one of all clients computes. */
  locks?: string | undefined
  /** How long a computation may take before one waiting call computes too, by default 10 s. */
  waitMs?: Milliseconds | undefined
}

export interface MultiOptions {
  /**
   * If keys fail, wait for the others and reject with an error that has the `results` of all keys.
   * Otherwise errors are returned among the results. The default is true.
   */
  throwOnError?: boolean | undefined
}

export interface DeletePrefixOptions extends LevelOptions {
  /** In a bucket with key groups, allows a prefix without the separator, which matches many. */
  acrossGroups?: boolean | undefined
}

export interface MultiGetOptions extends ReadOptions, MultiOptions {}
export interface MultiPutOptions extends TouchOptions, MultiOptions {}
export interface MultiDeleteOptions extends LevelOptions, MultiOptions {}

/** The limits of a near cache, for `Bucket.cached`. */
export interface NearCacheOptions {
  /** How long the result of a read is reused after that read started: 1 ms to 24 hours. */
  maxStaleMs: Milliseconds
  /** The size of the cache, at least 1,024. */
  maxBytes: number
}

/** The TTL or expiry time applies only if the key is new. */
export interface IncrementOptions extends TimedOptions, ExpiryOptions {
  /** Reject with `Conflict` if the key is absent, instead of counting from 0. */
  mustExist?: boolean | undefined
}

export interface LockOptions extends CallOptions {
  /** How long to wait for the lock. 0 makes one attempt, and `Infinity` waits without limit. */
  timeoutMs?: Milliseconds | undefined
}

export interface ScanOptions extends LevelOptions {
  /**
   * Return only keys that start with this. If it contains the bucket's group separator, only that
   * group is read, in byte order. Otherwise the nodes read all keys, and the result is not sorted.
   */
  prefix?: Key | undefined
  /** In a group, start after this key, which need not exist. */
  startAfter?: Key | null | undefined
  /** In a group, return the keys in descending order. */
  reverse?: boolean | undefined
  /** End after this many keys, at least 1. */
  limit?: number | undefined
  /** How many entries to fetch at a time, at most 1,024. */
  pageEntries?: number | undefined
  /** Resume from the `cursor` of an earlier scan of these keys. */
  cursor?: string | null | undefined
}

export interface CreateBucketOptions extends CallOptions {
  /** The default is `lww`. It cannot be changed later. */
  mode?: Mode | undefined
  /** The replication factor in each region, 1 to 7; by default 3. `moveBucket` changes it. */
  replicas?: number | undefined
  /** The default is `group`. It cannot be changed later. */
  durability?: Durability | undefined
  /** The default consistency level of reads, otherwise `quorum`. */
  readLevel?: Level | undefined
  /** The default consistency level of writes, otherwise `quorum`. */
  writeLevel?: Level | undefined
  /** The default TTL. Without it, values do not expire by default. */
  ttlMs?: Milliseconds | undefined
  /** Only for mode `siblings`. It cannot be changed later. */
  merge?: Merge | undefined
  /** How long tombstones and expired records are kept: 10 seconds to 365 days. */
  graceMs?: Milliseconds | undefined
  /** The limit on the keys and values in one copy of the bucket: at least 1,024. */
  maxBytes?: number | undefined
  /** Evict values at `maxBytes` instead of refusing writes. Only for mode `lww`. */
  evict?: boolean | undefined
  /** A size in bytes. It sets `maxBytes`, `evict` and the other defaults that suit a cache. */
  cache?: number | undefined
  /** Return an existing bucket of this name, mode and separator, unchanged. */
  ifAbsent?: boolean | undefined
  /**
   * One ASCII character. Keys that agree up to it form a group, which is stored together and can be
   * scanned in order. It cannot be changed later.
   */
  groupBy?: string | undefined
  /** The limit on the keys and values in one copy of each group, by default 1 GiB. */
  groupMaxBytes?: number | undefined
  /** The home regions: the bucket is stored only there. The default is every region. */
  regions?: readonly string[] | undefined
}

export interface SetBucketOptions extends CallOptions {
  /** The default consistency level of reads. */
  readLevel?: Level | undefined
  /** The default consistency level of writes. */
  writeLevel?: Level | undefined
  /** The default TTL. `Infinity` removes it. */
  ttlMs?: Milliseconds | undefined
  /** How long tombstones and expired records are kept: 10 seconds to 365 days. */
  graceMs?: Milliseconds | undefined
  /** The new size limit. `Infinity` removes it. */
  maxBytes?: number | undefined
  /** Whether to evict values at the limit. `false` turns the limit into a quota. */
  evict?: boolean | undefined
  /** The home regions, if that moves no data. `['current']` keeps it out of future regions. */
  regions?: readonly string[] | undefined
  /** The separator cannot change, so any but the bucket's own is refused. */
  groupBy?: string | undefined
  /** The new limit of each group. */
  groupMaxBytes?: number | undefined
}

export interface MoveBucketOptions extends CallOptions {
  /** The new replication factor in each region, 1 to 7. */
  replicas?: number | undefined
  /** The new home regions, or `['current']`. `['all']` or `[]` means every region. */
  regions?: readonly string[] | undefined
}

export interface ConnectOptions extends CallOptions {
  /**
   * The path of a profile. The default is `$ANNULET_PROFILE`, or else `.annulet/profile.toml` in
   * the working directory or a parent. A worker in which the variable is unset uses the process's.
   */
  profile?: string | undefined
  /** `annulet://HOST:PORT,HOST:PORT/BUCKET?ca=..&cert=..&key=..`; else `$ANNULET_URL`. */
  url?: string | undefined
  /** The addresses of 1 to 16,384 nodes, each `host:port`. */
  seeds?: readonly string[] | undefined
  /** The cluster's CA certificate: a path, or PEM text of at most 1 MiB. */
  ca?: string | undefined
  /** The client's certificate: a path, or PEM text of at most 1 MiB. */
  cert?: string | undefined
  /** The client's unencrypted private key: a path, or PEM text of at most 1 MiB. */
  key?: string | undefined
  /** Maps the address that a node advertises to the address to dial, for NAT and tunnels. */
  addressMap?: Readonly<Record<string, string>> | Iterable<readonly [string, string]> | undefined
  /** Contact no node until the first call, which then connects within its own timeout. */
  lazy?: boolean | undefined
  /** Retry connecting for this long, 1 to 600,000. Without it there is one attempt. */
  connectTimeoutMs?: Milliseconds | undefined
  /** The default timeout of calls, 1 to 600,000; otherwise 2,000. */
  timeoutMs?: Milliseconds | undefined
  /** The default consistency level of calls; otherwise the bucket's. */
  level?: Level | undefined
  /** The client's zone. Replicas there are asked first. */
  zone?: string | undefined
  /** The client's region. Replicas there are asked before those in other regions. */
  region?: string | undefined
  /** The maximum number of open connections. */
  connectionsMax?: number | undefined
  /** How long an unused connection stays open, at least 1,000; by default 60,000. */
  idleAfterMs?: Milliseconds | undefined
  /** One read at level `one` in this many triggers read repair; by default 10. 0 disables that. */
  checkOneIn?: number | undefined
  /** Fail calls at once after their replicas have been unreachable for `timeoutMs`. */
  circuitBreaker?: boolean | undefined
  /**
   * Send calls at `local_quorum` to another region while this one has no majority.
   * Reads can then miss acknowledged writes.
   */
  failover?: boolean | undefined
}

/**
 * Connects to a cluster. Connect once per process and share the client.
 *
 * Settings come from the options, a URL, a profile or `ANNULET_*` environment variables. Rejects
 * with `Timeout` if the files cannot be read within five seconds, and with `Unavailable` if no node
 * answers within five more or within `connectTimeoutMs`.
 */
export declare function connect(options?: ConnectOptions): Promise<Client>

/**
 * Returns the total of a value from a bucket with merge `counter`, or 0 if there is no value. A
 * total beyond 2^53 is rounded. Throws `InvalidInput` if the value is not such a counter.
 */
export declare function counterTotal(value: Uint8Array | null | undefined): number

/**
 * Adds an amount, which may be negative, to a value from a bucket with merge `counter`. Put the
 * result with the context of the entry that was read. Concurrent additions are all counted.
 *
 * A counter supports 256 writers over its lifetime, and slots are never reclaimed. Each process
 * uses one slot, and another whenever its read lacks its own last addition: after concurrent calls,
 * a failed write or a stale read. If processes restart often, use `Bucket.increment` in a strong
 * bucket instead.
 *
 * Throws `InvalidInput` for the 257th writer, or if the value is not such a counter.
 *
 * ```js
 * const entry = await likes.get('post:1')
 * const value = counterAdd(entry?.value, 1)
 * await likes.put('post:1', value, { context: entry?.context })
 * ```
 */
export declare function counterAdd(value: Uint8Array | null | undefined, amount: number): Buffer

/**
 * Returns the elements of a value from a bucket with merge `union`, or none if there is no value.
 * Throws `InvalidInput` if the value is not such a set.
 */
export declare function setElements(value: Uint8Array | null | undefined): Buffer[]

/**
 * Encodes elements as a value for a bucket with merge `union`, without duplicates. Throws
 * `InvalidInput` for more than 65,536 distinct elements.
 *
 * ```js
 * const entry = await tags.get('post:1')
 * const value = setOf([...setElements(entry?.value), 'new'])
 * await tags.put('post:1', value, { context: entry?.context })
 * ```
 */
export declare function setOf(elements: Iterable<Key>): Buffer

/** The part of `console`, pino or winston that receives the client's events. */
export interface ClientLogger {
  warn(message: string): void
  info?(message: string): void
}

/** Sets the logger of all clients; `null` discards events. Warnings otherwise go to `console`. */
export declare function setLogger(logger: ClientLogger | null): void

/** A client of one cluster. */
export declare class Client implements AsyncDisposable {
  private constructor()
  /**
   * Returns a handle of a bucket, without contacting a node. If the bucket does not exist, calls on
   * the handle reject with `InvalidInput`.
   */
  bucket(name: string): Bucket
  /** Returns the name of the bucket in the URL or profile, or else `default`. */
  defaultBucket(): string
  /** Starts a session, which provides read-your-writes and monotonic reads. */
  session(): Session
  /** Resumes a session from `Session.toBytes`. Throws `InvalidInput` for an invalid token. */
  sessionFrom(token: Uint8Array): Session
  /**
   * Creates a bucket, and returns its policy. Requires the role `admin`. Rejects with `Conflict` if
   * the bucket exists, and with `InvalidInput` if the policy is invalid.
   */
  createBucket(name: string, options?: CreateBucketOptions): Promise<BucketPolicy>
  /** Changes the given settings of a bucket, and returns its policy. Requires the role `admin`. */
  setBucket(name: string, options?: SetBucketOptions): Promise<BucketPolicy>
  /** Permanently deletes a bucket and its data. Requires the role `admin`. */
  deleteBucket(name: string, options?: CallOptions): Promise<void>
  /**
   * Starts to move a bucket, which stays usable meanwhile. Requires the role `admin`.
   *
   * The cluster finishes the move in the background: see `bucketMoveStatus`. Rejects with
   * `Conflict` if another move is in progress, or if the bucket already has these settings.
   */
  moveBucket(name: string, options?: MoveBucketOptions): Promise<void>
  /**
   * Cancels a bucket's move, and moves its partitions back. Requires the role `admin`. Rejects with
   * `Conflict` if the bucket has no move to cancel.
   */
  cancelBucketMove(name: string, options?: CallOptions): Promise<void>
  /** Returns the progress of a bucket's move. The phase is `done` if there is none. */
  bucketMoveStatus(name: string, options?: CallOptions): Promise<BucketMoveStatus>
  /**
   * Starts to erase all deleted buckets from every node's files. Requires the role `admin`. Each
   * node rewrites its whole store: see `erasureStatus`. Backups are not affected.
   */
  eraseDeletedBuckets(options?: CallOptions): Promise<void>
  /** Returns the progress of `eraseDeletedBuckets`. */
  erasureStatus(options?: CallOptions): Promise<BucketMoveStatus>
  /** Returns the policy of every bucket in the cluster. */
  buckets(options?: CallOptions): Promise<BucketPolicy[]>
  /** Returns this client's counters by name, such as `reads`, `writes` and `errors`. */
  statistics(): Record<string, number>
  /**
   * Closes the client. Later calls reject with `Closed`. Calls in flight run to completion, but the
   * unstarted steps of an `update` or a large multi-key call fail.
   */
  close(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Provides read-your-writes and monotonic reads at every consistency level. If no reachable replica
 * is recent enough, a read rejects with `Unavailable` instead of returning older data.
 */
export declare class Session {
  private constructor()
  /** Returns a bucket handle whose reads and writes belong to this session. */
  bucket(name: string): Bucket
  /**
   * Exports the session as a token of at most 64 KiB, for `Client.sessionFrom`. The token is not
   * signed, and a forged one can hide values.
   */
  toBytes(options?: CallOptions): Promise<Buffer>
}

/** Reads and writes the keys of one bucket. A call that fails rejects with an `AnnuletError`. */
export declare class Bucket {
  private constructor()
  readonly name: string
  /** Returns the entry of a key, or `null` if the key is absent or has expired. */
  get(key: Key, options?: ReadOptions): Promise<Entry | null>
  /**
   * Reads a key of a `siblings` bucket, and merges its siblings with `resolve`.
   *
   * If there are unmerged siblings, `resolve` receives all of them and returns the entry's value.
   * That value is not stored: put it with the entry's context to replace the siblings. Rejects with
   * `InvalidInput` in a bucket of another mode.
   */
  getMerged(
    key: Key,
    resolve: (values: Buffer[]) => Value | Promise<Value>,
    options?: LevelOptions,
  ): Promise<Entry | null>
  /**
   * Returns the entry of a key in an `lww` bucket. A miss stores the result of `compute`.
   *
   * Concurrent misses of this client share one computation, and a put or delete meanwhile wins. In
   * an outage the value is computed and returned, with an empty `version`. The timeout applies to
   * each read and write, and not to `compute`.
   */
  getOrCompute(
    key: Key,
    compute: () => Value | Promise<Value>,
    options?: FillOptions,
  ): Promise<Entry>
  /** Returns whether a key has an unexpired value, without transferring the value. */
  exists(key: Key, options?: ReadOptions): Promise<boolean>
  /**
   * Stores a value under a key. In a `siblings` bucket it replaces only the values of `context`.
   */
  put(key: Key, value: Value, options?: WriteOptions): Promise<Written>
  /**
   * Stores a value like `put`, serialized by `JSON.stringify`. Rejects with a `TypeError` if that
   * would lose contents, as of a `Map`, a `Set`, NaN or an infinity.
   */
  putJson(key: Key, value: unknown, options?: WriteOptions): Promise<Written>
  /** Deletes a key. Deleting an absent key is not an error. */
  delete(key: Key, options?: DeleteOptions): Promise<Written>
  /**
   * Deletes a key of a strong bucket, and returns whether it had a value. Of concurrent callers,
   * one gets `true`. Rejects with `InvalidInput` in a bucket of another mode.
   */
  remove(key: Key, options?: LevelOptions): Promise<boolean>
  /**
   * Deletes every key that starts with a non-empty prefix, and returns how many it found. It is not
   * atomic: keys written meanwhile may survive. The timeout applies to each page.
   */
  deletePrefix(prefix: Key, options?: DeletePrefixOptions): Promise<number>
  /**
   * Deletes one key group like `deletePrefix`, including the key that equals its name. Rejects with
   * `InvalidInput` if the name contains the separator, or the bucket has no groups.
   */
  deleteGroup(group: Key, options?: LevelOptions): Promise<number>
  /** Deletes every key of the bucket, like `deletePrefix`. The role `client` is enough. */
  clear(options?: LevelOptions): Promise<number>
  /**
   * Atomically adds to a counter in a strong bucket, and returns the new value.
   *
   * A counter is a signed 64-bit integer in decimal text, and keeps its expiry time. Rejects with
   * `InvalidInput` if the value is not such an integer or the result would overflow.
   */
  increment(key: Key, by: number | bigint, options?: IncrementOptions): Promise<bigint>
  /** Increments like `increment`, and returns the new value with its expiry time. */
  incrementDetailed(key: Key, by: number | bigint, options?: IncrementOptions): Promise<Count>
  /**
   * Acquires the lock `name` in a strong bucket, or rejects with `Conflict` if it is still held
   * after the timeout. If its holder dies, it is free again after `ttlMs`: 100 ms to 24 hours.
   * Locks are not reentrant.
   */
  lock(name: Key, ttlMs: Milliseconds, options?: LockOptions): Promise<Lock>
  /**
   * Changes a value's expiry time. Returns `null` if the key is absent.
   *
   * Without `ttlMs` or `expiresAtMs`, this applies the bucket's default TTL, and rejects with
   * `InvalidInput` if there is none. A `siblings` bucket refuses it.
   */
  touch(key: Key, options?: TouchOptions): Promise<Written | null>
  /**
   * Stores a value in a strong bucket only if the key has this version (compare-and-set). Rejects
   * with `Conflict`, and changes nothing, if the key has another version or is absent.
   */
  putIfVersion(key: Key, value: Value, version: string, options?: UpdateOptions): Promise<Written>
  /**
   * Stores a value in a strong bucket only if the key is absent or has expired. Rejects with
   * `Conflict`, and changes nothing, if the key has a value.
   */
  putIfAbsent(key: Key, value: Value, options?: ConditionOptions): Promise<Written>
  /**
   * Deletes a key of a strong bucket only if it has this version. Rejects with `Conflict`, and
   * changes nothing, if the key has another version or is absent.
   */
  deleteIfVersion(key: Key, version: string, options?: TimedOptions): Promise<Written>
  /**
   * Atomically replaces a value in a strong bucket with the result of `change`.
   *
   * `change` receives the current value, or `null` if the key is absent. It returns the new value,
   * or `null` to delete the key. It is called again whenever another write intervenes, so it must
   * have no side effects. The timeout covers all attempts.
   *
   * Returns `null` if the key was absent and `change` returned `null`.
   */
  update(
    key: Key,
    change: (value: Buffer | null) => Value | null | Promise<Value | null>,
    options?: UpdateOptions,
  ): Promise<Written | null>
  /**
   * Determines whether a write with an unknown outcome was applied in a strong bucket.
   *
   * `opId` comes from the write's error. A write that is `not_applied` never will be applied. The
   * answer can be `forgotten` after more than 32 other writes, or after the bucket's grace period.
   */
  resolve(
    key: Key,
    opId: string,
    options?: CallOptions,
  ): Promise<{ outcome: 'applied' | 'not_applied' | 'forgotten'; version: string | null }>
  /** Reads many keys, and returns an entry or `null` for each. Rejects if a key fails. */
  multiGet(
    keys: Iterable<Key>,
    options?: MultiGetOptions & { throwOnError?: true },
  ): Promise<(Entry | null)[]>
  /** Reads many keys, and returns an entry, `null` or an error for each, in order. */
  multiGet(keys: Iterable<Key>, options?: MultiGetOptions): Promise<(Entry | AnnuletError | null)[]>
  /** Stores many values. It is not atomic, and rejects if a key fails. */
  multiPut(
    entries: Iterable<readonly [Key, Value]>,
    options?: MultiPutOptions & { throwOnError?: true },
  ): Promise<Written[]>
  /** Stores many values, and returns a result or an error for each, in order. It is not atomic. */
  multiPut(
    entries: Iterable<readonly [Key, Value]>,
    options?: MultiPutOptions,
  ): Promise<(Written | AnnuletError)[]>
  /** Deletes many keys. It is not atomic, and rejects if a key fails. */
  multiDelete(
    keys: Iterable<Key>,
    options?: MultiDeleteOptions & { throwOnError?: true },
  ): Promise<Written[]>
  /** Deletes many keys, and returns a result or an error for each, in order. It is not atomic. */
  multiDelete(
    keys: Iterable<Key>,
    options?: MultiDeleteOptions,
  ): Promise<(Written | AnnuletError)[]>
  /** Iterates over the bucket's keys. See `Scan` for the guarantees. */
  scan(options?: ScanOptions): Scan<Buffer>
  /** Iterates over the bucket's keys and values, like `scan`. */
  scanEntries(options?: ScanOptions): Scan<ScanEntry>
  /**
   * Returns a handle of this bucket with a new near cache. Create it once and keep it.
   *
   * Its `get` and `multiGet` may return the result of a read that started up to `maxStaleMs` ago,
   * but always reflect this client's completed writes. Throws `InvalidInput` unless `maxStaleMs` is
   * 1 ms to 24 hours and `maxBytes`, the cache's size, is at least 1,024.
   */
  cached(options: NearCacheOptions): Bucket
  /** The same as `cached({ maxStaleMs, maxBytes })`. */
  cached(maxStaleMs: Milliseconds, maxBytes: number): Bucket
  /**
   * Iterates over the current state of a key and then later ones. It may skip states, but never
   * returns to an older one. Aborting the signal closes the watch, and the loop throws its reason.
   */
  watch(key: Key, options?: WatchOptions): Watch
}

/**
 * A state of a watched key.
 *
 * - `value`: the key has the value in `entry`.
 * - `absent`: the key does not exist, or its value was deleted, has expired or was evicted.
 * - `unavailable`: the key cannot be read, and `error` has the reason. The watch continues.
 */
export type WatchEvent =
  | { readonly state: 'value'; readonly entry: Entry; readonly error: null }
  | { readonly state: 'absent'; readonly entry: null; readonly error: null }
  | { readonly state: 'unavailable'; readonly entry: null; readonly error: AnnuletError }

/**
 * A watch of one key. It closes when a loop over it ends, or when it is garbage-collected. A loop
 * that waits for an event keeps the process alive.
 */
export declare class Watch implements AsyncIterableIterator<WatchEvent>, AsyncDisposable {
  private constructor()
  /** Rejects if the watch cannot continue, for example because the client was closed. */
  next(): Promise<IteratorResult<WatchEvent, undefined>>
  return(): Promise<IteratorResult<WatchEvent, undefined>>
  /** Stops the watch, and ends every loop over it. */
  close(): void
  [Symbol.asyncIterator](): this
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * An iteration over a bucket.
 *
 * A scan is not a snapshot. At `quorum` or above, it returns exactly once each key that was written
 * at that level before it began and has not changed since. Keys that are written or deleted
 * meanwhile may or may not appear. At level `one` it can miss keys.
 */
export declare class Scan<T> implements AsyncIterableIterator<T> {
  private constructor()
  /**
   * The position from which a later scan can resume, in any client. That scan repeats the current
   * page from its start. The cursor is `null` both at the start and at the end: see `isOver`.
   * A scan that has reached its `limit` keeps a cursor if more keys may follow.
   */
  readonly cursor: string | null
  /** Whether the scan has returned all of its entries. */
  readonly isOver: boolean
  next(): Promise<IteratorResult<T, undefined>>
  return(): Promise<IteratorResult<T, undefined>>
  [Symbol.asyncIterator](): this
}
