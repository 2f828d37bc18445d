'use strict'
// Reads results as the native side writes them (`src/result_buffer.rs`): as bytes, which cost far less on
// their way than objects.

const { markAsUntransferable } = require('node:worker_threads')

const NOTHING = Buffer.alloc(0)
markAsUntransferable(NOTHING.buffer)
/** Makes a `Buffer` of a part of some memory, in a third of the time of `subarray`. */
const View = Buffer[Symbol.species]

class Parcel {
  #parts
  #next = 0
  /** The part that is being read, and where: no item lies in two. */
  #part = NOTHING
  #at = 0
  /** Its memory, and where it begins there: asking the part for them each time costs. */
  #memory = NOTHING.buffer
  #offset = 0

  constructor(parts) {
    this.#parts = parts
  }

  get isOver() {
    return this.#at === this.#part.length && this.#next === this.#parts.length
  }

  /** Passes over an item of so many bytes; where it begins in its part. */
  #pass(length) {
    if (this.#at === this.#part.length) {
      this.#part = this.#parts[this.#next++]
      this.#at = 0
      this.#memory = this.#part.buffer
      this.#offset = this.#part.byteOffset
      // Whoever transferred memory that is shared would take it from all other values in it.
      if (length < this.#part.length) markAsUntransferable(this.#memory)
    }
    const begins = this.#at
    this.#at += length
    return begins
  }

  flag() {
    const at = this.#pass(1)
    return this.#part[at] === 1
  }

  count() {
    const at = this.#pass(4)
    const part = this.#part
    return (part[at] | (part[at + 1] << 8) | (part[at + 2] << 16) | (part[at + 3] << 24)) >>> 0
  }

  number() {
    const at = this.#pass(8)
    return this.#part.readDoubleLE(at)
  }

  integer() {
    const at = this.#pass(8)
    return this.#part.readBigInt64LE(at)
  }

  /** Short ones share their memory, as Node's own do, and begin where numbers of any kind may. */
  bytes() {
    const length = this.count()
    if (length === 0) return NOTHING
    // At its end a part of their own follows.
    if (this.#at < this.#part.length) this.#at = (this.#at + 7) & ~7
    const at = this.#pass(length)
    return new View(this.#memory, this.#offset + at, length)
  }

  text() {
    const length = this.count()
    if (length === 0) return ''
    const at = this.#pass(length)
    return this.#part.utf8Slice(at, at + length)
  }

  /** A text that is known to be ASCII, which need not be decoded. */
  ascii() {
    const length = this.count()
    if (length === 0) return ''
    const at = this.#pass(length)
    return this.#part.latin1Slice(at, at + length)
  }

  maybe(read) {
    return this.flag() ? read(this) : null
  }

  list(read) {
    return this.several(this.count(), read)
  }

  several(count, read) {
    const list = new Array(count)
    for (let at = 0; at < list.length; at++) list[at] = read(this)
    return list
  }

  /** Something of the native side's. */
  handle() {
    return this.#parts[this.#next++]
  }
}

module.exports = { Parcel }
