'use strict'

const { readFileSync, readdirSync } = require('node:fs')

/**
 * Whether Node runs with musl. Its own report says that too, but may stop the process for seconds,
 * because it looks up the names of all open sockets.
 */
function isMusl() {
  try {
    return /\/ld-musl-|-musl\/libc\.so/.test(readFileSync('/proc/self/maps', 'latin1'))
  } catch {
    // Without /proc, the system's loader is the best guess.
    return hasOnlyMuslLoader()
  }
}

function hasOnlyMuslLoader() {
  try {
    const names = readdirSync('/lib')
    const has = (pattern) => names.some((name) => pattern.test(name))
    return has(/^ld-musl-/) && !has(/-linux-gnu$/)
  } catch {
    return false
  }
}

/** The platform as npm packages name it: system, processor, and on Linux the C library. */
function platform() {
  const { platform, arch } = process
  if (platform !== 'linux') return `${platform}-${arch}`
  return `${platform}-${arch}-${isMusl() ? 'musl' : 'gnu'}`
}

module.exports = { platform }
