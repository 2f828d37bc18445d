// A worker of test_libraries.py: NAME HOST PORT ATTEMPTS LIMIT.
import { once } from 'node:events'
import { setTimeout } from 'node:timers/promises'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { Redis } from 'ioredis'
import { RedisStore } from 'rate-limit-redis'
import Redlock from 'redlock'

const [name, host, port, attempts, limit] = process.argv.slice(2)
const client = new Redis(Number(port), host)
const store = new RedisStore({ sendCommand: (...command) => client.call(...command) })
const app = express().use(rateLimit({ store, limit: Number(limit), windowMs: 3_600_000 }))
const server = app.get('/', (_, response) => response.end()).listen(0, host)
await once(server, 'listening')
const redlock = new Redlock([client], { retryCount: -1, retryDelay: 10, retryJitter: 10 })

async function request() {
  const { status } = await fetch(`http://${host}:${server.address().port}/`)
  return { 200: 1, 429: 0 }[status]
}

async function incrementUnderLock() {
  const lock = await (await redlock.lock('lock', 60_000)).extend(3_600_000)
  const count = Number(await client.get('count')) + 1
  await client.set('count', count)
  await lock.unlock()
  return count
}

for (let attempt = 0; attempt < Number(attempts); attempt++) {
  console.log(String(await (name === 'redlock' ? incrementUnderLock() : request())))
  // Spreads the attempts over the time in which the node is killed.
  await setTimeout(20)
}
server.close()
client.disconnect()
