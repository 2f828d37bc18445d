// How the package finds its native module, and which one it takes.

import assert from 'node:assert/strict'
import * as files from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { profile, runScript } from './testbed.mjs'

test('whoever has no native module is told where one comes from', async () => {
  const said = (name, value) =>
    runScript(
      `Object.defineProperty(process, '${name}', { value: '${value}' })
      await import('annulet').catch(({ message }) => console.log(message))`,
      profile,
    )
  assert.match(await said('platform', 'sunos'), /needs Linux, macOS or Windows, not sunos-/)
  // The message names a file, because the package names are unregistered and anyone could claim
  // them.
  assert.match(await said('arch', 'mips'), /no native module .* install annulet-\w+-mips\S*\.tgz /)
})

test('what copies only the files that a program needs finds the native module', () => {
  const source = (name) => files.readFileSync(new URL(`../${name}`, import.meta.url), 'utf8')
  // Bundlers and file tracers follow only string literals passed to a function named `require`.
  assert.match(source('index.mjs'), /^const require = createRequire\(import\.meta\.url\)$/m)
  assert.match(source('index.mjs'), / = require\('\.\/index\.cjs'\)$/m)
  const branches = /name === '(.+)'\) module\.exports = require\('annulet-(.+)'\)$/gm
  const found = [...source('native.cjs').matchAll(branches)]
  for (const [, name, required] of found) assert.equal(required, name)
  const names = found.map(([, name]) => name)
  const linux = ['arm64-gnu', 'arm64-musl', 'x64-gnu', 'x64-musl'].map((name) => `linux-${name}`)
  assert.deepEqual(names, ['darwin-arm64', 'darwin-x64', ...linux, 'win32-x64'])
  const { platform } = createRequire(import.meta.url)('../platform.cjs')
  assert.ok(names.includes(platform()), platform())
})

test('the package is loaded without a report of Node, which may take seconds', async () => {
  const said = await runScript(
    `
    process.report.getReport = () => {
      throw new Error('it looks up the names of all sockets')
    }
    const { connect } = await import('annulet')
    console.log(typeof connect)
    `,
    profile,
  )
  assert.equal(said, 'function\n')
})

test('a native module that was built with other readers of its results is refused', (t) => {
  const here = fileURLToPath(new URL('..', import.meta.url))
  const folder = files.mkdtempSync(join(tmpdir(), 'annulet-stale-'))
  t.after(() => files.rmSync(folder, { recursive: true }))
  for (const name of files.readdirSync(here)) {
    const [from, to] = [join(here, name), join(folder, name)]
    if (/\.(cjs|json)$/.test(name)) files.copyFileSync(from, to)
    else if (name.endsWith('.node')) files.symlinkSync(from, to)
  }
  files.appendFileSync(join(folder, 'values.cjs'), '// Pulled, and nothing was built.\n')
  const load = () => createRequire(join(folder, 'app.cjs'))('./index.cjs')
  assert.throws(load, /run `scripts\/node\.sh install release` again/)
})
