// Runs the README's examples. test/adapters has the ones that need a framework.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { profile, runScript } from './testbed.mjs'

test('what the README shows runs', async () => {
  const text = readFileSync(new URL('../README.md', import.meta.url), 'utf8')
  const shown = [...text.matchAll(/```js\n(.*?)```/gs)].map(([, part]) => part)
  const [program, ...parts] = shown.filter((part) => !part.includes("from 'annulet/"))
  assert.match(await runScript(program, profile), /^Ada Lovelace /)
  // The other examples are fragments that assume a connected client.
  const [first] = program.split('\n')
  await runScript([first, 'const client = await connect()', ...parts].join('\n'), profile)
})
