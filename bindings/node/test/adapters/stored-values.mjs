// Uses each Node cache and limiter once: stored-values.mjs WRITER LIFETIME.
// See tests/compat/adapters.py.

import fastifyRateLimit from '@fastify/rate-limit'
import { RateLimitStore } from 'annulet/express-rate-limit'
import { rateLimitStore } from 'annulet/fastify-rate-limit'
import { KeyvStore } from 'annulet/keyv'
import Fastify from 'fastify'
import Keyv from 'keyv'
import { rateLimit } from './frameworks.mjs'

const [writer, lifetime] = process.argv.slice(2)
const lifetimeMs = lifetime * 1000
const limit = 5
const at = (bucket) => ({ url: `annulet:///${bucket}?timeout_ms=60000` })

async function keyvEntry() {
  const cache = new Keyv(new KeyvStore(at('cache')), { namespace: 'pages' })
  if (!(await cache.has('page'))) await cache.set('page', { writer, items: [1, 'naïve'] })
  return cache.get('page').finally(() => cache.disconnect())
}

async function expressCount() {
  const store = new RateLimitStore(at('limits'))
  rateLimit({ store, limit, windowMs: lifetimeMs })
  const { totalHits } = await store.increment('192.0.2.1').finally(() => store.shutdown())
  return totalHits
}

async function fastifyCount() {
  const store = rateLimitStore(at('limits'))
  const app = Fastify()
  await app.register(fastifyRateLimit, { store, max: limit, timeWindow: lifetimeMs })
  const { headers } = await app.get('/', async () => ({})).inject('/')
  await store.close()
  return limit - headers['x-ratelimit-remaining']
}

const caches = { keyv: await keyvEntry() }
const limits = { express: await expressCount(), fastify: await fastifyCount() }
console.log(JSON.stringify({ caches, limits }))
