'use strict'
// What users get, read in the order in which the native side writes it (`src/values.rs`).

const { isUtf8 } = require('node:buffer')

/** Decodes a value as UTF-8, without replacing invalid bytes. */
function decoded(value) {
  if (value === null) throw new TypeError('the entry has no value: the scan was for keys only')
  if (!isUtf8(value)) throw new TypeError('the value is not UTF-8 text: use `value` for its bytes')
  return value.toString()
}

/** An escape, a quote, or an integer so long that a `number` may round it. */
const TOKENS = /\\.|"|(?<![\d.eE+-])-?\d{16,}(?![\d.eE])/g

/** Parses JSON, unless an integer would not be written back with the same digits. */
function parsed(json) {
  const value = JSON.parse(json)
  if (!/\d{16}/.test(json)) return value
  let isInString = false
  for (const [token] of json.matchAll(TOKENS)) {
    if (token === '"') isInString = !isInString
    else if (!isInString && String(Number(token)) !== token) {
      const advice = 'parse `text()` with a parser for big integers, or store it as a string'
      throw new RangeError(`the value has an integer that a number would round: ${advice}`)
    }
  }
  return value
}

/** An operation that failed: `code` says what to do, the message is for people. */
class AnnuletError extends Error {
  constructor(code, message, outcome = null, retryable = false, reason = null, opId = null) {
    super(outcome === null ? message : `${message} (outcome ${outcome})`)
    this.code = code
    this.outcome = outcome
    this.retryable = retryable
    this.reason = reason
    this.opId = opId
    // Not enumerable, so that a log of the error does not list every key's result.
    Object.defineProperty(this, 'results', { value: null, writable: true })
  }

  get name() {
    return 'AnnuletError'
  }
}

/** The error of a multi-key call, in whose `results` these `errors` are. */
function failedKeys(errors, results) {
  const [{ code, message, outcome, reason }] = errors
  const why = message.replace(/ \(outcome \w+\)$/, '')
  const isAlike = errors.length === results.length && errors.every((one) => one.outcome === outcome)
  const error = new AnnuletError(
    code,
    `${errors.length} of ${results.length} keys failed (see the error's \`results\`): ${why}`,
    outcome && (isAlike ? outcome : 'unknown'),
    errors.every((one) => one.retryable),
    reason,
  )
  error.results = results
  return error
}

/** Makes `value` throw, so that one sibling cannot pass for all of them. */
function hideValue(entry) {
  const why =
    `the key has ${entry.siblings.length} unmerged values: read the entry's \`siblings\`, or ` +
    'merge them with `getMerged`'
  const get = () => {
    throw new AnnuletError('Conflict', why)
  }
  Object.defineProperty(entry, 'value', { get, enumerable: false })
}

/** A value that was found. */
class Entry {
  constructor(parcel) {
    this.value = parcel.bytes()
    this.version = parcel.ascii()
    this.expiresAtMs = parcel.maybe(number)
    this.isMerged = parcel.flag()
    const count = parcel.count()
    this.siblings = count === 0 ? [this.value] : parcel.several(count, bytes)
    this.context = parcel.bytes()
    if (!this.isMerged) hideValue(this)
  }

  text() {
    return decoded(this.value)
  }

  json() {
    return parsed(this.text())
  }
}

/** A write that was done. */
class Written {
  constructor(parcel) {
    this.version = parcel.ascii()
    this.superseded = parcel.flag()
    this.context = parcel.maybe(bytes)
    this.siblings = parcel.count()
  }
}

/** A key that a scan found. */
class ScanEntry {
  constructor(parcel) {
    this.key = parcel.bytes()
    this.value = parcel.maybe(bytes)
    this.siblings = parcel.list(bytes)
    this.version = parcel.ascii()
    this.expiresAtMs = parcel.maybe(number)
    this.isMerged = parcel.flag()
    if (!this.isMerged && this.value !== null) hideValue(this)
  }

  text() {
    return decoded(this.value)
  }

  json() {
    return parsed(this.text())
  }
}

/** A bucket of a cluster. */
class BucketPolicy {
  constructor(parcel) {
    this.name = parcel.text()
    this.mode = parcel.text()
    this.replicas = parcel.count()
    this.durability = parcel.text()
    this.readLevel = parcel.text()
    this.writeLevel = parcel.text()
    this.ttlMs = parcel.maybe(number)
    this.merge = parcel.maybe(text)
    this.graceMs = parcel.number()
    this.maxBytes = parcel.maybe(number)
    this.evict = parcel.flag()
    this.regions = parcel.list(text)
    this.groupBy = parcel.maybe(text)
    this.groupMaxBytes = parcel.maybe(number)
  }
}

const bytes = (parcel) => parcel.bytes()
const flag = (parcel) => parcel.flag()
const handle = (parcel) => parcel.handle()
const nothing = () => undefined
const number = (parcel) => parcel.number()
const text = (parcel) => parcel.text()

const error = (parcel) => {
  const [code, message, outcome] = [parcel.text(), parcel.text(), parcel.maybe(text)]
  const [retryable, reason, opId] = [parcel.flag(), parcel.maybe(text), parcel.maybe(text)]
  return new AnnuletError(code, message, outcome, retryable, reason, opId)
}
const entry = (parcel) => new Entry(parcel)
const scanEntry = (parcel) => new ScanEntry(parcel)
const written = (parcel) => new Written(parcel)
const policy = (parcel) => new BucketPolicy(parcel)
const moveStatus = (parcel) => ({
  bucket: parcel.maybe(text),
  phase: parcel.text(),
  isCancelled: parcel.flag(),
  replicas: parcel.count(),
  regions: parcel.list(text),
  partitions: parcel.count(),
  partitionsLeft: parcel.count(),
  waitsFor: parcel.list(text),
  unreachable: parcel.list(text),
  unconfirmed: parcel.list(text),
  unconfirmedCount: parcel.count(),
})
const resolved = (parcel) => ({ outcome: parcel.text(), version: parcel.maybe(text) })
const count = (parcel) => [parcel.text(), parcel.number()]
const counter = (parcel) => ({ value: parcel.integer(), expiresAtMs: parcel.maybe(number) })
const page = (parcel) => ({ entries: parcel.list(scanEntry), cursor: parcel.maybe(text) })
const numberedPage = (parcel) => ({
  number: parcel.count(),
  page: page(parcel),
  isLast: parcel.flag(),
})
const watchEvent = (parcel) => ({
  state: parcel.text(),
  entry: parcel.maybe(entry),
  error: parcel.maybe(error),
})

/** What may not be there: `null`. */
const maybe = (read) => (parcel) => parcel.maybe(read)
const list = (read) => (parcel) => parcel.list(read)
/** Several results, an error standing in its place. */
const each = (read) => list((parcel) => (parcel.flag() ? read(parcel) : error(parcel)))

module.exports = {
  AnnuletError,
  BucketPolicy,
  Entry,
  ScanEntry,
  Written,
  failedKeys,
  /** What reads a result, by what it gives. */
  read: {
    bytes,
    counter,
    counterValue: (parcel) => counter(parcel).value,
    counts: list(count),
    entries: each(maybe(entry)),
    entry: maybe(entry),
    error,
    filled: entry,
    flag,
    handle,
    list: list(bytes),
    moveStatus,
    nothing,
    number,
    numberedPage,
    policies: list(policy),
    policy,
    resolved,
    siblings: maybe(list(bytes)),
    watchEvent: maybe(watchEvent),
    written,
    writtenEach: each(written),
    writtenIfAny: maybe(written),
    /** `null`: not done yet. */
    committed: maybe((parcel) => ({ written: parcel.maybe(written) })),
  },
}
