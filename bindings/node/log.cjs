// @ts-check
'use strict'
// Passes the core's events to the application's logger.

const { called } = require('./given.cjs')

/** @import { ClientLogger } from './index.js' */

/** @type {ClientLogger | null} */
let logger = { warn: (message) => console.warn(message) }

/** @param {ClientLogger | null} given */
function setLogger(given) {
  if (given !== null) called('logger.warn', given?.warn)
  logger = given
}

/** @param {[isWarning: boolean, message: string][] | null} records */
function log(records) {
  for (const [isWarning, message] of records ?? []) {
    try {
      logger?.[isWarning ? 'warn' : 'info']?.(`annulet: ${message}`)
    } catch (error) {
      // No caller could catch it, so it would end the process.
      process.emitWarning(`Annulet's logger failed: ${error}`)
    }
  }
}

module.exports = { log, setLogger }
