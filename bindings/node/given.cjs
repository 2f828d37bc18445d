'use strict'
// What users give, checked for its type; what it may be is the core's business.

const { isBoxedPrimitive, isDate, isMap, isSet, isUint8Array } = require('node:util').types

const NOTHING = new Uint8Array(0)

function kind(given) {
  if (given === null) return 'null'
  return typeof given === 'object' ? (given.constructor?.name ?? 'an object') : typeof given
}

function wrong(what, given) {
  return new TypeError(`${what}, not ${kind(given)}`)
}

/**
 * Whether something is bytes. Those whose memory was transferred to another thread, or cut off,
 * look as if there were none: to store that would lose what was in them.
 */
function areBytes(given) {
  if (!isUint8Array(given)) return false
  if (given.length > 0) return true
  try {
    // Copies nothing, but only from memory that is there.
    NOTHING.set(given)
  } catch (cause) {
    throw new TypeError('the buffer was transferred: copy the bytes before the transfer', { cause })
  }
  return true
}

/**
 * Text that has a UTF-8. Half of a surrogate pair has none, and would cross over as the same
 * character whichever it is: two keys would be one.
 */
function wellFormed(what, given, instead = '') {
  if (given.isWellFormed()) return given
  const why = 'an unpaired surrogate, which UTF-8 cannot encode'
  throw new TypeError(`${what} has ${why}: split strings only between code points${instead}`)
}

/** A key: a string, which stands for its UTF-8, or bytes. */
function key(given) {
  if (typeof given === 'string') return wellFormed('a key', given, ', or pass bytes')
  if (areBytes(given)) return given
  throw wrong('a key must be a string or a Uint8Array', given)
}

function keys(given) {
  if (typeof given === 'string' || isUint8Array(given) || given?.[Symbol.iterator] === undefined) {
    throw wrong('keys must be an array or iterable of keys', given)
  }
  return packed([...given].map(key))
}

/** Several texts and bytes as one, each behind its length: crossing over one by one costs. */
function packed(pieces) {
  let most = 0
  // A unit of a text takes three bytes at the most.
  for (const piece of pieces) most += 4 + piece.length * (typeof piece === 'string' ? 3 : 1)
  const all = Buffer.allocUnsafe(most)
  let end = 0
  for (const piece of pieces) {
    const at = end + 4
    if (typeof piece === 'string') {
      end = at + write(all, at, piece)
    } else {
      all.set(piece, at)
      end = at + piece.length
    }
    const length = end - at
    for (let byte = 0; byte < 4; byte++) all[at - 4 + byte] = length >>> (8 * byte)
  }
  return all.subarray(0, end)
}

/** Writes a text as UTF-8, and says how long that is. A short one is not worth a call of Node's. */
function write(bytes, at, text) {
  if (text.length > 32) return bytes.write(text, at)
  for (let unit = 0; unit < text.length; unit++) {
    const code = text.charCodeAt(unit)
    if (code > 0x7f) return bytes.write(text, at)
    bytes[at + unit] = code
  }
  return text.length
}

/** A value: bytes, or a string, which stands for its UTF-8. */
function value(given) {
  if (areBytes(given)) return given
  if (typeof given === 'string') return Buffer.from(wellFormed('a value', given, ', or pass bytes'))
  const { message } = wrong('a value must be a string, a Buffer or a Uint8Array', given)
  throw new TypeError(`${message}: to store it as JSON, use \`putJson\``)
}

/** A value as JSON. */
function json(given) {
  const made = JSON.stringify(given, refuseLoss)
  if (made === undefined) throw wrong('a value must be representable as JSON', given)
  return Buffer.from(made)
}

/** A replacer that refuses what `JSON.stringify` would write as `null` or without its contents. */
function refuseLoss(name, part) {
  if (typeof part === 'number' && !Number.isFinite(part)) {
    throw new TypeError(`JSON has no number ${part}: store it as text, or use null`)
  }
  // `part` is the result of `toJSON`.
  if (part === null && isDate(this[name])) {
    throw new TypeError('JSON has no invalid date: pass a valid one, or use null')
  }
  if (typeof part !== 'object' || part === null || !losesContents(part)) return part
  const advice = 'convert it to an array, a plain object or text first, or give it `toJSON`'
  throw new TypeError(`JSON would lose the contents of this ${kind(part)}: ${advice}`)
}

/** Whether an object keeps its contents outside its enumerable properties. */
function losesContents(part) {
  if (Array.isArray(part) || isBoxedPrimitive(part) || ArrayBuffer.isView(part)) return false
  if (isMap(part) || isSet(part) || Error.isError(part) || part instanceof Error) return true
  // A plain object of another realm has another `Object.prototype`.
  const isPlain = Object.getPrototypeOf(Object.getPrototypeOf(part) ?? part) === null
  const isBuiltIn = Object.prototype.toString.call(part) !== '[object Object]'
  return (isBuiltIn || !isPlain) && Object.keys(part).length === 0
}

/** A value that Annulet encoded, which is never text. */
function encoded(given) {
  if (areBytes(given)) return given
  throw wrong('a value must be a Buffer or a Uint8Array', given)
}

/** Such a value, if there is one. */
function stored(given) {
  return given === undefined || given === null ? undefined : encoded(given)
}

/** Elements of a set, which are what keys are. */
function elements(given) {
  if (typeof given === 'string' || isUint8Array(given) || given?.[Symbol.iterator] === undefined) {
    throw wrong('elements must be an array or iterable of elements', given)
  }
  return packed([...given].map(key))
}

/** What is added to a counter. */
function amount(given) {
  if (given === undefined) throw wrong('an amount must be an integer', given)
  return whole('an amount', given)
}

/** The amount of an increment, as a `bigint` of 64 bits. */
function amount64(given) {
  if (typeof given !== 'bigint') return BigInt(amount(given))
  if (BigInt.asIntN(64, given) === given) return given
  throw new RangeError('an amount must be a signed 64-bit integer')
}

function size(name, given) {
  if (typeof given === 'number') return given
  throw wrong(`${name} must be a number`, given)
}

/** Milliseconds, from a number or a `Temporal.Duration`. */
function duration(name, given) {
  if (temporalType(given) !== 'Duration') return size(name, given)
  if (given.years === 0 && given.months === 0 && given.weeks === 0) {
    return given.total('milliseconds')
  }
  throw new RangeError(`${name} has years, months or weeks: pass days or shorter units`)
}

function optionalDuration(name, given) {
  return given === undefined ? undefined : duration(name, given)
}

/** By its tag, which the values of a polyfill have too. */
function temporalType(given) {
  if (typeof given !== 'object') return undefined
  return /^Temporal\.(\w+)$/.exec(given?.[Symbol.toStringTag])?.[1]
}

function strings(name, given) {
  if (given === undefined) return undefined
  if (!Array.isArray(given)) throw wrong(`${name} must be an array of strings`, given)
  return Array.from(given, (one) => words(`an element of ${name}`, one))
}

/** Pairs of addresses, from a `Map`, an array of pairs or a plain object. */
function addressMap(name, given) {
  if (given === undefined) return undefined
  if (given === null || typeof given !== 'object' || ArrayBuffer.isView(given)) {
    throw wrong(`${name} must be an object, a Map or an array of pairs`, given)
  }
  return Array.from(Symbol.iterator in given ? given : Object.entries(given), (pair) => {
    if (!Array.isArray(pair) || pair.length !== 2) {
      throw wrong(`an entry of ${name} must be an [advertised, dial] pair`, pair)
    }
    return [words('an address', pair[0]), words('an address', pair[1])]
  })
}

/** Keys and values in turn, of a `Map` or pairs. */
function entries(given) {
  if (given?.[Symbol.iterator] === undefined || typeof given === 'string') {
    throw wrong('entries must be a Map or an array of pairs', given)
  }
  const turns = []
  for (const pair of given) {
    if (!Array.isArray(pair) || pair.length !== 2) {
      throw wrong('an entry must be a [key, value] pair', pair)
    }
    turns.push(key(pair[0]), value(pair[1]))
  }
  return packed(turns)
}

function text(name, given) {
  return given === undefined ? undefined : words(name, given)
}

function words(name, given) {
  if (typeof given === 'string') return wellFormed(name, given)
  throw wrong(`${name} must be a string`, given)
}

function number(name, given) {
  if (given === undefined || typeof given === 'number') return given
  throw wrong(`${name} must be a number`, given)
}

function whole(name, given) {
  if (given === undefined || Number.isSafeInteger(given)) return given
  if (typeof given === 'number') throw new RangeError(`${name} must be an integer, not ${given}`)
  throw wrong(`${name} must be an integer`, given)
}

function moment(name, given) {
  const type = temporalType(given)
  if (type === undefined) return number(name, isDate(given) ? given.getTime() : given)
  if (type === 'Instant' || type === 'ZonedDateTime') return given.epochMilliseconds
  throw wrong(`${name} must be a number, a Date, an Instant or a ZonedDateTime`, given)
}

function flag(name, given) {
  if (given === undefined) return false
  if (typeof given === 'boolean') return given
  throw wrong(`${name} must be true or false`, given)
}

/** For an option whose absence is not the same as `false`. */
function optionalFlag(name, given) {
  return given === undefined ? undefined : flag(name, given)
}

function optionalKey(_, given) {
  return given === undefined ? undefined : key(given)
}

function bytes(name, given) {
  if (given === undefined || given === null) return undefined
  if (areBytes(given)) return given
  throw wrong(`${name} must be a Buffer or a Uint8Array`, given)
}

function signal(name, given) {
  if (given === undefined || given instanceof AbortSignal) return given
  throw wrong(`${name} must be an AbortSignal`, given)
}

function called(name, given) {
  if (typeof given === 'function') return given
  throw wrong(`${name} must be a function`, given)
}

const TAKERS = {
  acrossGroups: flag,
  addressMap,
  ca: text,
  cache: number,
  cert: text,
  checkOneIn: whole,
  circuitBreaker: flag,
  connectTimeoutMs: optionalDuration,
  connectionsMax: whole,
  context: bytes,
  // As a scan tells it: `null` is the beginning.
  cursor: (name, given) => text(name, given ?? undefined),
  durability: text,
  evict: optionalFlag,
  expiresAtMs: moment,
  failover: flag,
  graceMs: optionalDuration,
  groupBy: text,
  groupMaxBytes: number,
  idleAfterMs: optionalDuration,
  ifAbsent: flag,
  keepTtl: flag,
  key: text,
  lazy: flag,
  level: text,
  limit: whole,
  locks: text,
  maxBytes: number,
  maxStaleMs: optionalDuration,
  merge: text,
  mode: text,
  mustExist: flag,
  pageEntries: whole,
  prefix: optionalKey,
  profile: text,
  readLevel: text,
  region: text,
  regions: strings,
  replicas: whole,
  reverse: flag,
  seeds: strings,
  signal,
  stale: flag,
  startAfter: (name, given) => optionalKey(name, given ?? undefined),
  throwOnError: optionalFlag,
  timeoutMs: optionalDuration,
  ttlMs: optionalDuration,
  url: text,
  waitMs: optionalDuration,
  writeLevel: text,
  zone: text,
}

/** Makes what takes an object of these options, and refuses others: a misspelt one is no default. */
function options(...names) {
  const takers = new Map(names.map((name) => [name, TAKERS[name]]))
  const defaults = {}
  for (const [name, take] of takers) defaults[name] = take(name, undefined)
  // Copying a frozen object takes far longer.
  const none = Object.freeze({ ...defaults })
  return (given) => {
    if (given === undefined) return none
    // Bytes have a property for each of them: to list those takes seconds, or all memory.
    if (given === null || typeof given !== 'object' || ArrayBuffer.isView(given)) {
      throw wrong('options must be an object', given)
    }
    const taken = { ...defaults }
    for (const name in given) {
      const take = takers.get(name)
      if (take === undefined) {
        throw new TypeError(`unknown option \`${name}\`; valid options: ${names.join(', ')}`)
      }
      taken[name] = take(name, given[name])
    }
    if (Object.getPrototypeOf(given) !== Object.prototype) {
      // Accessors of a class are not listed.
      for (const [name, take] of takers) taken[name] = take(name, given[name])
    }
    return taken
  }
}

/** The facade's name of each option. */
const FIELDS = new Map(
  Object.keys(TAKERS).map((name) => [name, name.replace(/[A-Z]/g, '_$&').toLowerCase()]),
)

/** Lists names and values in turn: the `others`, then the checked options that are set. */
function request(options, others = {}) {
  const turns = []
  for (const name of Object.keys(others)) turns.push(name, others[name])
  for (const name of Object.keys(options)) {
    const option = options[name]
    if (option !== undefined && name !== 'signal') turns.push(FIELDS.get(name), option)
  }
  return turns
}

/** The options of `connect`, which the adapters take too. */
const connecting = options(
  'profile',
  'url',
  'seeds',
  'ca',
  'cert',
  'key',
  'addressMap',
  'lazy',
  'connectTimeoutMs',
  'timeoutMs',
  'level',
  'zone',
  'region',
  'connectionsMax',
  'idleAfterMs',
  'checkOneIn',
  'circuitBreaker',
  'failover',
  'signal',
)

module.exports = {
  amount,
  amount64,
  called,
  connecting,
  duration,
  elements,
  encoded,
  entries,
  flag,
  json,
  key,
  keys,
  options,
  packed,
  request,
  size,
  stored,
  value,
  words,
}
