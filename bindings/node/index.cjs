'use strict'
// The client. What each call does is said in index.d.ts.

const native = require('./native.cjs')
const gets = require('./gets.cjs')
const { awaited, given, join, port, run, shown } = require('./calls.cjs')
const { counterAdd, counterTotal, setElements, setOf } = require('./merges.cjs')
const { called, connecting, entries, key, keys, options, value, words } = require('./given.cjs')
const { amount64, duration, encoded, json, request, size } = require('./given.cjs')
const { Lock, acquired } = require('./lock.cjs')
const { setLogger } = require('./log.cjs')
const { AnnuletError, BucketPolicy, Entry, ScanEntry, Written } = require('./values.cjs')
const { failedKeys, read } = require('./values.cjs')
const { Watch } = require('./watch.cjs')

const reading = options('level', 'timeoutMs', 'stale', 'signal')
const leveled = options('level', 'timeoutMs', 'signal')
const writing = options('ttlMs', 'expiresAtMs', 'context', 'level', 'timeoutMs', 'signal')
const deleting = options('context', 'level', 'timeoutMs', 'signal')
const prefixed = options('acrossGroups', 'level', 'timeoutMs', 'signal')
const touching = options('ttlMs', 'expiresAtMs', 'level', 'timeoutMs', 'signal')
const condition = options('ttlMs', 'expiresAtMs', 'timeoutMs', 'signal')
const updating = options('ttlMs', 'expiresAtMs', 'keepTtl', 'timeoutMs', 'signal')
const filling = options('ttlMs', 'locks', 'waitMs', 'level', 'timeoutMs', 'signal')
const plain = options('timeoutMs', 'signal')
const scanning = options(
  'prefix',
  'startAfter',
  'reverse',
  'limit',
  'pageEntries',
  'cursor',
  'level',
  'timeoutMs',
  'signal',
)
const watching = options('level', 'signal')
const aborting = options('signal')
const creating = options(
  'mode',
  'replicas',
  'durability',
  'readLevel',
  'writeLevel',
  'ttlMs',
  'merge',
  'graceMs',
  'maxBytes',
  'evict',
  'cache',
  'regions',
  'ifAbsent',
  'groupBy',
  'groupMaxBytes',
  'signal',
)
const setting = options(
  'readLevel',
  'writeLevel',
  'ttlMs',
  'graceMs',
  'maxBytes',
  'evict',
  'regions',
  'groupBy',
  'groupMaxBytes',
  'signal',
)
const moving = options('replicas', 'regions', 'signal')
const counting = options('ttlMs', 'expiresAtMs', 'timeoutMs', 'mustExist', 'signal')
const caching = options('maxStaleMs', 'maxBytes')
const multiGetting = options('level', 'timeoutMs', 'stale', 'throwOnError', 'signal')
const multiPutting = options('ttlMs', 'expiresAtMs', 'level', 'timeoutMs', 'throwOnError', 'signal')
const multiDeleting = options('level', 'timeoutMs', 'throwOnError', 'signal')

/** The method that tells `opentelemetry.cjs` the cluster of a client or bucket. */
const ORIGIN = Symbol.for('annulet.origin')

/** Options that were read already. */
const asRead = (options) => options

/** Runs a multi-key call like `run`, and rejects if a key fails. */
async function runMulti(take, given, show, start) {
  const options = take(given)
  const results = await run(asRead, options, show, start)
  if (options.throwOnError === false) return results
  const errors = results.filter((result) => result instanceof AnnuletError)
  if (errors.length === 0) return results
  throw failedKeys(errors, results)
}

class Scan {
  #native
  #options
  #show
  /** Entries of pages that are here, in turn with where their pages began. */
  #ready = []
  #at = 0
  #seen = 0
  #after
  #isOver = false

  constructor(scan, options, show) {
    this.#native = scan
    this.#after = options.cursor ?? null
    this.#options = options
    this.#show = show
  }

  get cursor() {
    return this.#at < this.#ready.length ? this.#ready[this.#at + 1] : this.#after
  }

  get isOver() {
    return this.#isOver && this.#at === this.#ready.length
  }

  async next() {
    try {
      // Before what is here already: the end of a page may look like the end of the scan.
      this.#options.signal?.throwIfAborted()
      while (this.#at === this.#ready.length) {
        if (this.#isOver) return { done: true, value: undefined }
        const seen = this.#seen
        const next = (id) => this.#native.nextPage(port, id, seen)
        this.#take(await run(asRead, this.#options, read.numberedPage, next))
      }
    } catch (error) {
      // A loop that ends by an error does not call `return`.
      this.#native.leave()
      throw error
    }
    const entry = this.#ready[this.#at]
    this.#at += 2
    return { done: false, value: this.#show(entry) }
  }

  /** Takes a page, unless another caller who asked for it has taken it before. */
  #take({ number, page, isLast }) {
    if (number !== this.#seen + 1) return
    this.#seen = number
    this.#ready = this.#ready.slice(this.#at)
    this.#at = 0
    for (const entry of page.entries) this.#ready.push(entry, this.#after)
    this.#after = page.cursor
    this.#isOver = isLast
  }

  async return(value) {
    this.#native.leave()
    return { done: true, value }
  }

  [Symbol.asyncIterator]() {
    return this
  }
}

class Bucket {
  #native
  #name
  #isCached = false

  constructor(bucket, name) {
    if (typeof bucket?.multiGet !== 'function') {
      throw new TypeError('use `client.bucket(name)` to get a Bucket')
    }
    this.#native = bucket
    this.#name = name
  }

  get name() {
    return this.#name
  }

  [ORIGIN]() {
    return this.#native.origin()
  }

  /** Makes a call of the facade. `others` checks its arguments, so that a wrong one rejects. */
  #call(name, take, given, show, others) {
    return run(take, given, show, (id, options) =>
      this.#native.call(id, name, request(options, others?.())),
    )
  }

  get(of, given) {
    if (this.#isCached) return this.#getCached(of, given)
    return join(reading, given, read.entry, (id, options) =>
      gets.add(this.#native, id, key(of), options),
    )
  }

  async #getCached(of, given) {
    const options = reading(given)
    options.signal?.throwIfAborted()
    const at = key(of)
    const hit = this.#native.hit(at, options.level, options.timeoutMs, options.stale)
    if (hit !== null) return shown(hit, read.entry)
    return await join(asRead, options, read.entry, (id) => gets.add(this.#native, id, at, options))
  }

  cached(first, second) {
    const { maxStaleMs, maxBytes } =
      typeof first === 'object' && second === undefined
        ? caching(first)
        : { maxStaleMs: first, maxBytes: second }
    const limits = [duration('maxStaleMs', maxStaleMs), size('maxBytes', maxBytes)]
    const bucket = new Bucket(given(this.#native.cached(...limits), read.handle), this.#name)
    bucket.#isCached = true
    return bucket
  }

  watch(of, options) {
    const { level, signal } = watching(options)
    return new Watch(given(this.#native.watch(key(of), level), read.handle), signal)
  }

  async getMerged(of, resolve, given_) {
    const options = leveled(given_)
    called('resolve', resolve)
    const at = () => ({ key: key(of) })
    const found = await this.#call('begin_merge', asRead, options, read.handle, at)
    const unmerged = shown(found.unmerged(), read.siblings)
    const merged =
      unmerged === null ? undefined : value(await awaited(resolve(unmerged), options.signal))
    return given(found.finish(merged), read.entry)
  }

  async getOrCompute(of, compute, given) {
    const options = filling(given)
    const { signal } = options
    called('compute', compute)
    signal?.throwIfAborted()
    const fill = this.#native.beginFill(request(options, { key: key(of) }))
    try {
      const hit = this.#isCached ? shown(fill.hit(), read.entry) : null
      const found = hit ?? (await run(asRead, options, read.entry, (id) => fill.value(port, id)))
      if (found !== null) return found
      const computed = value(await awaited(compute(), signal))
      return await run(asRead, options, read.filled, (id) => fill.commit(port, id, computed))
    } finally {
      fill.leave()
    }
  }

  exists(of, given) {
    return this.#call('exists', reading, given, read.flag, () => ({ key: key(of) }))
  }

  put(of, stored, given) {
    return run(writing, given, read.written, (id, options) => {
      const { ttlMs, expiresAtMs, context, level, timeoutMs } = options
      const at = key(of)
      return this.#native.put(
        id,
        at,
        value(stored),
        ttlMs,
        expiresAtMs,
        context,
        level,
        timeoutMs,
      )
    })
  }

  async putJson(of, stored, given) {
    return await this.put(of, json(stored), given)
  }

  delete(of, given) {
    return this.#call('delete', deleting, given, read.written, () => ({ key: key(of) }))
  }

  remove(of, given) {
    return this.#call('remove', leveled, given, read.flag, () => ({ key: key(of) }))
  }

  deletePrefix(prefix, given) {
    return this.#call('delete_prefix', prefixed, given, read.number, () => ({
      prefix: key(prefix),
    }))
  }

  deleteGroup(group, given) {
    return this.#call('delete_group', leveled, given, read.number, () => ({ group: key(group) }))
  }

  clear(given) {
    return this.#call('clear', leveled, given, read.number)
  }

  increment(of, by, given) {
    return this.#increment(of, by, given, read.counterValue)
  }

  incrementDetailed(of, by, given) {
    return this.#increment(of, by, given, read.counter)
  }

  #increment(of, by, given, show) {
    const operands = () => ({ key: key(of), by: amount64(by) })
    return this.#call('increment_detailed', counting, given, show, operands)
  }

  async lock(name, ttlMs, given) {
    const options = plain(given)
    const show = (parcel) => acquired(parcel.handle(), options.signal)
    const lease = () => ({ key: key(name), ttl_ms: duration('ttlMs', ttlMs) })
    return await this.#call('lock', asRead, options, show, lease)
  }

  touch(of, given) {
    return this.#call('touch', touching, given, read.writtenIfAny, () => ({ key: key(of) }))
  }

  putIfVersion(of, stored, version, given) {
    return this.#call('put_if_version', updating, given, read.written, () => ({
      key: key(of),
      value: value(stored),
      version: words('a version', version),
    }))
  }

  putIfAbsent(of, stored, given) {
    return this.#call('put_if_absent', condition, given, read.written, () => ({
      key: key(of),
      value: value(stored),
    }))
  }

  deleteIfVersion(of, version, given) {
    return this.#call('delete_if_version', plain, given, read.written, () => ({
      key: key(of),
      version: words('a version', version),
    }))
  }

  async update(of, change, given) {
    const options = updating(given)
    const at = { key: key(of) }
    called('change', change)
    const step = (show, start) => run(asRead, options, show, start)
    const steps = await this.#call('begin_update', asRead, options, read.handle, () => at)
    for (;;) {
      const found = await step(read.entry, (id) => steps.value(port, id))
      const next = await awaited(change(found === null ? null : found.value), options.signal)
      const stored = next === null ? undefined : value(next)
      const done = await step(read.committed, (id) => steps.commit(port, id, stored))
      if (done !== null) return done.written
    }
  }

  resolve(of, opId, given) {
    return this.#call('resolve', aborting, given, read.resolved, () => ({
      key: key(of),
      op_id: words('an operation id', opId),
    }))
  }

  multiGet(of, given) {
    return runMulti(multiGetting, given, read.entries, (id, { level, timeoutMs, stale }) =>
      this.#native.multiGet(id, keys(of), level, timeoutMs, stale),
    )
  }

  multiPut(stored, given) {
    return runMulti(multiPutting, given, read.writtenEach, (id, options) => {
      const { ttlMs, expiresAtMs, level, timeoutMs } = options
      return this.#native.multiPut(id, entries(stored), ttlMs, expiresAtMs, level, timeoutMs)
    })
  }

  multiDelete(of, given) {
    return runMulti(multiDeleting, given, read.writtenEach, (id, { level, timeoutMs }) =>
      this.#native.multiDelete(id, keys(of), level, timeoutMs),
    )
  }

  scan(given) {
    return this.#scan(true, scanning(given), (entry) => entry.key)
  }

  scanEntries(given) {
    return this.#scan(false, scanning(given), (entry) => entry)
  }

  #scan(keysOnly, options, show) {
    const scan = this.#native.scan(request(options, { keys_only: keysOnly }))
    return new Scan(given(scan, read.handle), options, show)
  }
}

class Session {
  #native

  constructor(session) {
    this.#native = session
  }

  bucket(name) {
    return new Bucket(given(this.#native.bucket(port, words('a name', name)), read.handle), name)
  }

  toBytes(given) {
    return run(aborting, given, read.bytes, (id) => this.#native.toBytes(port, id))
  }
}

/** The arguments of a call that names a bucket. */
const named = (name) => () => ({ name: words('a name', name) })

class Client {
  #native

  constructor(client) {
    this.#native = client
  }

  [ORIGIN]() {
    return this.#native.origin()
  }

  bucket(name) {
    return new Bucket(given(this.#native.bucket(port, words('a name', name)), read.handle), name)
  }

  /** As a bucket's `#call`. */
  #call(name, take, given, show, others) {
    return run(take, given, show, (id, options) =>
      this.#native.call(port, id, name, request(options, others?.())),
    )
  }

  defaultBucket() {
    return this.#native.defaultBucket()
  }

  session() {
    return new Session(given(this.#native.session(), read.handle))
  }

  sessionFrom(token) {
    return new Session(given(this.#native.sessionFrom(encoded(token)), read.handle))
  }

  createBucket(name, given) {
    return this.#call('create_bucket', creating, given, read.policy, named(name))
  }

  setBucket(name, given) {
    return this.#call('set_bucket', setting, given, read.policy, named(name))
  }

  deleteBucket(name, given) {
    return this.#call('delete_bucket', aborting, given, read.nothing, named(name))
  }

  moveBucket(name, given) {
    return this.#call('move_bucket', moving, given, read.nothing, named(name))
  }

  cancelBucketMove(name, given) {
    return this.#call('cancel_bucket_move', aborting, given, read.nothing, named(name))
  }

  bucketMoveStatus(name, given) {
    return this.#call('bucket_move_status', aborting, given, read.moveStatus, named(name))
  }

  eraseDeletedBuckets(given) {
    return this.#call('erase_deleted_buckets', aborting, given, read.nothing)
  }

  erasureStatus(given) {
    return this.#call('erasure_status', aborting, given, read.moveStatus)
  }

  buckets(given) {
    return this.#call('buckets', aborting, given, read.policies)
  }

  statistics() {
    return Object.fromEntries(given(this.#native.statistics(), read.counts))
  }

  close() {
    return run(aborting, undefined, read.nothing, (id) => this.#native.close(port, id))
  }
}

Client.prototype[Symbol.asyncDispose] = Client.prototype.close

const connected = (parcel) => new Client(parcel.handle())

function connect(given) {
  return run(connecting, given, connected, (id, options) => {
    // A worker has a copy of the environment, as has Jest: the native module does not see it.
    const variables = Object.keys(process.env)
      .filter((name) => name.startsWith('ANNULET_') && process.env[name])
      .map((name) => [name, String(process.env[name])])
    return native.connect(port, id, request(options), variables)
  })
}

module.exports = {
  AnnuletError,
  Bucket,
  BucketPolicy,
  Client,
  Entry,
  Lock,
  Scan,
  ScanEntry,
  Session,
  Watch,
  Written,
  connect,
  counterAdd,
  counterTotal,
  setElements,
  setLogger,
  setOf,
}
