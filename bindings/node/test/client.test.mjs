// Behavior specific to Node: promises, abort signals, workers, process exit and unusual arguments.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { after, before, test } from 'node:test'
import { MessageChannel, Worker } from 'node:worker_threads'
import * as annulet from 'annulet'
import { AnnuletError, connect } from 'annulet'
import { move, profile, runScript, testbed, send, whileStopped } from './testbed.mjs'

let client
before(async () => {
  client = await connect({ profile })
})
after(() => client.close())

test('both ways of loading give the same classes', () => {
  const required = createRequire(import.meta.url)('annulet')
  assert.deepEqual(Object.keys(required).sort(), Object.keys(annulet).filter((n) => n !== 'default' && n !== 'module.exports').sort())
  for (const name of Object.keys(required)) assert.equal(required[name], annulet[name])
})

test('a call that is aborted stops, and the client goes on', async () => {
  const lonely = await connect({ profile: testbed.profiles.lonely })
  const bucket = lonely.bucket('single')
  await bucket.put('aborted', Buffer.from('v'))
  await whileStopped(async () => {
    const began = performance.now()
    const controller = new AbortController()
    const call = bucket.get('aborted', { timeoutMs: 60_000, signal: controller.signal })
    setTimeout(() => controller.abort(), 100)
    await assert.rejects(call, { name: 'AbortError' })
    const limit = bucket.get('aborted', { timeoutMs: 60_000, signal: AbortSignal.timeout(100) })
    await assert.rejects(limit, { name: 'TimeoutError' })
    const aborted = AbortSignal.abort(new Error('never mind'))
    await assert.rejects(bucket.get('aborted', { signal: aborted }), { message: 'never mind' })
    const connecting = { profile: testbed.profiles.lonely, signal: AbortSignal.timeout(100) }
    await assert.rejects(connect(connecting), { name: 'TimeoutError' })
    await assert.rejects(bucket.get('aborted', { timeoutMs: 200 }), {
      name: 'AnnuletError',
      code: 'Timeout',
      retryable: true,
      outcome: null,
    })
    assert.ok(performance.now() - began < 5_000)
  })
  const entry = await bucket.get('aborted', { timeoutMs: 10_000 })
  assert.equal(entry.value.toString(), 'v')
  await lonely.close()
})

test('what an aborted call has begun ends with it', async () => {
  // The promise settles either way. But an operation that was not cancelled would keep the process
  // alive for over ten seconds, the time that a connected server has to show that it is alive.
  try {
    const said = await runScript(
      `
      import { connect } from 'annulet'
      import { testbed, send } from './testbed.mjs'
      const client = await connect()
      const bucket = client.bucket('single')
      await bucket.get('aborted', { timeoutMs: 10_000 })
      send(testbed.servers.lonely, 'STOP')
      const options = { timeoutMs: 600_000, signal: AbortSignal.timeout(100) }
      await bucket.get('aborted', options).catch(({ name }) => console.log(name))
      const tell = () => {
        console.log('it goes on')
        process.exit()
      }
      setTimeout(tell, 5_000).unref()
      `,
      testbed.profiles.lonely,
    )
    assert.equal(said, 'TimeoutError\n')
  } finally {
    send(testbed.servers.lonely, 'CONT')
  }
})

test('calls are made although a test has taken the timers over', { timeout: 10_000 }, async () => {
  const bucket = client.bucket('plain')
  const { queueMicrotask } = globalThis
  globalThis.queueMicrotask = () => {}
  try {
    assert.equal(await bucket.get('faked timers'), null)
  } finally {
    globalThis.queueMicrotask = queueMicrotask
  }
  assert.equal(await bucket.get('faked timers'), null)
})

test('calls are made where the global timers are those of a browser', async () => {
  const said = await runScript(
    `
    globalThis.setInterval = () => 1
    const { connect } = await import('annulet')
    const client = await connect()
    console.log(await client.bucket('plain').get('timers of a browser'))
    `,
    profile,
  )
  assert.equal(said, 'null\n')
})

test('calls may share a signal, and begin others when they are settled', async (t) => {
  const warned = t.mock.method(process, 'emitWarning')
  const bucket = client.bucket('plain')
  await bucket.put('shared', Buffer.from('v'))
  const controller = new AbortController()
  const { signal } = controller
  const calls = Array.from({ length: 50 }, () => bucket.get('shared', { signal }))
  for (const entry of await Promise.all(calls)) assert.equal(entry.value.toString(), 'v')
  assert.equal(warned.mock.callCount(), 0)
  // A signal whose `removeEventListener` throws affects only its own call.
  const odd = new AbortController().signal
  odd.removeEventListener = () => {
    throw new Error('odd')
  }
  const results = await Promise.allSettled([
    bucket.get('shared', { signal: odd }),
    ...Array.from({ length: 20 }, () => bucket.get('shared')),
  ])
  assert.equal(results.filter(({ status }) => status === 'fulfilled').length, 20)
  // The call's own argument aborts the signal while it is being read.
  const keys = {
    *[Symbol.iterator]() {
      controller.abort(new Error('by its keys'))
      yield 'shared'
    },
  }
  await assert.rejects(bucket.multiGet(keys, { signal }), { message: 'by its keys' })
  assert.ok(await bucket.exists('shared'))
})

test('many calls at once each get their own result', async () => {
  const bucket = client.bucket('plain')
  const keys = Array.from({ length: 2_000 }, (_, number) => `many/${number}`)
  const patient = { timeoutMs: 30_000 }
  await Promise.all(keys.map((key) => bucket.put(key, Buffer.from(key), patient)))
  const entries = await Promise.all(keys.map((key) => bucket.get(key, patient)))
  keys.forEach((key, at) => assert.equal(entries[at].value.toString(), key))
})

test('each get that is begun in one turn has its own result', async () => {
  const [bucket, strong] = [client.bucket('plain'), client.bucket('strong')]
  await bucket.put('together', Buffer.from('v'))
  await strong.put('together', Buffer.from('s'))
  const changed = Buffer.from('together')
  const quorum = { level: 'quorum' }
  const calls = [
    bucket.get('together'),
    bucket.get(changed),
    bucket.get('together/nothing'),
    bucket.get(''),
    strong.get('together'),
    strong.get('together/nothing'),
    bucket.get('x'.repeat(5_000)),
    bucket.get('together', { signal: new AbortController().signal }),
    bucket.get('together', quorum),
    bucket.get('together', quorum),
    bucket.get('together', { level: 'most' }),
  ]
  changed.fill('x')
  const results = await Promise.allSettled(calls)
  const shown = results.map(({ value, reason }) => reason?.code ?? value?.value.toString() ?? null)
  const refused = 'InvalidInput'
  assert.deepEqual(shown, ['v', 'v', null, refused, 's', null, refused, 'v', 'v', 'v', refused])
})

test('gets that follow one another cross over together, so many at a time', async (t) => {
  const native = createRequire(import.meta.url)('../native.cjs')
  const together = t.mock.method(native.Bucket.prototype, 'getEach')
  const bucket = client.bucket('plain')
  const keys = Array.from({ length: 300 }, (_, number) => `über ${number}`)
  await bucket.multiPut(keys.map((key) => [key, Buffer.from(key)]))
  const found = await Promise.all(keys.map((key) => bucket.get(key)))
  assert.deepEqual(found.map((entry) => entry.value.toString()), keys)
  assert.deepEqual(together.mock.calls.map((call) => call.arguments[0].length), [256, 44])
})

test('a get that is aborted before it has crossed over is not sent', async () => {
  const own = await connect({ profile })
  const [bucket, early] = [own.bucket('plain'), new AbortController()]
  // Only one call, because aborting it immediately submits any others from the same tick.
  const call = bucket.get('never', { signal: early.signal })
  early.abort()
  await assert.rejects(call, { name: 'AbortError' })
  await bucket.put('after that', Buffer.from('v'), { level: 'all' })
  assert.equal(own.statistics().messages, 3)
  await own.close()
})

test('puts that are begun in one turn end as the last of them', async () => {
  const bucket = client.bucket('plain')
  // Large values, and puts with different options, are not batched with the rest.
  const value = (number) => Buffer.from(String(number).padEnd(number % 70 === 9 ? 5_000 : 0))
  const options = (number) => ({ timeoutMs: 30_000, ttlMs: number % 290 === 5 ? 60_000 : undefined })
  const put = (_, number) => bucket.put('in turn', value(number), options(number))
  const versions = (await Promise.all(Array.from({ length: 600 }, put))).map((w) => w.version)
  assert.deepEqual(versions, [...new Set(versions)].sort())
  assert.equal((await bucket.get('in turn')).value.toString(), '599')
})

test('of calls that go together one is aborted without the others', async () => {
  const lonely = await connect({ profile: testbed.profiles.lonely })
  try {
    const bucket = lonely.bucket('single')
    await bucket.put('kept', Buffer.from('v'))
    const [early, late] = [new AbortController(), new AbortController()]
    let calls
    await whileStopped(async () => {
      calls = [undefined, early.signal, late.signal].map((signal, number) => [
        // The put comes first, because the first aborted call submits all the others.
        bucket.put(`kept ${number}`, Buffer.from('v'), { timeoutMs: 60_000, signal }),
        bucket.get('kept', { timeoutMs: 60_000, signal }),
      ])
      const aborted = (call) => assert.rejects(call, { name: 'AbortError' })
      early.abort()
      await Promise.all(calls[1].map(aborted))
      await assert.rejects(bucket.get('kept', { timeoutMs: 50 }), { code: 'Timeout' })
      late.abort()
      await Promise.all(calls[2].map(aborted))
    })
    const [written, entry] = await Promise.all(calls[0])
    assert.equal(entry.value.toString(), 'v')
    assert.equal((await bucket.get('kept 0')).version, written.version)
    assert.equal(await bucket.get('kept 1'), null)
  } finally {
    await lonely.close()
  }
})

test('gets that are begun before their client is closed go on to their end', async () => {
  const own = await connect({ profile })
  const bucket = own.bucket('plain')
  await bucket.put('closing', Buffer.from('v'))
  const calls = [bucket.get('closing'), bucket.get('closing')]
  await own.close()
  for (const { value } of await Promise.all(calls)) assert.equal(value.toString(), 'v')
  await assert.rejects(bucket.get('closing'), { code: 'Closed' })
})

test('a get whose key was transferred takes no result of another', async () => {
  const bucket = client.bucket('plain')
  await bucket.put('copied', Buffer.from('v'))
  const gone = new Uint8Array(8)
  structuredClone(gone, { transfer: [gone.buffer] })
  const calls = [bucket.get('not copied'), bucket.get(gone), bucket.get('copied')]
  const [none, refused, found] = await Promise.allSettled(calls)
  assert.equal(none.value, null)
  assert.ok(refused.reason instanceof TypeError, refused.reason)
  assert.equal(found.value.value.toString(), 'v')
})

test('many results wake their thread once', async (t) => {
  const native = createRequire(import.meta.url)('../native.cjs')
  const own = await connect({ profile })
  const bucket = own.bucket('plain')
  const take = t.mock.method(native.Port.prototype, 'take')
  const patient = { timeoutMs: 30_000 }
  const calls = Array.from({ length: 200 }, (_, n) => bucket.get(`woken/${n}`, patient))
  // The calls are submitted at the end of this tick. Then block the thread until all complete.
  await null
  const ends = performance.now() + 60_000
  while (own.statistics().reads < calls.length) assert.ok(performance.now() < ends)
  await Promise.all(calls)
  // Any remaining wakeups for those calls arrive before this result.
  await bucket.get('woken', patient)
  assert.ok(take.mock.callCount() < 20, `${take.mock.callCount()}`)
  await own.close()
})

test('values of any length arrive whole, although short ones share their memory', async () => {
  const bucket = client.bucket('plain')
  const lengths = [0, 1, 4_095, 3, 4_096, 0, 100_000, 2, 8_192, 0]
  const stored = lengths.map((length, at) => [`length/${at}`, Buffer.alloc(length, `${at}`)])
  for (const written of await bucket.multiPut(stored)) assert.ok(written.version)
  const found = await bucket.multiGet(stored.map(([key]) => key))
  stored.forEach(([, value], at) => assert.ok(found[at].value.equals(value)))
  // Mutating one value must not affect another.
  for (const { value } of found) value.fill('x')
  const again = await Promise.all(stored.map(([key]) => bucket.get(key)))
  again[1].value.fill('x')
  again.slice(2).forEach(({ value }, at) => assert.ok(value.equals(stored[at + 2][1])))
})

test('an entry of many is the one of a get, however long the keys are together', async () => {
  const bucket = client.bucket('plain')
  for (const length of [10, 1_000]) {
    const keys = Array.from({ length: 40 }, (_, at) => `alike/${at}/`.padEnd(length, 'k'))
    const put = (key, at) => bucket.put(key, Buffer.from(key), at % 2 ? { ttlMs: 3_600_000 } : {})
    await Promise.all(keys.slice(1).map(put))
    const each = []
    for (const key of keys) each.push(await bucket.get(Buffer.from(key)))
    assert.equal(each.filter((entry) => entry?.expiresAtMs).length, 19)
    assert.deepEqual(await bucket.multiGet(keys), each)
  }
})

test('a value can be looked at as numbers where it lies', async () => {
  const bucket = client.bucket('plain')
  const numbers = new Float64Array([0.5, -1e300])
  const keys = ['numbers/1', 'numbers/22', 'numbers/333']
  await bucket.multiPut(keys.map((key) => [key, new Uint8Array(numbers.buffer)]))
  for (const { value } of await bucket.multiGet(keys)) {
    assert.deepEqual(new Float64Array(value.buffer, value.byteOffset, 2), numbers)
  }
})

test('errors are values of several results and thrown otherwise', async () => {
  const [one, two] = await client.bucket('nowhere').multiGet(['a', 'b'], { throwOnError: false })
  assert.ok(one instanceof AnnuletError && two instanceof AnnuletError)
  const error = await client.bucket('plain').put('', Buffer.alloc(0)).catch((error) => error)
  assert.equal(error.code, 'InvalidInput')
  assert.equal(error.outcome, 'not_applied')
  assert.match(error.message, /outcome not_applied/)
  assert.match(error.stack, /^AnnuletError: /)
})

test('an error says where its call was awaited', async () => {
  const asking = async () => {
    await client.bucket('plain').get('')
  }
  const changing = async () => {
    await client.bucket('strong').update('', () => null)
  }
  const asked = await asking().catch(({ stack }) => stack)
  assert.match(asked, /^AnnuletError: .*\n {4}at async asking /)
  const changed = await changing().catch(({ stack }) => stack)
  assert.match(changed, /\n {4}at async Bucket\.update .*\n {4}at async changing /)
})

test('changes and merges may be promises, and what they throw is thrown', async () => {
  const strong = client.bucket('strong')
  const add = async (value) => {
    await null
    return Buffer.from(String(Number(value ?? 0) + 1))
  }
  const patient = { timeoutMs: 60_000 }
  await Promise.all(Array.from({ length: 20 }, () => strong.update('node-sum', add, patient)))
  assert.equal((await strong.get('node-sum')).value.toString(), '20')
  const fail = () => {
    throw new Error('not today')
  }
  await assert.rejects(strong.update('node-sum', fail), { message: 'not today' })
  const carts = client.bucket('carts')
  await carts.put('node-merge', Buffer.from('a'))
  await carts.put('node-merge', Buffer.from('b'))
  const join = async (values) => Buffer.from(values.map(String).sort().join('+'))
  assert.equal((await carts.getMerged('node-merge', join)).value.toString(), 'a+b')
})

test('what a change forgets to give is no deletion', async () => {
  const strong = client.bucket('strong')
  await strong.put('node-forgotten', Buffer.from('v'))
  await assert.rejects(strong.update('node-forgotten', () => {}), TypeError)
  assert.ok(await strong.exists('node-forgotten'))
  assert.ok(await strong.update('node-forgotten', () => null))
  assert.ok(!(await strong.exists('node-forgotten')))
})

test('the ring may change under a client that works', async () => {
  const own = await connect({ profile: testbed.profiles.moving })
  const [bucket, strong] = [own.bucket('default'), own.bucket('strong')]
  const written = []
  let isOver = false
  const work = async () => {
    while (!isOver) {
      const key = String(written.length)
      await bucket.put(key, Buffer.from(key))
      assert.equal((await bucket.get(key)).value.toString(), key)
      await strong.update(key.slice(-2), (old) => Buffer.from(`${old ?? ''}x`))
      written.push(key)
    }
  }
  await Promise.all([work(), move().finally(() => (isOver = true))])
  // The client saw views for the ring change, and the rebalance's start and end.
  assert.ok(own.statistics().views >= 3)
  const found = []
  for await (const { key, value } of bucket.scanEntries()) {
    if (value.equals(key)) found.push(key.toString())
  }
  assert.deepEqual(found.sort(), written.sort())
  let updates = 0
  for await (const { value } of strong.scanEntries()) updates += value.length
  assert.equal(updates, written.length)
  await own.close()
})

test('consumers who share a scan are given everything once', async () => {
  const bucket = client.bucket('plain')
  await bucket.multiPut(Array.from({ length: 50 }, (_, n) => [`page/${n}`, Buffer.from('v')]))
  const wanted = []
  for await (const key of bucket.scan()) wanted.push(key)
  const scan = bucket.scan({ pageEntries: 7 })
  const found = []
  const take = async () => {
    for await (const key of scan) found.push(key)
  }
  await Promise.all([take(), take(), take()])
  assert.deepEqual(found.sort(Buffer.compare), wanted.sort(Buffer.compare))
  assert.ok(scan.isOver && scan.cursor === null)
})

test('a scan is gone through by for await, and may be left early', async () => {
  const bucket = client.bucket('plain')
  await bucket.multiPut(new Map([['walk/1', Buffer.from('1')], ['walk/2', Buffer.from('2')]]))
  let count = 0
  for await (const key of bucket.scan()) {
    assert.ok(Buffer.isBuffer(key))
    if (++count === 2) break
  }
  assert.equal(count, 2)
  for await (const { key, value } of bucket.scanEntries()) {
    if (key.toString() === 'walk/1') assert.equal(value.toString(), '1')
  }
})

test('a scan that is aborted lets go of what it fetches ahead', async (t) => {
  const native = createRequire(import.meta.url)('../native.cjs')
  const leave = t.mock.method(native.Scan.prototype, 'leave')
  const lonely = await connect({ profile: testbed.profiles.lonely })
  await whileStopped(async () => {
    const options = { timeoutMs: 60_000, signal: AbortSignal.timeout(100) }
    const walk = async () => {
      for await (const key of lonely.bucket('single').scan(options)) assert.fail(`${key}`)
    }
    await assert.rejects(walk, { name: 'TimeoutError' })
    assert.equal(leave.mock.callCount(), 1)
  })
  await lonely.close()
})

test('a scan that is aborted gives no more, and is not taken for complete', async (t) => {
  const native = createRequire(import.meta.url)('../native.cjs')
  const leave = t.mock.method(native.Scan.prototype, 'leave')
  const bucket = client.bucket('plain')
  await bucket.multiPut(['abort/1', 'abort/2'].map((key) => [key, Buffer.from('v')]))
  const controller = new AbortController()
  let count = 0
  const walk = async () => {
    for await (const _ of bucket.scan({ signal: controller.signal })) {
      count += 1
      controller.abort(new Error('enough'))
    }
  }
  await assert.rejects(walk, { message: 'enough' })
  assert.equal(count, 1)
  assert.equal(leave.mock.callCount(), 1)
})

test('workers have clients of their own and end with calls under way', async () => {
  const script = `
    import { workerData, parentPort } from 'node:worker_threads'
    import { connect } from 'annulet'
    const client = await connect({ profile: workerData.profile })
    const bucket = client.bucket('plain')
    for (let turn = 0; turn < 100; turn++) {
      await Promise.all(Array.from({ length: 8 }, (_, n) => bucket.put('worker/' + n, Buffer.from('v'))))
    }
    parentPort.postMessage('done')
    if (workerData.stays) for (;;) await Promise.all(Array.from({ length: 64 }, () => bucket.get('worker/1')))
    await client.close()
  `
  const start = (stays) =>
    new Worker(new URL(`data:text/javascript,${encodeURIComponent(script.replace("'annulet'", `'${import.meta.resolve('annulet')}'`))}`), {
      workerData: { profile, stays },
    })
  const ended = (worker) =>
    new Promise((resolve, reject) => {
      worker.on('error', reject)
      worker.on('exit', resolve)
    })
  const said = (worker) => new Promise((resolve) => worker.on('message', resolve))
  const workers = [start(false), start(false), start(true)]
  const ends = workers.map(ended)
  await Promise.all(workers.map(said))
  await workers[2].terminate()
  assert.deepEqual(await Promise.all(ends), [0, 0, 1])
  assert.ok(await client.bucket('plain').exists('worker/1'))
})

test('a worker connects by the profile that its own environment names', async () => {
  const script = `
    const { parentPort, workerData } = require('node:worker_threads')
    const { connect } = require(workerData)
    const said = connect().then(() => 'connected', ({ message }) => message)
    said.then((said) => parentPort.postMessage(said))
  `
  const worker = new Worker(script, {
    eval: true,
    env: { ...process.env, ANNULET_PROFILE: 'of-a-worker.toml' },
    workerData: createRequire(import.meta.url).resolve('annulet'),
  })
  const [said] = await once(worker, 'message')
  assert.match(said, /cannot read the profile of-a-worker\.toml/)
})

test('a worker connects by the URL and the key that its own environment names', async () => {
  const { seed, ca, cert, key_pem } = testbed.settings
  const url = `annulet://${seed}/plain?${new URLSearchParams({ ca, cert })}`
  const script = `
    const { parentPort, workerData } = require('node:worker_threads')
    require(workerData).connect().then((client) => parentPort.postMessage(client.defaultBucket()))
  `
  const said = await runScript(
    `
    import { once } from 'node:events'
    import { createRequire } from 'node:module'
    import { Worker } from 'node:worker_threads'
    const worker = new Worker(${JSON.stringify(script)}, {
      eval: true,
      execArgv: [],
      env: ${JSON.stringify({ ANNULET_URL: url, ANNULET_KEY: key_pem })},
      workerData: createRequire(process.cwd() + '/').resolve('annulet'),
    })
    console.log(...(await once(worker, 'message')))
    `,
    '',
  )
  assert.equal(said, 'plain\n')
})

test('the process ends when nothing is under way, closed or not', async () => {
  const said = await runScript(
    `
    import { connect } from 'annulet'
    const client = await connect()
    await client.bucket('plain').put('ends', Buffer.from('v'))
    await connect()
    // Nobody waits for it in code, and yet it is done.
    client.bucket('plain').get('ends').then((entry) => console.log(entry.value.toString()))
    `,
    profile,
  )
  assert.equal(said, 'v\n')
})

test('the process ends at once by process.exit with calls under way', async () => {
  const said = await whileStopped(() =>
    runScript(
      `
      import { connect } from 'annulet'
      process.kill(${testbed.servers.lonely}, 'SIGCONT')
      const client = await connect()
      const bucket = client.bucket('single')
      await bucket.put('k', Buffer.from('v'))
      process.kill(${testbed.servers.lonely}, 'SIGSTOP')
      for (let n = 0; n < 100; n++) bucket.get('k', { timeoutMs: 600_000 }).catch(() => {})
      setTimeout(() => { console.log('done'); process.exit(0) }, 200)
      `,
      testbed.profiles.lonely,
    ),
  )
  assert.equal(said, 'done\n')
})

test('await using closes a client', async () => {
  const disposed = await connect({ profile })
  await disposed[Symbol.asyncDispose]()
  await assert.rejects(disposed.bucket('plain').get('k'), { code: 'Closed' })
})

test('a scan that is left at its last key is over', async () => {
  await client.createBucket('node-scan-end')
  const bucket = client.bucket('node-scan-end')
  await bucket.multiPut(['a', 'b', 'c'].map((key) => [key, Buffer.from('v')]))
  const scan = bucket.scan({ cursor: bucket.scan().cursor })
  for (let n = 0; n < 3; n++) assert.ok(!(await scan.next()).done)
  assert.equal(scan.cursor, null)
  assert.ok(scan.isOver)
  await client.deleteBucket('node-scan-end')
})

test('a value that is handed to another thread takes no other along', async () => {
  const bucket = client.bucket('plain')
  await bucket.multiPut(['handed/1', 'handed/2'].map((key) => [key, Buffer.from(key)]))
  const [one, two] = await bucket.multiGet(['handed/1', 'handed/2'])
  const { port1 } = new MessageChannel()
  try {
    port1.postMessage(one.value, [one.value.buffer])
  } catch (error) {
    // Newer versions of Node refuse, older ones copy.
    assert.equal(error.name, 'DataCloneError')
  } finally {
    port1.close()
  }
  assert.equal(two.value.toString(), 'handed/2')
})

test('a change or a merge that does not end is left when aborted', { timeout: 10_000 }, async () => {
  const [strong, carts] = [client.bucket('strong'), client.bucket('carts')]
  await carts.put('node-left', Buffer.from('a'))
  await carts.put('node-left', Buffer.from('b'))
  for (const call of [
    (hang, options) => strong.update('node-left', hang, options),
    (hang, options) => carts.getMerged('node-left', hang, options),
  ]) {
    const controller = new AbortController()
    const hang = () => {
      setTimeout(() => controller.abort(), 10)
      return new Promise(() => {})
    }
    await assert.rejects(call(hang, { signal: controller.signal }), { name: 'AbortError' })
  }
})

test('a key is the same one alone and among others, whatever its characters', async () => {
  const bucket = client.bucket('plain')
  const keys = ['\x7f', '\x80', 'ÿ', 'a€', '😀z', 'k'.repeat(26), 'k'.repeat(27)].map((end) => `units/${end}`)
  for (const key of keys) await bucket.put(Buffer.from(key), Buffer.from(key))
  const found = await bucket.multiGet(new Set(keys))
  assert.deepEqual(found.map((entry) => entry?.value.toString()), keys)
})
