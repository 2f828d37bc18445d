// A Fastify site that keeps its logins and a rate limit in Annulet.
//
// Set up a project and the bucket `web` as in sessions.mjs, and copy this file into it:
//
//     npm install fastify @fastify/cookie @fastify/session @fastify/rate-limit
//     SECRET=$(openssl rand -hex 32) node fastify-sessions.mjs 8080 &
//     curl -c jar --json '{"name": "Ada"}' http://127.0.0.1:8080/login
//     curl -b jar http://127.0.0.1:8080/
//     curl http://127.0.0.1:8080/search
//
// A real site would also check passwords, protect against CSRF and use HTTPS.

import cookie from '@fastify/cookie'
import rateLimit from '@fastify/rate-limit'
import session from '@fastify/session'
import { rateLimitStore } from 'annulet/fastify-rate-limit'
import { sessionPlugin } from 'annulet/fastify-session'
import Fastify from 'fastify'

const HALF_AN_HOUR_MS = 1_800_000
const { SECRET, LIMIT = '100' } = process.env
if (!SECRET) throw new Error('set SECRET to 32 random characters, which sign the session cookies')

const app = Fastify()
await app.register(rateLimit, { global: false, store: rateLimitStore({ bucket: 'web' }) })
await app.register(cookie)
await app.register(sessionPlugin(session, { bucket: 'web' }), {
  secret: SECRET,
  cookie: { maxAge: HALF_AN_HOUR_MS, sameSite: 'lax', secure: 'auto' },
})

// An outage fails the request but leaves the cookie, so the visitor stays logged in.
app.setErrorHandler(async (error, _request, reply) => {
  if (!['Unavailable', 'Timeout', 'Overloaded'].includes(error.code)) throw error
  return reply.code(503).send({ error: 'try again later' })
})

app.get('/', async ({ session: { user } }, reply) =>
  user === undefined ? reply.code(401).send({ error: 'who are you?' }) : { hello: user },
)

const properties = { name: { type: 'string', maxLength: 100 } }
const schema = { body: { type: 'object', properties, required: ['name'] } }
app.post('/login', { schema }, async (request) => {
  // A new session id prevents session fixation.
  await request.session.regenerate()
  request.session.user = request.body.name
  return {}
})

app.post('/logout', async (request) => {
  await request.session.destroy()
  return {}
})

const config = { rateLimit: { max: Number(LIMIT), timeWindow: HALF_AN_HOUR_MS } }
app.get('/search', { config }, async () => ({ results: [] }))

const address = await app.listen({ port: Number(process.argv[2] ?? 8080), host: '127.0.0.1' })
console.log(`listening on ${address}`)
