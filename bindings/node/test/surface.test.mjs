// The runtime API matches the type declarations exactly.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { after, before, test } from 'node:test'
import * as annulet from 'annulet'
import { profile } from './testbed.mjs'

const read = (name) => readFileSync(new URL(`../${name}`, import.meta.url), 'utf8')
const types = read('index.d.ts')

/** The options of each interface, including inherited ones. */
const interfaces = new Map()
const declarations = /export interface (\w+)(?: extends ([\w, ]+))? {([^}]*)}/g
for (const [, name, parents = '', body] of types.matchAll(declarations)) {
  const own = [...body.matchAll(/^ {2}(\w+)\?: /gm)].map(([, option]) => option)
  const inherited = parents.split(', ').flatMap((parent) => [...(interfaces.get(parent) ?? [])])
  interfaces.set(name, new Set([...own, ...inherited]))
}

/** The methods of a class, each with the type of its options. */
function declared(name) {
  const [, rest] = types.split(`export declare class ${name} `)
  const body = rest.slice(0, rest.indexOf('\n}'))
  const methods = new Map()
  for (const [, method, parameters] of body.matchAll(/^ {2}(\w+)\(([\s\S]*?)\): /gm)) {
    methods.set(method, /options\?: (\w+)/.exec(parameters)?.[1])
  }
  return methods
}

/** The positional arguments that precede each method's options. */
const BEFORE = {
  buckets: [],
  clear: [],
  deleteIfVersion: ['k', 'v'],
  eraseDeletedBuckets: [],
  erasureStatus: [],
  getMerged: ['k', () => Buffer.alloc(0)],
  getOrCompute: ['k', () => ''],
  increment: ['k', 1],
  incrementDetailed: ['k', 1],
  lock: ['k', 1_000],
  multiDelete: [[]],
  multiGet: [[]],
  multiPut: [[]],
  put: ['k', Buffer.alloc(0)],
  putIfAbsent: ['k', Buffer.alloc(0)],
  putIfVersion: ['k', Buffer.alloc(0), 'v'],
  putJson: ['k', null],
  resolve: ['k', 'name'],
  scan: [],
  scanEntries: [],
  toBytes: [],
  update: ['k', () => null],
}

let client
before(async () => {
  client = await annulet.connect({ profile })
})
after(() => client.close())

test('classes have the methods that their types have, and no others', () => {
  for (const name of ['Client', 'Session', 'Bucket']) {
    const there = Object.getOwnPropertyNames(annulet[name].prototype)
    const methods = there.filter((method) => !['constructor', 'name'].includes(method))
    assert.deepEqual(methods.sort(), [...declared(name).keys()].sort(), name)
  }
})

test('methods take the options that their types have, and no others', async () => {
  let checked = 0
  // The error for an unknown option lists the valid options.
  const compare = async (name, type, call) => {
    const error = await call({ nothing: 1 }).catch((error) => error)
    assert.ok(error instanceof TypeError, `${name}: ${error}`)
    const [, named] = /valid options: (.*)$/.exec(error.message)
    assert.deepEqual(named.split(', ').sort(), [...interfaces.get(type)].sort(), name)
    checked += 1
  }
  await compare('connect', 'ConnectOptions', annulet.connect)
  const handles = { Bucket: client.bucket('plain'), Client: client, Session: client.session() }
  for (const [name, of] of Object.entries(handles)) {
    for (const [method, type] of declared(name)) {
      if (type === undefined) continue
      const before = BEFORE[method] ?? ['k']
      await compare(method, type, async (options) => of[method](...before, options))
    }
  }
  assert.ok(checked > 15, `${checked}`)
})

test('options that are not given are left to the core', () => {
  const { options } = createRequire(import.meta.url)('../given.cjs')
  const all = new Set([...interfaces.values()].flatMap((names) => [...names]))
  assert.ok(all.size > 15, `${all.size}`)
  const made = Object.entries(options(...all)()).filter(([, value]) => value !== undefined)
  const flags = { circuitBreaker: false, lazy: false, mustExist: false, stale: false }
  const others = { failover: false }
  const newer = { acrossGroups: false, ifAbsent: false, keepTtl: false, reverse: false }
  assert.deepEqual(Object.fromEntries(made), { ...flags, ...others, ...newer })
})

test('what the types need is named for whoever compiles, and asked of nobody else', () => {
  const { peerDependencies, peerDependenciesMeta } = JSON.parse(read('package.json'))
  const referred = [...types.matchAll(/<reference types="(\w+)" \/>/g)]
  const needed = referred.map(([, name]) => `@types/${name}`)
  assert.deepEqual(Object.keys(peerDependencies), needed)
  assert.ok(needed.every((name) => peerDependenciesMeta[name].optional))
})
