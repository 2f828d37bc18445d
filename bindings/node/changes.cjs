// @ts-check
'use strict'
// Decides what a request stores if another request has saved its session meanwhile.

const { isDeepStrictEqual: isSame } = require('node:util')

/** @typedef {Record<string, any>} Fields Parsed JSON. */

/**
 * The request's own fields, unless it has changed nothing. They are never merged. A loaded value
 * that another request has removed stays so, because that may be a logout.
 *
 * @type {(loaded: Fields, stored: Fields, own: Fields) => Fields}
 */
function reconcile(loaded, stored, own) {
  return isSame(own, loaded) ? stored : withoutRemoved(loaded, stored, own)
}

/** @type {(loaded: Fields, stored: Fields, own: Fields) => Fields} */
function withoutRemoved(loaded, stored, own) {
  const entries = Object.entries(own).map(([name, ours]) => {
    const [before, theirs] = [field(loaded, name), field(stored, name)]
    if ([before, theirs, ours].every(isObject)) return [name, withoutRemoved(before, theirs, ours)]
    // A new flash message survives the removal of the earlier ones.
    const isNewList = Array.isArray(ours) && !isSame(ours, before)
    return [name, isUnset(theirs) && !isUnset(before) && !isNewList ? theirs : ours]
  })
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined))
}

/** @type {(fields: Fields, name: string) => any} */
function field(fields, name) {
  return Object.hasOwn(fields, name) ? fields[name] : undefined
}

/** @param {unknown} value */
function isObject(value) {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** @param {unknown} value */
function isUnset(value) {
  return value === undefined || value === null || value === false
}

module.exports = { reconcile }
