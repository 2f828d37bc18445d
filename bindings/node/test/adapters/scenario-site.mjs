// The site of tests/sessions in each Node framework; `sites.py` there describes it.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { connect } from 'node:net'
import { promisify } from 'node:util'

const [framework, url, lifetime, interval] = process.argv.slice(2)
const { COOKIE, APPROXIMATE, USUAL } = process.env
const options = { url, renewEveryMs: interval * 1000, approximate: APPROXIMATE !== undefined }
const settings = {
  // A store that is not told the cookie's name relies on the signature.
  secret: (framework === 'fastify' ? 's' : (COOKIE ?? 's')).repeat(32),
  cookie: { maxAge: lifetime * 1000, secure: false },
  [framework === 'express' ? 'name' : 'cookieName']: COOKIE,
}
const call = (request, method) => promisify(request.session[method]).call(request.session)

const FIELDS = ['user', 'cart', 'account', 'seen', 'flashes', 'tab0', 'tab1', 'tab2']
const fieldsOf = (session) =>
  Object.fromEntries(FIELDS.filter((name) => name in session).map((name) => [name, session[name]]))

async function run(request) {
  for (const [step, argument] of JSON.parse(request.query.steps)) {
    const { session } = request
    if (step === 'set') Object.assign(session, argument)
    else if (step === 'remove') delete session[argument]
    else if (step === 'count') session[argument] = (session[argument] ?? 0) + 1
    else if (step === 'flash') session.flashes = [...(session.flashes ?? []), argument]
    else if (step === 'pad') session.rows = randomBytes(argument / 2).toString('hex')
    else if (step === 'odd') session.odd = argument === 'nan' ? NaN : new Error('failed')
    else if (step === 'logout') await call(request, 'destroy')
    else if (step === 'wait') await once(connect(argument, '127.0.0.1').resume(), 'close')
    else {
      // The other frameworks keep the fields by themselves.
      const fields = fieldsOf(session)
      await call(request, 'regenerate')
      Object.assign(request.session, fields, step === 'login' ? { user: argument } : {})
    }
  }
  return fieldsOf(request.session ?? {})
}

async function redisStore() {
  const { RedisStore } = await import('connect-redis')
  const { createClient } = await import('redis')
  return new RedisStore({ client: await createClient({ url }).connect() })
}

async function expressSite() {
  const { express, session } = await import('./frameworks.mjs')
  const { sessionStore } = await import('annulet/express-session')
  const store = USUAL ? await redisStore() : sessionStore(session, options)
  const app = express().get('/about', (_request, response) => response.json({}))
  app.use(session({ ...settings, store, resave: false, saveUninitialized: false }))
  app.get('/', async (request, response) => {
    const result = await run(request)
    // Otherwise the save comes after the status, which then cannot show its failure.
    if (/"(set|remove|pad)"/.test(request.query.steps)) await call(request, 'save')
    response.json(result)
  })
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}

async function fastifySite() {
  const { default: Fastify } = await import('fastify')
  const { default: session } = await import('@fastify/session')
  const { sessionPlugin, sessionStore } = await import('annulet/fastify-session')
  const app = Fastify().get('/about', async () => ({}))
  app.register(async (pages) => {
    pages.register(import('@fastify/cookie'))
    if (USUAL) {
      pages.register(session, { ...settings, saveUninitialized: false })
    } else if (framework === 'fastify') {
      pages.register(sessionPlugin(session, options), settings)
    } else {
      const store = sessionStore(options)
      pages.register(session, { ...settings, store, saveUninitialized: false })
    }
    pages.get('/asset', async () => ({}))
    pages.get('/', (request, reply) => {
      for (const name of ['cache-control', 'cdn-cache-control', 'surrogate-control']) {
        if (request.query.cache) reply.header(name, request.query.cache)
      }
      return run(request)
    })
  })
  await app.listen({ port: 0, host: '127.0.0.1' })
  return app.server
}

const server = await (framework === 'express' ? expressSite() : fastifySite())
console.log(JSON.stringify({ port: server.address().port }))
