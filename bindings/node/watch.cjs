// @ts-check
'use strict'
// A watch of one key. index.d.ts documents it.

const { port, run } = require('./calls.cjs')
const { options } = require('./given.cjs')
const { read } = require('./values.cjs')

/**
 * @typedef {object} NativeWatch
 * @property {(port: unknown, id: number, seen: number) => void} next
 * @property {() => void} close
 */

const none = options()
const ignore = () => {}

class Watch {
  #native
  #signal
  #detach
  #seen = 0
  #isClosed = false
  /** Settles after the latest `next`, so that concurrent calls get the events in order. */
  #queue = Promise.resolve()

  /**
   * @param {NativeWatch} watch
   * @param {AbortSignal | undefined} signal
   */
  constructor(watch, signal) {
    this.#native = watch
    this.#signal = signal
    if (signal?.aborted) watch.close()
    else if (signal !== undefined) this.#detach = attach(watch, signal)
  }

  next() {
    const step = this.#queue.then(() => this.#step())
    this.#queue = step.then(ignore, ignore)
    return step
  }

  async #step() {
    try {
      const start = (/** @type {number} */ id) => this.#native.next(port, id, this.#seen)
      const value = await run(none, undefined, read.watchEvent, start)
      if (!this.#isClosed) this.#signal?.throwIfAborted()
      if (this.#isClosed || value === null) return { done: true, value: undefined }
      this.#seen += 1
      return { done: false, value }
    } catch (error) {
      // A loop that ends with an error does not call `return`.
      this.close()
      throw error
    }
  }

  close() {
    this.#isClosed = true
    this.#native.close()
    this.#detach?.()
  }

  /** @param {unknown} [value] */
  async return(value) {
    this.close()
    return { done: true, value }
  }

  [Symbol.asyncIterator]() {
    return this
  }

  async [Symbol.asyncDispose]() {
    this.close()
  }
}

/**
 * The open watches of each signal. The references are weak, so that a long-lived signal does not
 * keep abandoned watches running.
 *
 * @type {WeakMap<AbortSignal, Set<WeakRef<NativeWatch>>>}
 */
const attached = new WeakMap()
/** @type {FinalizationRegistry<() => void>} */
const abandoned = new FinalizationRegistry((detach) => detach())

/**
 * Closes a watch when a signal is aborted. Returns the function that undoes this.
 *
 * @param {NativeWatch} watch
 * @param {AbortSignal} signal
 */
function attach(watch, signal) {
  const watches = attached.get(signal) ?? new Set()
  const reference = new WeakRef(watch)
  attached.set(signal, watches.add(reference))
  // All watches share one listener, because Node warns about more than ten.
  signal.addEventListener('abort', closeAttached)
  const detach = () => {
    watches.delete(reference)
    if (watches.size === 0) signal.removeEventListener('abort', closeAttached)
  }
  abandoned.register(watch, detach)
  return detach
}

/** @this {AbortSignal} */
function closeAttached() {
  for (const reference of attached.get(this) ?? []) reference.deref()?.close()
}

module.exports = { Watch }
