// The adapters fit their frameworks' types. `tsc` checks this file, and nothing runs it.

import fastifyRateLimit from '@fastify/rate-limit'
import fastifySession from '@fastify/session'
import { trace } from '@opentelemetry/api'
import { connect } from 'annulet'
import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { rateLimitStore } from 'annulet/fastify-rate-limit'
import { sessionPlugin, sessionStore as fastifyStore } from 'annulet/fastify-session'
import { KeyvStore } from 'annulet/keyv'
import { instrument } from 'annulet/opentelemetry'
import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import Fastify from 'fastify'
import Keyv, { type KeyvStoreAdapter } from 'keyv'
import Keyv6 from 'keyv-newest'

const adapter: KeyvStoreAdapter = new KeyvStore({ url: 'annulet://kv-1:7400/cache' })
new Keyv<number>(adapter, { namespace: 'pages' })
new Keyv6<number>(new KeyvStore({ ignoreErrors: true, logger: console }), { namespace: 'pages' })
new Keyv6({ store: new KeyvStore() })

instrument(trace)
instrument(trace.getTracerProvider())

const store = sessionStore(session, { client: await connect(), ttlMs: 60_000 })
session({ store, secret: 'secret' })
store.length((_error, count) => count?.toFixed())
await store.close()

rateLimit({ store: new RateLimitStore({ bucket: 'limits', approximate: true }) })

const app = Fastify()
app.register(sessionPlugin(fastifySession, { renewEveryMs: 1 }), { secret: 'secret' })
app.register(fastifySession, { secret: 'secret', store: fastifyStore() })
app.register(fastifyRateLimit, { store: rateLimitStore({ bucket: 'limits' }) })

// @ts-expect-error: the secret is missing
app.register(sessionPlugin(fastifySession), { rolling: false })
// @ts-expect-error: a misspelt option
new RateLimitStore({ buckett: 'limits' })
// @ts-expect-error: the module is missing
sessionStore({ bucket: 'sessions' })
