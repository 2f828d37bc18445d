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
 * A key: a string, which stands for its UTF-8, or bytes; 1 to 4,096 of them. A string with half of
 * a surrogate pair has no UTF-8, and is a `TypeError`.
 */
export type Key = string | Uint8Array

/** A value to store: bytes, or a string, which is stored as UTF-8. */
export type Value = string | Uint8Array

/** How many replicas must answer: a name, or explicit as `r=2,w=2`. */
export type Level =
  | 'one'
  | 'quorum'
  | 'all'
  | 'local_quorum'
  | 'each_quorum'
  | 'available'
  | `r=${number},w=${number}`

/** What becomes of concurrent writes. */
export type Mode = 'lww' | 'siblings' | 'strong'
/** When a write is acknowledged. */
export type Durability = 'group' | 'async'
/** What readers make of concurrent values by themselves. */
export type Merge = 'union' | 'max' | 'counter' | 'lww'

/** What a caller can do about an error; see `AnnuletError`. */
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
 * An operation that failed.
 *
 * | code | what to do |
 * |---|---|
 * | `InvalidInput` | change the request |
 * | `Conflict` | read again, then decide anew |
 * | `Unavailable` | try again later, or at a lower level, of which strong buckets have none |
 * | `Timeout` | if `retryable`, try again, or give it more time |
 * | `Overloaded` | try again later and slower |
 * | `Unauthorized` | change the profile |
 * | `Closed` | connect a new client |
 * | `Internal` | report it |
 *
 * A wrong type is a `TypeError`.
 */
export declare class AnnuletError extends Error {
  private constructor()
  readonly name: 'AnnuletError'
  readonly code: ErrorCode
  /** What became of a write: never applied, or perhaps; `null` of anything but writes. */
  readonly outcome: 'not_applied' | 'unknown' | null
  /**
   * Whether the same call may succeed later. Not so of a write of unknown outcome in a strong
   * bucket: ask `Bucket.resolve` first what became of it.
   */
  readonly retryable: boolean
  /** The name of a write of unknown outcome, for `Bucket.resolve`. */
  readonly opId: string | null
}

/** A value that was found. */
export declare class Entry {
  private constructor()
  /**
   * The value. Of concurrent values that stand unmerged, the one written last.
   *
   * Short ones share their memory, as Node's own `Buffer`s do: copy one by `new Uint8Array(value)`
   * before you transfer it, or give it to a `ReadableStream` of type `bytes`, which does that.
   */
  readonly value: Buffer
  /** All concurrent values. */
  readonly siblings: Buffer[]
  /** Whether `value` is all there is. */
  readonly isMerged: boolean
  /** What was seen, to be handed back with the next write, in a bucket of mode `siblings`. */
  readonly context: Buffer
  readonly version: string
  /** When it expires, in milliseconds since 1970; `null`: never. */
  readonly expiresAtMs: number | null
  /** The value as text. Throws a `TypeError` if it is not UTF-8. */
  text(): string
  /** The value parsed as JSON. Throws as `text` and `JSON.parse` do. `T` is not checked. */
  json<T = unknown>(): T
}

/** A counter after an increment. */
export interface Count {
  readonly value: bigint
  /** When it expires, in milliseconds since 1970; `null`: never. */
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
   * Frees the lock, or rejects with `Conflict` if it was lost. After a failure in an outage, the
   * client keeps trying, and another call succeeds once the lock has been released.
   */
  release(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/** A write that was done. */
export declare class Written {
  private constructor()
  readonly version: string
  /** Whether a newer version was there already, so that readers see that one. */
  readonly superseded: boolean
  /** What to hand back with the next write; `null` where other values stand beside this one. */
  readonly context: Buffer | null
  /** How many concurrent values there are now, in a bucket of mode `siblings`. */
  readonly siblings: number
}

/** A key that a scan found. */
export declare class ScanEntry {
  private constructor()
  readonly key: Buffer
  /** Its value, as `Entry` has it; `null` in a scan of keys. */
  readonly value: Buffer | null
  /** All concurrent values, as `Entry` has them; empty in a scan of keys. */
  readonly siblings: readonly Buffer[]
  /** Whether `value` is all there is; `false` in a scan of keys. */
  readonly isMerged: boolean
  readonly version: string
  readonly expiresAtMs: number | null
  /** As `Entry.text`. */
  text(): string
  /** As `Entry.json`. */
  json<T = unknown>(): T
}

/** A bucket of a cluster. */
export declare class BucketPolicy {
  private constructor()
  readonly name: string
  readonly mode: Mode
  readonly replicas: number
  readonly durability: Durability
  readonly readLevel: Level
  readonly writeLevel: Level
  /** How long a value lives if its writer does not say; `null`: for good. */
  readonly ttlMs: number | null
  readonly merge: Merge | null
  /** How long tombstones and expired records are kept before they are purged. */
  readonly graceMs: number
  /** The limit on the keys and values in one copy of the bucket, if there is one. */
  readonly maxBytes: number | null
  /** Whether the bucket evicts values at `maxBytes`. Otherwise the limit is a quota. */
  readonly evict: boolean
  /** The home regions. Empty if the bucket is stored in every region. */
  readonly regions: string[]
}

export interface CallOptions {
  /** Gives the call up when it is aborted; a write may have been applied all the same. */
  signal?: AbortSignal | undefined
}

export interface TimedOptions extends CallOptions {
  /**
   * How long the call may take, with all its keys, 1 to 600,000; in a scan each request for a part
   * of a page.
   */
  timeoutMs?: number | undefined
}

export interface LevelOptions extends TimedOptions {
  level?: Level | undefined
}

export interface ReadOptions extends LevelOptions {
  /** In a strong bucket: what any one owner has, which is quick and may be old. */
  stale?: boolean | undefined
}

export interface ExpiryOptions {
  /** How long the value lives; `Infinity`: until it is overwritten or deleted. */
  ttlMs?: number | undefined
  /** When it expires, in milliseconds since 1970. Not together with `ttlMs`. */
  expiresAtMs?: number | Date | undefined
}

export interface WriteOptions extends LevelOptions, ExpiryOptions {
  /** What a read or a write of this key gave, in a bucket of mode `siblings`. */
  context?: Uint8Array | null | undefined
}

export interface DeleteOptions extends LevelOptions {
  context?: Uint8Array | null | undefined
}

export interface TouchOptions extends LevelOptions, ExpiryOptions {}
export interface ConditionOptions extends TimedOptions, ExpiryOptions {}

/** The TTL or expiry time applies only if the key is new. */
export interface IncrementOptions extends TimedOptions, ExpiryOptions {
  /** Reject with `Conflict` if the key is absent, instead of counting from 0. */
  mustExist?: boolean | undefined
}

export interface LockOptions extends CallOptions {
  /** How long to wait for the lock. 0 makes one attempt, and `Infinity` waits without limit. */
  timeoutMs?: number | undefined
}

export interface ScanOptions extends LevelOptions {
  /** Only keys that start with this, of at most 4,096 bytes. The servers still read all keys. */
  prefix?: Key | undefined
  /** Entries that are fetched at a time, at most 1,024. */
  pageEntries?: number | undefined
  /** Where to begin: the cursor of an earlier scan. */
  cursor?: string | null | undefined
}

export interface CreateBucketOptions extends CallOptions {
  mode?: Mode | undefined
  replicas?: number | undefined
  durability?: Durability | undefined
  readLevel?: Level | undefined
  writeLevel?: Level | undefined
  ttlMs?: number | undefined
  merge?: Merge | undefined
  /** How long tombstones and expired records are kept: 10 seconds to 365 days. */
  graceMs?: number | undefined
  /** The limit on the keys and values in one copy of the bucket: at least 1,024. */
  maxBytes?: number | undefined
  /** Evict values at `maxBytes` instead of refusing writes. Only for mode `lww`. */
  evict?: boolean | undefined
  /** A size in bytes. It sets `maxBytes`, `evict` and the other defaults that suit a cache. */
  cache?: number | undefined
  /** The home regions: the bucket is stored only there. The default is every region. */
  regions?: readonly string[] | undefined
}

export interface SetBucketOptions extends CallOptions {
  readLevel?: Level | undefined
  writeLevel?: Level | undefined
  ttlMs?: number | undefined
  /** How long tombstones and expired records are kept: 10 seconds to 365 days. */
  graceMs?: number | undefined
  /** The new size limit. `Infinity` removes it. */
  maxBytes?: number | undefined
  /** Whether to evict values at the limit. `false` turns the limit into a quota. */
  evict?: boolean | undefined
  /** The home regions, if that moves no data. `['current']` keeps it out of future regions. */
  regions?: readonly string[] | undefined
}

export interface ConnectOptions extends CallOptions {
  /**
   * The profile's file; else `$ANNULET_PROFILE`, else `.annulet/profile.toml` here or above. A
   * worker without this variable, also one that removes it, goes by that of the process.
   */
  profile?: string | undefined
  /** `annulet://HOST:PORT,HOST:PORT/BUCKET?ca=..&cert=..&key=..`; else `$ANNULET_URL`. */
  url?: string | undefined
  /** Some nodes of the cluster, each `host:port`: 1 to 16,384. */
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
  connectTimeoutMs?: number | undefined
  /** How long an operation may take that names no timeout, 1 to 600,000. */
  timeoutMs?: number | undefined
  /** The level of operations that name none. */
  level?: Level | undefined
  zone?: string | undefined
  region?: string | undefined
  connectionsMax?: number | undefined
  idleAfterMs?: number | undefined
  /** One read at level `one` in so many looks whether the other owners agree; 0: none. */
  checkOneIn?: number | undefined
  /** Fail calls at once after their replicas have been unreachable for `timeoutMs`. */
  circuitBreaker?: boolean | undefined
}

/**
 * Connects to the cluster that the options, the environment or a profile name. Connect once in a
 * program and keep the client. It is rejected as `Timeout` if the files cannot be read within five
 * seconds, and as `Unavailable` if no server answers within five more or `connectTimeoutMs`.
 */
export declare function connect(options?: ConnectOptions): Promise<Client>

/**
 * What a value of a bucket with merge `counter` comes to: 0 where there is none. Beyond 2^53 it is
 * the nearest number that JavaScript has.
 */
export declare function counterTotal(value: Uint8Array | null | undefined): number

/**
 * The value with an amount added, which may be negative. Any number of callers and processes may
 * add to one value at the same time: all counts.
 *
 * ```js
 * const entry = await likes.get('post:1')
 * const value = counterAdd(entry?.value, 1)
 * await likes.put('post:1', value, { context: entry?.context })
 * ```
 */
export declare function counterAdd(value: Uint8Array | null | undefined, amount: number): Buffer

/** The elements of a value of a bucket with merge `union`, each once: none where there is none. */
export declare function setElements(value: Uint8Array | null | undefined): Buffer[]

/**
 * The value that holds these elements, up to 65,536; one that comes twice is there once.
 *
 * ```js
 * const entry = await tags.get('post:1')
 * const value = setOf([...setElements(entry?.value), 'new'])
 * await tags.put('post:1', value, { context: entry?.context })
 * ```
 */
export declare function setOf(elements: Iterable<Key>): Buffer

/** A client of one cluster. */
export declare class Client implements AsyncDisposable {
  private constructor()
  /** A bucket. Asks no server: one that does not exist is found out by the first call. */
  bucket(name: string): Bucket
  /** The name of the bucket in the URL or profile, else `default`. */
  defaultBucket(): string
  /** Somebody who is never shown anything older than what they have written or seen. */
  session(): Session
  /** A session that goes on from `toBytes` of another one. */
  sessionFrom(token: Uint8Array): Session
  /** Makes a bucket. Needs the role `admin`. */
  createBucket(name: string, options?: CreateBucketOptions): Promise<BucketPolicy>
  /** Changes a bucket's policy. Needs the role `admin`. */
  setBucket(name: string, options?: SetBucketOptions): Promise<BucketPolicy>
  /** Deletes a bucket with all that is in it, for good. Needs the role `admin`. */
  deleteBucket(name: string, options?: CallOptions): Promise<void>
  /** The buckets of the cluster. */
  buckets(options?: CallOptions): Promise<BucketPolicy[]>
  /** What this client has done so far, by names. */
  statistics(): Record<string, number>
  /**
   * Ends the client: later calls are rejected as `Closed`, calls under way go on to their end. What
   * an `update` or a multi-call of many keys has not begun by then fails as well.
   */
  close(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/** A session of a client. */
export declare class Session {
  private constructor()
  /** A bucket in which this session reads and writes. */
  bucket(name: string): Bucket
  /** What another process needs to go on, at most 64 KiB. */
  toBytes(options?: CallOptions): Promise<Buffer>
}

/** A bucket of a cluster. */
export declare class Bucket {
  private constructor()
  readonly name: string
  /** The entry under a key; `null` if there is none or it has expired. */
  get(key: Key, options?: ReadOptions): Promise<Entry | null>
  /**
   * As `get` in a bucket of mode `siblings`; where concurrent values stand unmerged, `resolve` is
   * called with all of them and gives the entry's value.
   */
  getMerged(
    key: Key,
    resolve: (values: Buffer[]) => Value | Promise<Value>,
    options?: LevelOptions,
  ): Promise<Entry | null>
  /** Whether a key has a value that has not expired. The value is not sent. */
  exists(key: Key, options?: ReadOptions): Promise<boolean>
  /** Stores a value under a key, in place of what was there. */
  put(key: Key, value: Value, options?: WriteOptions): Promise<Written>
  /** As `put`, with the value serialized by `JSON.stringify`. */
  putJson(key: Key, value: unknown, options?: WriteOptions): Promise<Written>
  /** Removes what is under a key. Removing what is not there is no error. */
  delete(key: Key, options?: DeleteOptions): Promise<Written>
  /**
   * Deletes a key, and returns whether it had a value. The answer is exact in a strong bucket.
   * Elsewhere it is approximate, because it comes from a read before the delete.
   */
  remove(key: Key, options?: LevelOptions): Promise<boolean>
  /**
   * Deletes every key that starts with a non-empty prefix, and returns how many it found. It is not
   * atomic: keys written meanwhile may survive. The timeout applies to each page.
   */
  deletePrefix(prefix: Key, options?: LevelOptions): Promise<number>
  /** As `deletePrefix`, for every key of the bucket. The role `client` is enough. */
  clear(options?: LevelOptions): Promise<number>
  /**
   * Adds to a signed 64-bit counter in a strong bucket, and returns its new value. The counter is
   * stored as decimal text and keeps its expiry. Overflow or another value is `InvalidInput`.
   */
  increment(key: Key, by: number | bigint, options?: IncrementOptions): Promise<bigint>
  /** As `increment`, and also returns when the counter expires. */
  incrementDetailed(key: Key, by: number | bigint, options?: IncrementOptions): Promise<Count>
  /**
   * Acquires the lock `name` in a strong bucket, or rejects with `Conflict` if it is still held
   * after the timeout. If its holder dies, it is free again after `ttlMs`: 100 ms to 24 hours.
   */
  lock(name: Key, ttlMs: number, options?: LockOptions): Promise<Lock>
  /**
   * Gives a value a new time to live without sending it; `null` if there is no value. Without a
   * time it is that of the bucket, and `InvalidInput` if the bucket has none.
   */
  touch(key: Key, options?: TouchOptions): Promise<Written | null>
  /** Stores a value in place of one of this version, in a strong bucket. */
  putIfVersion(
    key: Key,
    value: Value,
    version: string,
    options?: ConditionOptions,
  ): Promise<Written>
  /** Stores a value under a key that has none, in a strong bucket. */
  putIfAbsent(key: Key, value: Value, options?: ConditionOptions): Promise<Written>
  /** Removes a value of this version, in a strong bucket. */
  deleteIfVersion(key: Key, version: string, options?: TimedOptions): Promise<Written>
  /**
   * Changes a value by a function of it, in a strong bucket: `change` is called anew with the
   * newest value until nobody else changed it meanwhile. `null` stands for no value, before and
   * after. The timeout is for all tries together.
   */
  update(
    key: Key,
    change: (value: Buffer | null) => Value | null | Promise<Value | null>,
    options?: ConditionOptions,
  ): Promise<Written | null>
  /** What became of a write of unknown outcome in a strong bucket. */
  resolve(
    key: Key,
    opId: string,
    options?: CallOptions,
  ): Promise<{ outcome: 'applied' | 'not_applied' | 'forgotten'; version: string | null }>
  /** Gets many keys: an entry, `null` or an error for each, in order. */
  multiGet(keys: Iterable<Key>, options?: ReadOptions): Promise<(Entry | AnnuletError | null)[]>
  /** Puts many values: what was written or an error for each, in order. */
  multiPut(
    entries: Iterable<readonly [Key, Value]>,
    options?: TouchOptions,
  ): Promise<(Written | AnnuletError)[]>
  /** Deletes many keys: what was written or an error for each, in order. */
  multiDelete(keys: Iterable<Key>, options?: LevelOptions): Promise<(Written | AnnuletError)[]>
  /** Goes through all keys of the bucket. */
  scan(options?: ScanOptions): Scan<Buffer>
  /** Goes through all keys of the bucket with their values. */
  scanEntries(options?: ScanOptions): Scan<ScanEntry>
  /**
   * A handle of this bucket with a new near cache of at most `maxBytes` (at least 1,024). Its `get`
   * and `multiGet` may return the result of a read that started up to `maxStaleMs` ago (1 ms to 24
   * hours), but always reflect this client's completed writes. Create the handle once and keep it.
   */
  cached(maxStaleMs: number, maxBytes: number): Bucket
  /**
   * Iterates over the current state of a key and then later ones. It may skip states, but never
   * returns to an older one. Aborting the signal closes the watch, and the loop throws its reason.
   */
  watch(key: Key, options?: CallOptions): Watch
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
 * A scan. It is no snapshot: a key that is there throughout comes exactly once, one that is written
 * or deleted meanwhile may come or not.
 */
export declare class Scan<T> implements AsyncIterableIterator<T> {
  private constructor()
  /**
   * Where a later scan of this bucket goes on: at the page that this one is in the middle of, of
   * which all comes again, what was given of it too. `null`: at the beginning, or everything was
   * given: see `isOver`.
   */
  readonly cursor: string | null
  /** Whether everything was given. */
  readonly isOver: boolean
  next(): Promise<IteratorResult<T, undefined>>
  return(): Promise<IteratorResult<T, undefined>>
  [Symbol.asyncIterator](): this
}
