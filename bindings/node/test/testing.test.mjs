// `annulet/testing`, as a project that depends on the package uses it.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import * as files from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import { afterEach, beforeEach, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { startCluster } from 'annulet/testing'
import { testbed } from './testbed.mjs'

const PATIENCE_MS = 60_000
const here = fileURLToPath(new URL('..', import.meta.url))
const [binary] = testbed.move
const [projects, { PATH }] = [join(tmpdir(), 'annulet-project-'), process.env]
let project

beforeEach(() => {
  project = files.mkdtempSync(projects)
  process.chdir(project)
  files.mkdirSync('temporary files')
  files.mkdirSync('node_modules')
  files.symlinkSync(here, 'node_modules/annulet')
  const TMPDIR = join(project, 'temporary files')
  // No node may use a setting that is meant for a real server.
  Object.assign(process.env, { ANNULET_BIN: binary, ANNULET_SERVER_CA: 'missing', PATH, TMPDIR })
})

// No test may leave a process or a temporary file.
afterEach(async () => {
  const deadline = Date.now() + PATIENCE_MS
  while (leftovers().length > 0 && Date.now() < deadline) await sleep(20)
  assert.deepEqual(leftovers(), [])
  files.rmSync(project, { recursive: true })
})

/** Temporary files, and the processes that were started with that temporary directory. */
function leftovers() {
  const isOurs = (pid) => {
    try {
      return files.readFileSync(`/proc/${pid}/environ`).includes(`TMPDIR=${process.env.TMPDIR}\0`)
    } catch {
      return false
    }
  }
  const pids = files.readdirSync('/proc').filter((name) => /^\d+$/.test(name))
  return [...files.readdirSync(process.env.TMPDIR), ...pids.filter(isOurs)]
}

function write(path, text) {
  files.mkdirSync(dirname(path), { recursive: true })
  files.writeFileSync(path, text, { mode: 0o755 })
  return join(project, path)
}

const program = (path, script) => write(path, `#!/bin/sh\n${script}\n`)

function node(...args) {
  // With this variable, a nested test runner would run nothing.
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined }
  return promisify(execFile)(process.execPath, args, { env, timeout: PATIENCE_MS })
}

test("the README's example passes under the test runner", async () => {
  const readme = files.readFileSync(join(here, 'README.md'), 'utf8')
  const [, example] = /\n## Testing\n.*?```js\n(.*?)```/s.exec(readme)
  const { stdout } = await node('--test', '--test-reporter=tap', write('app.test.mjs', example))
  assert.match(stdout, /^ok 1 - counts visits$/m)
  assert.deepEqual(leftovers(), [])
})

test('buckets are isolated, and stopping closes the clients', async () => {
  const cluster = await startCluster()
  assert.deepEqual([cluster.seeds.length, cluster.pids.length], [3, 3])
  const [first, second] = await Promise.all([cluster.createBucket(), cluster.createBucket()])
  await first.put('key', 'value')
  assert.equal(await second.get('key'), null)
  const other = await cluster.connect({ level: 'all' })
  assert.equal((await other.bucket(first.name).get('key')).text(), 'value')
  await Promise.all([cluster.stop(), cluster[Symbol.asyncDispose]()])
  assert.deepEqual(leftovers(), [])
  await assert.rejects(first.get('key'), { code: 'Closed' })
  await assert.rejects(other.buckets(), { code: 'Closed' })
  await cluster.stop()
})

test('a CommonJS program that never stops its cluster exits', async () => {
  const script = `require('annulet/testing').startCluster({ nodes: 1 })
    .then(({ seeds }) => console.log(seeds.length))`
  assert.equal((await node(write('app.cjs', script))).stdout, '1\n')
})

test('a killed process leaves nothing', async () => {
  const script = `import { startCluster } from 'annulet/testing'
    await startCluster({ nodes: 1 })
    process.kill(process.pid, 'SIGKILL')`
  await assert.rejects(node(write('app.mjs', script)), { signal: 'SIGKILL' })
})

test('a process that is killed during the start leaves nothing', async () => {
  const script = `import { readdirSync } from 'node:fs'
    import { startCluster } from 'annulet/testing'
    startCluster()
    while (readdirSync(process.env.TMPDIR).length === 0);
    process.kill(process.pid, 'SIGKILL')`
  await assert.rejects(node(write('app.mjs', script)), { signal: 'SIGKILL' })
})

test('the binary comes from the variable, then the package, then the PATH', async () => {
  const { platform } = createRequire(import.meta.url)('../platform.cjs')
  const cli = `node_modules/annulet-cli-${platform()}`
  write(`${cli}/package.json`, '{}')
  program(`${cli}/bin/annulet`, 'echo from the package')
  process.env.PATH = [dirname(program('path/annulet', 'echo from the path')), PATH].join(delimiter)
  process.env.ANNULET_BIN = program('given', 'echo from the variable')
  await assert.rejects(startCluster(), /from the variable$/)
  process.env.ANNULET_BIN = project
  await assert.rejects(startCluster(), /ANNULET_BIN is '.*', which is not an executable file/)
  delete process.env.ANNULET_BIN
  await assert.rejects(startCluster(), /from the package$/)
  files.rmSync(cli, { recursive: true })
  await assert.rejects(startCluster(), /from the path$/)
  process.env.PATH = project
  await assert.rejects(startCluster(), /cannot find the `annulet` binary: install annulet-cli-/)
})

test('a failed start reports the error of the command', async () => {
  process.env.ANNULET_BIN = program('broken', `TMPDIR=$TMPDIR/missing exec "${binary}" "$@"`)
  await assert.rejects(startCluster(), /status [1-9] before it was ready\ncannot create a temp/)
})

test('a start that hangs times out', async () => {
  process.env.ANNULET_BIN = program('hanging', 'sleep 600')
  await assert.rejects(startCluster({ timeoutMs: 100 }), /was not ready after 100 ms/)
})

test('invalid options are refused', async () => {
  for (const [options, message] of [
    [3, /options must be an object/],
    [{ node: 1 }, /unknown option `node`/],
    [{ nodes: 65 }, /nodes must be a whole number from 1 to 64, not 65/],
    [{ nodes: '3' }, /nodes must .* not '3'/],
    [{ timeoutMs: NaN }, /timeoutMs must/],
  ]) {
    await assert.rejects(startCluster(options), { name: 'TypeError', message })
  }
})
