'use strict'
// Finds the native module: one built here, or the package of this platform.

const { existsSync, readFileSync } = require('node:fs')
const { join } = require('node:path')
const { version } = require('./package.json')
const { platform } = require('./platform.cjs')

const name = platform()
const local = join(__dirname, `annulet.${name}.node`)

/** Why the package of this platform was not loaded, and what to do. */
function reason({ code, message }) {
  if (!['darwin', 'linux', 'win32'].includes(process.platform)) {
    return `needs Linux, macOS or Windows, not ${name}`
  }
  if (code !== 'MODULE_NOT_FOUND') return `cannot load its native module for ${name}: ${message}`
  // Files, and no name that somebody might ask the registry for: there it may be anybody's.
  return (
    `has no native module for ${name}: run \`scripts/node.sh install release\` in the source ` +
    `tree, or run \`make packages\` and install annulet-${name}-${version}.tgz together ` +
    `with annulet-${version}.tgz. If the program was bundled or copied, see "Bundlers" in the ` +
    "package's README.md"
  )
}

if (existsSync(local)) {
  module.exports = require(local)
} else {
  try {
    // By names in full: what copies only the files that a program needs finds no others. And all
    // within `try`, where a bundler does not insist on the packages of other platforms.
    if (name === 'darwin-arm64') module.exports = require('annulet-darwin-arm64')
    else if (name === 'darwin-x64') module.exports = require('annulet-darwin-x64')
    else if (name === 'linux-arm64-gnu') module.exports = require('annulet-linux-arm64-gnu')
    else if (name === 'linux-arm64-musl') module.exports = require('annulet-linux-arm64-musl')
    else if (name === 'linux-x64-gnu') module.exports = require('annulet-linux-x64-gnu')
    else if (name === 'linux-x64-musl') module.exports = require('annulet-linux-x64-musl')
    else if (name === 'win32-x64') module.exports = require('annulet-win32-x64')
    else module.exports = require(`annulet-${name}`)
  } catch (cause) {
    throw new Error(`annulet ${reason(cause)}`, { cause })
  }
}

// Results are bytes in an order that only these files know. The module has them as they were when
// it was built: read by others, its results would be wrong values, or end the program.
const readers = ['parcel.cjs', 'values.cjs'].map((name) => readFileSync(join(__dirname, name)))
if (module.exports.readers?.() !== readers.join('')) {
  throw new Error(
    'annulet has a native module from another build: run `scripts/node.sh install release` ' +
      'again, or install both packages from the same run of `make packages`',
  )
}
