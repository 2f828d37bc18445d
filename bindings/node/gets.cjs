'use strict'
// Gets that follow one another cross over to the native side together: crossing costs more than
// the rest of a get. There each is begun by itself.

const { packed } = require('./given.cjs')

/** Most that wait. */
const MOST = 256
/** Longest key that is worth another copy. */
const LONG = 1024

/** Those that wait, by their numbers and keys; all have this bucket and these options. */
let waiting = null

function joins(bucket, { level, timeoutMs, stale }) {
  if (waiting === null || waiting.bucket !== bucket || waiting.ids.length === MOST) return false
  const { options } = waiting
  return options.level === level && options.timeoutMs === timeoutMs && options.stale === stale
}

/** Notes the get of this number, to be begun by the next `handOver` at the latest. */
function add(bucket, id, key, options) {
  // Bytes may be changed once the caller has them back.
  if (typeof key !== 'string' || key.length > LONG) {
    bucket.get(id, key, options.level, options.timeoutMs, options.stale)
    return
  }
  if (!joins(bucket, options)) {
    handOver()
    waiting = { bucket, options, ids: [], keys: [] }
  }
  waiting.ids.push(id)
  waiting.keys.push(key)
}

/** Begins those that wait. */
function handOver() {
  if (waiting === null) return
  const { bucket, options, ids, keys } = waiting
  const { level, timeoutMs, stale } = options
  waiting = null
  if (ids.length === 1) bucket.get(ids[0], keys[0], level, timeoutMs, stale)
  else bucket.getEach(new Uint32Array(ids), packed(keys), level, timeoutMs, stale)
}

module.exports = { add, handOver }
