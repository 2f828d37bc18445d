// The spans of `annulet/opentelemetry`, as OpenTelemetry's SDK exports them.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { after, beforeEach, test } from 'node:test'
import { promisify } from 'node:util'
import { SpanKind, SpanStatusCode, trace } from '@opentelemetry/api'
import * as sdk from '@opentelemetry/sdk-trace-node'
import { Bucket, Client, Lock, connect } from 'annulet'
import { sessionStore } from 'annulet/express-session'
import { instrument, uninstrument } from 'annulet/opentelemetry'
import { session } from './frameworks.mjs'
import { here } from './site.mjs'

const methods = () =>
  [Bucket, Client, Lock].map(({ prototype }) => Object.getOwnPropertyDescriptors(prototype))
const originals = methods()
const exporter = new sdk.InMemorySpanExporter()
new sdk.NodeTracerProvider({ spanProcessors: [new sdk.SimpleSpanProcessor(exporter)] }).register()
const client = await connect({ timeoutMs: 30_000 })
const bucket = client.bucket('strong')
const [, host, port] = /seeds = \[\s*"(.*?):(\d+)"/.exec(readFileSync(process.env.ANNULET_PROFILE, 'utf8'))
const CLUSTER = 'test'
after(() => client.close())
beforeEach(() => instrument(trace))

/** Compares the whole of the only span of `call`, so that no key or value can be in it. */
async function check(operation, call, extra = {}) {
  exporter.reset()
  const rejects = 'error.type' in extra || 'db.response.status_code' in extra
  await (rejects ? Promise.allSettled([call()]) : call())
  const contents = ({ name, kind, attributes, status, events }) =>
    ({ name, kind, attributes, status, events })
  assert.deepEqual(exporter.getFinishedSpans().map(contents), [
    {
      name: `${operation} strong`,
      kind: SpanKind.CLIENT,
      attributes: {
        'db.system.name': 'annulet',
        'db.operation.name': operation,
        'db.collection.name': 'strong',
        'db.namespace': CLUSTER,
        'server.address': host,
        'server.port': Number(port),
        ...extra,
      },
      status: { code: 'error.type' in extra ? SpanStatusCode.ERROR : SpanStatusCode.UNSET },
      events: [],
    },
  ])
}

test('each call has one span', async () => {
  await check('put', () => bucket.putJson('traced', 1))
  await check('get', async () => assert.equal((await bucket.get('traced')).text(), '1'))
  await check('update', () => bucket.update('traced', () => '2'))
  await check('increment', () => bucket.increment('traced', 1))
  await check('delete', () => client.session().bucket('strong').delete('traced'))
  let lock
  await check('lock', async () => (lock = await bucket.lock('traced lock', 60_000)))
  await check('release', () => lock[Symbol.asyncDispose]())
})

test('cached gets have spans, and watches have none', async () => {
  const cached = bucket.cached(60_000, 1 << 20)
  await check('get', () => cached.get('traced absent'))
  await check('get', async () => {
    const watch = cached.watch('traced absent')
    assert.equal((await watch.next()).value.state, 'absent')
    watch.close()
    await cached.get('traced absent')
  })
})

test('a batch has its size and its first error', async () => {
  const size = { 'db.operation.batch.size': 2 }
  await check('multiGet', () => bucket.multiGet(['a', 'b'].values()), size)
  await check('multiGet', () => bucket.multiGet(['a']))
  const failed = { ...size, 'error.type': 'InvalidInput' }
  await check('multiDelete', () => bucket.multiDelete(['a', '']), failed)
})

test('a failure has a type but no message, and reaches the caller', async () => {
  await bucket.put('taken', 'v')
  await assert.rejects(bucket.putIfAbsent('taken', 'v'), { code: 'Conflict' })
  const conflict = { 'db.response.status_code': 'Conflict' }
  await check('putIfAbsent', () => bucket.putIfAbsent('taken', 'v'), conflict)
  await check('setBucket', () => client.setBucket('strong', 7), { 'error.type': 'TypeError' })
  const signal = AbortSignal.abort('secret')
  await check('get', () => bucket.get('taken', { signal }), { 'error.type': '_OTHER' })
})

test('a scan has one span, however its loop ends', async () => {
  await bucket.multiPut(['a', 'b', 'c'].map((key) => [`scanned:${key}`, 'v']))
  const options = { prefix: 'scanned:', pageEntries: 1 }
  const read = async (scan, limit) => {
    const found = []
    for await (const entry of scan) if (found.push(entry) === limit) break
    assert.equal(found.length, limit ?? 3)
  }
  await check('scan', () => read(bucket.scan(options)))
  await check('scanEntries', () => read(bucket.scanEntries(options), 1))
  const signal = AbortSignal.abort()
  await check('scan', () => read(bucket.scan({ signal })), { 'error.type': 'AbortError' })
})

test("a store's calls are children of their own request's span", async () => {
  const store = sessionStore(session, { client, bucket: 'strong' })
  const request = () =>
    trace.getTracer('site').startActiveSpan('request', async (span) => {
      await promisify((done) => store.get('a', () => store.get('b', done)))()
      return span.spanContext().spanId
    })
  exporter.reset()
  const requests = await Promise.all([request(), request()])
  const gets = exporter.getFinishedSpans().filter(({ name }) => name === 'get strong')
  const parents = gets.map((span) => span.parentSpanContext.spanId)
  assert.deepEqual(parents.sort(), [...requests, ...requests].sort())
})

test('turning tracing off restores the original methods', () => {
  assert.notDeepEqual(methods(), originals)
  uninstrument()
  assert.throws(() => instrument(), /must be `trace`/)
  assert.deepEqual(methods(), originals)
})

test("the manual's example prints a span", async () => {
  const page = readFileSync(new URL('../../../../docs/tracing.md', here), 'utf8')
  const args = ['--input-type=module', '--eval', /```js\n(.*?)```/s.exec(page)[1]]
  const options = { cwd: here, timeout: 60_000 }
  const { stdout } = await promisify(execFile)(process.execPath, args, options)
  assert.match(stdout, /name: 'get default'/)
})
