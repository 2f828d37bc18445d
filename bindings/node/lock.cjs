// @ts-check
'use strict'
// A held lock. index.d.ts documents it.

const { port, run } = require('./calls.cjs')
const { options } = require('./given.cjs')
const { read } = require('./values.cjs')

/**
 * @typedef {object} NativeLock
 * @property {() => bigint} token
 * @property {() => boolean} isHeld
 * @property {(port: unknown, id: number) => void} release
 */

const none = options()

/**
 * The locks that are not released. A native lock is released when it is garbage-collected, which
 * must not happen just because the program no longer refers to it.
 *
 * @type {Set<NativeLock>}
 */
const held = new Set()
/** The size of `held` at which lost locks are next removed from it. */
let sweepAt = 0

class Lock {
  #native

  /** @param {NativeLock} lock */
  constructor(lock) {
    this.#native = lock
  }

  get token() {
    return this.#native.token()
  }

  get isHeld() {
    return this.#native.isHeld()
  }

  /** @returns {Promise<void>} */
  release() {
    held.delete(this.#native)
    const start = (/** @type {number} */ id) => this.#native.release(port, id)
    return run(none, undefined, read.nothing, start)
  }

  [Symbol.asyncDispose]() {
    return this.release()
  }
}

/**
 * Wraps a lock that was just acquired.
 *
 * @param {NativeLock} native
 * @param {AbortSignal | undefined} signal
 */
function acquired(native, signal) {
  if (held.size >= sweepAt) {
    for (const one of held) if (!one.isHeld()) held.delete(one)
    sweepAt = 2 * held.size + 1
  }
  held.add(native)
  const lock = new Lock(native)
  // The call was aborted too late to stop it, and its caller will never see the lock. If the
  // release fails, the core retries it.
  if (signal?.aborted) lock.release().catch(() => {})
  return lock
}

module.exports = { Lock, acquired }
