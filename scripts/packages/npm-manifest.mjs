// Prints the package.json of a released npm package: `node npm-manifest.mjs main|native|cli`.
// A second argument names another platform than this one.

import { readFileSync } from 'node:fs'
import { platform } from '../../bindings/node/platform.cjs'

const PLATFORMS = [
  'darwin-arm64',
  'darwin-x64',
  'linux-arm64-gnu',
  'linux-arm64-musl',
  'linux-x64-gnu',
  'linux-x64-musl',
  'win32-x64',
]

const source = new URL('../../bindings/node/package.json', import.meta.url)
const main = JSON.parse(readFileSync(source, 'utf8'))
delete main.devDependencies
// Yarn and pnpm let a package load only the packages that it names. A real dependency would make
// npm install whatever the registry has under these names, so they appear only here.
for (const name of PLATFORMS) {
  main.peerDependenciesMeta[`annulet-${name}`] = { optional: true }
  // The server needs glibc or macOS.
  if (/musl|win32/.test(name)) continue
  main.peerDependenciesMeta[`annulet-cli-${name}`] = { optional: true }
}

const here = process.argv[3] ?? platform()
const [os, cpu, libc] = here.split('-')
const shared = {
  version: main.version,
  license: main.license,
  // npm's provenance needs it in every package.
  repository: main.repository,
  os: [os],
  cpu: [cpu],
  ...(libc && { libc: [libc === 'gnu' ? 'glibc' : libc] }),
}
const native = {
  name: `annulet-${here}`,
  description: `The native module of annulet for ${here}`,
  ...shared,
  engines: main.engines,
  main: `annulet.${here}.node`,
  files: [`annulet.${here}.node`, 'LICENSE-THIRD-PARTY'],
}
const cli = {
  name: `annulet-cli-${here}`,
  description: `The server and command-line tool of Annulet for ${here}`,
  ...shared,
  bin: { annulet: 'bin/annulet' },
  files: ['bin/annulet', 'LICENSE-THIRD-PARTY'],
  // Yarn would otherwise keep the binary in a zip file, where it cannot run.
  preferUnplugged: true,
}

console.log(JSON.stringify({ main, native, cli }[process.argv[2]], null, 2))
