// Runs the cross-language conformance cases.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { AnnuletError, connect, counterAdd, counterTotal, setElements, setOf } from 'annulet'
import { sendOrRelay } from './testbed.mjs'

/** A step with `until` polls for that phase, for at least two minutes. */
const POLLS_MAX = 1_200
const POLL_MS = 100

/** Decodes a case's byte string: text, hex or a repeated pattern. */
function written(value) {
  if (typeof value === 'string') return Buffer.from(value)
  if (value.hex !== undefined) return Buffer.from(value.hex, 'hex')
  return Buffer.from(value.repeat.repeat(value.times))
}

/** Decodes a case's set elements: a list, or `{"numbers": n}` for 0 to n - 1. */
function elements(all) {
  if (Array.isArray(all)) return all.map(written)
  return Array.from({ length: all.numbers }, (_, number) => Buffer.from(`${number}`))
}

const milliseconds = (ms) => (ms === 'infinite' ? Infinity : ms)
const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())
const sorted = (all) => [...all].sort(Buffer.compare)

function isExpected(runner, name, wanted, found) {
  if (typeof wanted === 'string' && wanted.startsWith('$')) {
    const saved = runner.saved.get(wanted.slice(1))
    return Buffer.isBuffer(saved) ? saved.equals(found) : saved === found
  }
  if (wanted === null) return found === null
  if (typeof wanted === 'boolean') {
    return (typeof found === 'boolean' ? found : found !== null) === wanted
  }
  if (name === 'regions') return JSON.stringify(wanted) === JSON.stringify(found)
  if (Array.isArray(wanted) && Array.isArray(found)) {
    const [left, right] = [sorted(wanted.map(written)), sorted(found)]
    return left.length === right.length && left.every((one, at) => one.equals(right[at]))
  }
  if (Array.isArray(wanted)) return wanted.some((one) => isExpected(runner, name, one, found))
  if (Buffer.isBuffer(found)) return written(wanted).equals(found)
  if (name === 'says') return found.includes(wanted)
  if (typeof found === 'string') return wanted.replace('{run}', runner.run) === found
  return wanted === found
}

/** Returns a field of a result, by the name that the cases use. */
function item(shown, name) {
  if (name === 'expires') return shown.expiresAtMs !== null
  if (name === 'says') return shown.message
  if (name === 'kind') return shown.code
  const part = shown[name] ?? shown[camel(name)]
  assert.notEqual(part, undefined, `there is no ${name} in ${shown}`)
  return part
}

async function nextState(watch) {
  const { done, value } = await watch.next()
  if (done) return null
  const { state, entry, error } = value
  return { state, value: entry && entry.value, retryable: error && error.retryable }
}

/** Fetches the status of a move or an erasure, until it has the phase that `until` names. */
async function polled({ until }, fetchStatus) {
  let status = await fetchStatus()
  for (let poll = 0; poll < POLLS_MAX && until !== undefined && status.phase !== until; poll++) {
    await sleep(POLL_MS)
    status = await fetchStatus()
  }
  return status
}

class Runner {
  constructor(testbed, run) {
    this.testbed = testbed
    this.run = run
    this.clients = new Map()
    this.sessions = new Map()
    this.saved = new Map()
    this.locks = new Map()
    this.caches = new Map()
    this.watches = new Map()
  }

  async step(step) {
    if (step.steps !== undefined) {
      for (let time = 0; time < step.times; time++) {
        for (const one of step.steps) await this.step(one)
      }
      return
    }
    let shown
    try {
      shown = await this.act(step)
    } catch (error) {
      if (!(error instanceof AnnuletError) || !(step.fails ?? step.raises)) throw error
      shown = error
    }
    if (step.raises !== undefined) {
      this.expect({ fails: step.raises }, shown)
      shown = shown.results
    }
    if (step.fails !== undefined) this.expect({ fails: step.fails }, shown)
    else if (step.gives !== undefined) this.expect(step.gives, shown)
    else if (step.each !== undefined) {
      assert.equal(shown.length, step.each.length)
      step.each.forEach((expected, at) => this.expect(expected, shown[at]))
    } else if (step.do === 'multi_get') {
      assert.ifError(shown.find((one) => one instanceof AnnuletError))
    }
    for (const [part, name] of Object.entries(step.save ?? {})) {
      this.saved.set(name, item(shown, part))
    }
  }

  expect(expected, shown) {
    if (expected === null || typeof expected !== 'object') {
      assert.equal(shown, expected)
      return
    }
    const fails = expected.fails !== undefined
    assert.equal(shown instanceof AnnuletError, fails, `${shown?.stack ?? shown}`)
    assert.notEqual(shown, null, `expected ${JSON.stringify(expected)}`)
    for (const [name, wanted] of Object.entries(fails ? expected.fails : expected)) {
      const found = item(shown, name)
      const about = `expected ${name} ${JSON.stringify(wanted)}, got ${String(found).slice(0, 300)}`
      assert.ok(isExpected(this, name, wanted, found), about)
    }
  }

  /** Returns a step's field, resolving `$name` to the value that an earlier step saved. */
  given(step, field) {
    const value = step[field]
    return value?.startsWith?.('$') ? this.saved.get(value.slice(1)) : value
  }

  /** Returns a value or token as bytes, either literal or saved by an earlier step. */
  stored(step, field) {
    const value = this.given(step, field)
    return value === undefined || Buffer.isBuffer(value) ? value : written(value)
  }

  name(step, field) {
    return step[field].replace('{run}', this.run)
  }

  key(step, key) {
    const bytes = written(key)
    return step.exact ? bytes : Buffer.concat([Buffer.from(`${this.run}/${this.case}/`), bytes])
  }

  /** Decodes a step's entries: a list of pairs, or `{"numbers": n}` for 0 to n - 1. */
  entries(step) {
    const { numbers } = step.entries
    const below = (_, number) => [`${number}`, `${number}`]
    const pairs = numbers === undefined ? step.entries : Array.from({ length: numbers }, below)
    return pairs.map(([key, value]) => [this.key(step, key), written(value)])
  }

  /** Collects the named options that the step sets, with camelCase keys. */
  options(step, ...names) {
    const given = {}
    for (const name of names) {
      if (step[name] !== undefined) given[camel(name)] = milliseconds(this.given(step, name))
    }
    return given
  }

  connect(step) {
    const names = ['timeout_ms', 'level', 'zone', 'region', 'connections_max', 'idle_after_ms']
    names.push('check_one_in', 'lazy', 'connect_timeout_ms', 'circuit_breaker', 'failover')
    const options = this.options(step, ...names)
    const expand = (given) =>
      Array.isArray(given)
        ? given.map(expand)
        : given?.replace(/{(\w+)}/g, (_, name) => this.testbed.settings[name])
    for (const name of ['url', 'seeds', 'ca', 'cert', 'key', 'address_map']) {
      options[camel(name)] = expand(step[name])
    }
    return connect({ ...options, profile: this.testbed.profiles[step.profile] })
  }

  async act(step) {
    if (step.do === 'connect') {
      this.clients.set(step.client, await this.connect(step))
      return undefined
    }
    const client = this.clients.get(step.client ?? 'main')
    switch (step.do) {
      case 'close':
        return client.close()
      case 'statistics':
        return client.statistics()
      case 'default_bucket':
        return { name: client.defaultBucket() }
      case 'is_held':
        return this.locks.get(step.lock).isHeld
      case 'release':
        return this.locks.get(step.lock).release()
      case 'next':
        return nextState(this.watches.get(step.watch))
      case 'close_watch':
        return this.watches.get(step.watch).close()
      case 'signal':
        await sendOrRelay(this.testbed.servers[step.server], step.signal)
        return undefined
      case 'session':
        this.sessions.set(step.session, client.session())
        return undefined
      case 'session_from':
        this.sessions.set(step.session, client.sessionFrom(this.stored(step, 'token')))
        return undefined
      case 'session_to_bytes':
        return { token: await this.sessions.get(step.session).toBytes() }
      case 'counter_total':
        return { total: counterTotal(this.stored(step, 'value')) }
      case 'counter_add':
        return { value: counterAdd(this.stored(step, 'value'), step.amount) }
      case 'set_elements':
        return { elements: setElements(this.stored(step, 'value')) }
      case 'set_of':
        return { value: setOf(elements(step.elements)) }
      case 'create_bucket':
      case 'set_bucket': {
        const names = ['mode', 'replicas', 'durability', 'read_level', 'write_level', 'ttl_ms']
        names.push('merge', 'grace_ms', 'max_bytes', 'evict', 'cache', 'regions', 'if_absent')
        names.push('group_by', 'group_max_bytes')
        const options = this.options(step, ...names)
        return client[camel(step.do)](this.name(step, 'name'), options)
      }
      case 'delete_bucket':
        return client.deleteBucket(this.name(step, 'name'))
      case 'move_bucket': {
        const options = this.options(step, 'replicas', 'regions')
        return client.moveBucket(this.name(step, 'name'), options)
      }
      case 'cancel_bucket_move':
        return client.cancelBucketMove(this.name(step, 'name'))
      case 'bucket_move_status':
        return polled(step, () => client.bucketMoveStatus(this.name(step, 'name')))
      case 'erase_deleted_buckets':
        return client.eraseDeletedBuckets()
      case 'erasure_status':
        return polled(step, () => client.erasureStatus())
      case 'buckets': {
        const all = await client.buckets()
        if (step.lists === undefined) return all
        return all.find((bucket) => bucket.name === this.name(step.lists, 'name'))
      }
      default: {
        if (step.through !== undefined) return this.inBucket(step, this.caches.get(step.through))
        const of = step.session === undefined ? client : this.sessions.get(step.session)
        return this.inBucket(step, of.bucket(this.name(step, 'bucket')))
      }
    }
  }

  async inBucket(step, bucket) {
    const names = ['level', 'timeout_ms', 'stale', 'ttl_ms', 'expires_at_ms', 'context']
    if (step.do === 'scan') return this.scan(step, bucket)
    const options = this.options(step, ...names, 'must_exist', 'keep_ttl', 'locks', 'wait_ms')
    if (step.returns_errors) options.throwOnError = false
    if (step.across_groups) options.acrossGroups = true
    const primitive = await this.primitive(step, bucket, options)
    if (primitive !== undefined) return primitive
    const call = bucket[camel(step.do)].bind(bucket)
    if (step.do === 'multi_put') return call(this.entries(step), options)
    if (step.keys !== undefined) {
      return call(
        step.keys.map((key) => this.key(step, key)),
        options,
      )
    }
    const given = [this.key(step, step.key)]
    if (step.do === 'update') {
      given.push((value) =>
        step.remove ? null : Buffer.concat([value ?? Buffer.alloc(0), Buffer.from(step.append)]),
      )
    }
    if (step.do === 'get_merged') given.push((values) => Buffer.from(values.join(step.join)))
    if (step.do === 'resolve') {
      return { resolved: (await call(given[0], this.given(step, 'op_id'))).outcome }
    }
    if (step.value !== undefined) given.push(this.stored(step, 'value'))
    if (step.version !== undefined) given.push(this.given(step, 'version'))
    return call(...given, options)
  }

  /** The steps for counters, handles, bulk deletes, text and JSON; `undefined` for any other. */
  async primitive(step, bucket, options) {
    const key = step.key === undefined ? undefined : this.key(step, step.key)
    switch (step.do) {
      case 'increment':
        return { count: String(await bucket.increment(key, step.by, options)) }
      case 'increment_detailed': {
        const { value, expiresAtMs } = await bucket.incrementDetailed(key, step.by, options)
        return { count: String(value), expiresAtMs }
      }
      case 'lock': {
        const lock = await bucket.lock(key, step.ttl_ms, this.options(step, 'timeout_ms'))
        const highestToken = [...this.locks.values()].every(({ token }) => token < lock.token)
        this.locks.set(step.lock, lock)
        return { highestToken }
      }
      case 'get_or_compute': {
        const compute = async () => {
          if (step.deletes) await bucket.delete(key)
          return step.computes
        }
        return bucket.getOrCompute(key, compute, options)
      }
      case 'cached':
        this.caches.set(step.name, bucket.cached(step.max_stale_ms, step.max_bytes))
        return null
      case 'watch':
        this.watches.set(step.watch, bucket.watch(key, options))
        return null
      case 'delete_prefix':
        return { deleted: await bucket.deletePrefix(this.key(step, step.prefix), options) }
      case 'delete_group':
        return { deleted: await bucket.deleteGroup(this.key(step, step.group), options) }
      case 'clear':
        return { deleted: await bucket.clear(options) }
      case 'put_json':
        return bucket.putJson(key, step.json, options)
      case 'get_text':
        return { text: (await bucket.get(key, options)).text() }
      case 'get_json':
        return { json: (await bucket.get(key, options)).json().map(written) }
      default:
        return undefined
    }
  }

  async scan(step, bucket) {
    const names = ['page_entries', 'cursor', 'level', 'timeout_ms', 'reverse', 'limit']
    const options = this.options(step, ...names)
    if (step.start_after !== undefined) options.startAfter = this.key(step, step.start_after)
    if (step.prefix !== undefined) options.prefix = this.key(step, step.prefix)
    const scan = step.values ? bucket.scanEntries(options) : bucket.scan(options)
    const most = step.pages === undefined ? Infinity : step.count
    const found = []
    while (found.length < most) {
      const { done, value } = await scan.next()
      if (done) break
      found.push(value)
    }
    if (step.count !== undefined) assert.equal(found.length, step.count)
    if (step.keys !== undefined) {
      const keys = step.keys.map((key) => this.key(step, key))
      assert.deepEqual(step.ordered ? found : sorted(found), keys)
    }
    if (step.entries !== undefined) {
      const pairs = found.map(({ key, value }) => `${key} ${value}`)
      if (!step.ordered) pairs.sort()
      const entries = this.entries(step).map(([key, value]) => `${key} ${value}`)
      assert.deepEqual(pairs, entries)
    }
    return { cursor: scan.cursor, unmerged: found.filter((one) => one.isMerged === false).length }
  }
}

/** Makes a test of each case; they share a client. */
export function testCases({ test, after }, testbed, cases, run) {
  const runner = new Runner(testbed, run)
  for (const [number, { name, steps }] of cases.entries()) {
    test(name, async () => {
      if (!runner.clients.has('main')) {
        runner.clients.set('main', await runner.connect({ profile: 'main' }))
      }
      runner.case = number
      runner.saved.clear()
      runner.locks.clear()
      runner.caches.clear()
      runner.watches.clear()
      for (const step of steps) {
        try {
          await runner.step(step)
        } catch (cause) {
          throw new Error(`${JSON.stringify(step).slice(0, 300)}: ${cause?.message}`, { cause })
        }
      }
    })
  }
  after(() => runner.clients.get('main')?.close())
}
