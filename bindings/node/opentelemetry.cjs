// @ts-check
'use strict'
// OpenTelemetry spans. opentelemetry.d.ts documents them.
//
// The methods are wrapped from here, so an application that does not trace runs no tracing code.

const { AnnuletError, Bucket, Client, Lock } = require('./index.cjs')
const { version } = require('./package.json')

/** @import { Span, Tracer, TracerProvider } from './opentelemetry.js' */
/** @typedef {(this: any, ...args: any[]) => any} Method */
/** @typedef {(method: Method, operation: string) => Method} Wrap */

/** `SpanKind.CLIENT` and `SpanStatusCode.ERROR`: the package does not depend on OpenTelemetry. */
const [KIND_CLIENT, STATUS_ERROR] = [2, 2]
const BATCHES = ['multiGet', 'multiPut', 'multiDelete']
const SCANS = ['scan', 'scanEntries']
const ADMINISTRATION = [
  'createBucket', 'setBucket', 'deleteBucket', 'buckets',
  'moveBucket', 'cancelBucketMove', 'bucketMoveStatus', 'eraseDeletedBuckets', 'erasureStatus',
]
/** For these, `Conflict` is an answer: the condition does not hold, or the lock is taken. */
const CONDITIONAL = [
  'deleteIfVersion', 'increment', 'incrementDetailed', 'lock', 'putIfAbsent', 'putIfVersion',
]
const ORIGIN = Symbol.for('annulet.origin')
/** `putJson` calls `put`, which records its span. `cached` and `watch` only create a handle. */
const UNTRACED = ['constructor', 'name', 'putJson', 'cached', 'watch']

/** @type {Tracer | undefined} */
let tracer
/** @type {(() => void)[]} */
const restorers = []
/** @type {WeakMap<object, any>} */
const bucketOfLock = new WeakMap()

/** @param {TracerProvider} provider */
function instrument(provider) {
  if (typeof provider?.getTracer !== 'function') {
    throw new TypeError('the argument must be `trace` of @opentelemetry/api, or a tracer provider')
  }
  uninstrument()
  tracer = provider.getTracer('annulet', version)
  for (const name of Object.getOwnPropertyNames(Bucket.prototype)) {
    if (SCANS.includes(name)) patch(Bucket, name, tracedScan)
    else if (!UNTRACED.includes(name)) patch(Bucket, name, traced((bucket) => bucket.name))
  }
  for (const name of ADMINISTRATION) patch(Client, name, traced((_, [bucket]) => bucket))
  patch(Lock, 'release', traced((lock) => bucketOfLock.get(lock)?.name))
}

function uninstrument() {
  tracer = undefined
  for (const restore of restorers.splice(0)) restore()
}

/**
 * @param {{ prototype: any }} type
 * @param {string} name
 * @param {Wrap} wrap
 */
function patch({ prototype }, name, wrap) {
  const original = prototype[name]
  prototype[name] = wrap(original, name)
  restorers.push(() => (prototype[name] = original))
}

/**
 * Wraps a method that returns a promise.
 *
 * @param {(target: any, args: any[]) => string | undefined} bucketOf
 * @returns {Wrap}
 */
function traced(bucketOf) {
  return (method, operation) => {
    const isBatch = BATCHES.includes(operation)
    return async function (...args) {
      const bucket = bucketOf(this, args)
      const span = start(operation, bucket, this instanceof Lock ? bucketOfLock.get(this) : this)
      let result
      try {
        result = await method.apply(this, args)
        if (result instanceof Lock) bucketOfLock.set(result, this)
        return result
      } catch (error) {
        if (error instanceof AnnuletError) result = Reflect.get(error, 'results') ?? undefined
        const isConflict = error instanceof AnnuletError && error.code === 'Conflict'
        if (isConflict && CONDITIONAL.includes(operation)) {
          span?.setAttribute('db.response.status_code', 'Conflict')
        } else fail(span, error)
        throw error
      } finally {
        if (isBatch) describeBatch(span, result)
        span?.end()
      }
    }
  }
}

/**
 * Wraps a method that returns a scan. The span lasts as long as the loop over it.
 *
 * @type {Wrap}
 */
function tracedScan(method, operation) {
  return function (...args) {
    const scan = method.apply(this, args)
    const [next, leave] = [scan.next.bind(scan), scan.return.bind(scan)]
    /** @type {Span | undefined} */
    let span
    const end = () => {
      span?.end()
      span = undefined
    }
    scan.next = async () => {
      if (!scan.isOver) span ??= start(operation, this.name, this)
      try {
        const step = await next()
        if (scan.isOver) end()
        return step
      } catch (error) {
        fail(span, error)
        end()
        throw error
      }
    }
    scan.return = (/** @type {unknown} */ value) => {
      end()
      return leave(value)
    }
    return scan
  }
}

/**
 * @param {string} operation
 * @param {unknown} bucket
 * @param {any} source The client or bucket.
 */
function start(operation, bucket, source) {
  const [cluster, host, port] = source?.[ORIGIN]() ?? []
  const hasBucket = typeof bucket === 'string'
  const attributes = {
    'db.system.name': 'annulet',
    'db.operation.name': operation,
    ...(hasBucket && { 'db.collection.name': bucket }),
    ...(cluster && { 'db.namespace': cluster }),
    ...(host && { 'server.address': host, 'server.port': port }),
  }
  const name = hasBucket ? `${operation} ${bucket}` : operation
  return tracer?.startSpan(name, { kind: KIND_CLIENT, attributes })
}

/**
 * Counts the results rather than the keys, which may come from an iterator.
 *
 * @param {Span | undefined} span
 * @param {unknown[]} [results]
 */
function describeBatch(span, results = []) {
  if (results.length > 1) span?.setAttribute('db.operation.batch.size', results.length)
  const error = results.find((result) => result instanceof AnnuletError)
  if (error !== undefined) fail(span, error)
}

/**
 * Records only the type of an error, because its message may contain a key or a value.
 *
 * @param {Span | undefined} span
 * @param {unknown} error
 */
function fail(span, error) {
  const name = Error.isError(error) ? error.name : '_OTHER'
  span?.setAttribute('error.type', error instanceof AnnuletError ? error.code : name)
  span?.setStatus({ code: STATUS_ERROR })
}

module.exports = { instrument, uninstrument }
