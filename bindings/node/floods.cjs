// @ts-check
'use strict'
// Remembers the keys that are over their rate limit, so that a flood causes few writes.

/** How long a count is trusted. Another process may have reset or refunded it. */
const TRUSTED_MS = 1000
const KEYS_MAX = 10_000

/** @typedef {{ value: number, expiresAtMs: number | null }} Count */

class Floods {
  /** @type {Map<string, Count & { trustedUntilMs: number, unwritten: number }>} */
  #over = new Map()

  /**
   * Counts a request without a write, if its key is known to be over the limit.
   *
   * @param {string} key
   * @param {number} limit
   * @returns {Count | undefined}
   */
  count(key, limit) {
    const known = this.#over.get(key)
    if (!known || known.value <= limit || Date.now() >= (known.expiresAtMs ?? 0)) return undefined
    if (performance.now() >= known.trustedUntilMs) {
      // Only this request checks the count again.
      known.trustedUntilMs = performance.now() + TRUSTED_MS
      return undefined
    }
    known.unwritten += 1
    return { value: known.value + known.unwritten, expiresAtMs: known.expiresAtMs }
  }

  /**
   * Notes the result of a write.
   *
   * @param {string} key
   * @param {number} limit
   * @param {Count} count
   */
  record(key, limit, count) {
    if (count.value <= limit) return this.forget(key)
    if (this.#over.size >= KEYS_MAX) this.#over.clear()
    const known = this.#over.get(key)
    const unwritten = known?.expiresAtMs === count.expiresAtMs ? known.unwritten : 0
    this.#over.set(key, { ...count, trustedUntilMs: performance.now() + TRUSTED_MS, unwritten })
  }

  /**
   * Refunds a request that was never written, and returns whether there was one.
   *
   * @param {string} key
   */
  refund(key) {
    const known = this.#over.get(key)
    if (known?.unwritten && Date.now() < (known.expiresAtMs ?? 0)) {
      known.unwritten -= 1
      return true
    }
    this.forget(key)
    return false
  }

  /** @param {string} [key] Without one, it forgets all. */
  forget(key) {
    if (key === undefined) this.#over.clear()
    else this.#over.delete(key)
  }
}

module.exports = { Floods }
