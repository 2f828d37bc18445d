// @ts-check
'use strict'
// Decides what a request stores if another request has saved its session meanwhile.

const { isDeepStrictEqual: isSame } = require('node:util')

/** @typedef {Record<string, any>} Fields Parsed JSON. */

/**
 * The request's own fields, with those that the other request has added. If that would undo a
 * change, which may be a login or a logout, only the request's removals apply.
 *
 * @type {(loaded: Fields, stored: Fields, own: Fields) => Fields}
 */
function reconcile(loaded, stored, own) {
  if (undoes(loaded, stored, own)) return withRemovals(loaded, stored, own)
  const added = Object.entries(stored).filter(([name]) => !Object.hasOwn(loaded, name))
  return { ...Object.fromEntries(added), ...own }
}

/** @type {(loaded: Fields, stored: Fields, own: Fields) => boolean} */
function undoes(loaded, stored, own) {
  return Object.keys(loaded).some((name) => {
    const [before, theirs, ours] = [loaded, stored, own].map((one) => field(one, name) ?? null)
    if (isSame(theirs, before) || isSame(theirs, ours)) return false
    if (isSame(ours, before)) return true
    if (isObject(before) && isObject(ours)) return !isObject(theirs) || undoes(before, theirs, ours)
    return isUnset(theirs) && !isUnset(ours)
  })
}

/** @type {(loaded: Fields, stored: Fields, own: Fields) => Fields} */
function withRemovals(loaded, stored, own) {
  const entries = Object.entries(stored).map(([name, theirs]) => {
    const [before, ours] = [field(loaded, name), field(own, name)]
    if ([before, theirs, ours].every(isObject)) return [name, withRemovals(before, theirs, ours)]
    const isRemoved = ours === undefined || (isUnset(ours) && !isUnset(before))
    return [name, before !== undefined && isRemoved ? ours : theirs]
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
  return value === null || value === false
}

module.exports = { reconcile }
