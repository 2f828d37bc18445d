// @ts-check
'use strict'
// A store for @fastify/rate-limit. fastify-rate-limit.d.ts documents it.

const { RateLimitStore } = require('./express-rate-limit.cjs')
const { report } = require('./sessions.cjs')
const { INCREMENT, keyText } = require('./store.cjs')

/** @import { RateLimitInfo, RateLimitStoreOptions } from './express-rate-limit.js' */
/** @import { Callback } from './sessions.cjs' */

/** They lengthen a window, which an increment cannot do in the same step. */
const UNSUPPORTED = ['continueExceeding', 'exponentialBackoff']

/** @param {RateLimitStoreOptions} [options] */
function rateLimitStore(options = {}) {
  const counters = new RateLimitStore(options)
  return class Store {
    #scope

    /** @param {Record<string, any>} settings Those of the plugin, or of one route or limiter. */
    constructor(settings) {
      const name = UNSUPPORTED.find((one) => settings[one])
      if (name) throw new TypeError(`the Annulet store has fixed windows: remove \`${name}\``)
      const { routeInfo, max, timeWindow } = settings
      // A limiter of `createRateLimit` has no route, so only its settings tell it from the others.
      const route = routeInfo ? [routeInfo.method, routeInfo.url] : []
      this.#scope = JSON.stringify([max, timeWindow, ...route])
    }

    static close() {
      return counters.shutdown()
    }

    /** @param {Record<string, any>} settings */
    child(settings) {
      return new Store(settings)
    }

    /** @type {(key: string, callback: Callback, windowMs: number) => void} */
    incr(key, callback, windowMs) {
      report(callback, counters[INCREMENT](this.#scope + keyText(key), windowMs).then(state))
    }

    /** @type {(key: string, callback: Callback) => void} */
    read(key, callback) {
      report(callback, counters.get(this.#scope + keyText(key)).then(state))
    }

    /** @type {(key: string, callback: Callback) => void} */
    decr(key, callback) {
      report(callback, this.#refund(this.#scope + keyText(key)))
    }

    /** @param {string} key */
    async #refund(key) {
      if (state(await counters.get(key)).current > 0) await counters.decrement(key)
      return state(await counters.get(key))
    }
  }
}

/** @param {RateLimitInfo | undefined} info */
function state(info) {
  const ttl = Math.max(0, (info?.resetTime?.getTime() ?? 0) - Date.now())
  return { current: Math.max(0, info?.totalHits ?? 0), ttl }
}

module.exports = { rateLimitStore }
