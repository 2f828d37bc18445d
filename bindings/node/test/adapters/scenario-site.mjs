// The site of tests/sessions in each Node framework; `sites.py` there describes it.

import { once } from 'node:events'
import { connect } from 'node:net'
import { promisify } from 'node:util'

const [framework, url, lifetime, interval] = process.argv.slice(2)
const { COOKIE, APPROXIMATE } = process.env
const options = { url, renewEveryMs: interval * 1000, approximate: APPROXIMATE !== undefined }
const settings = {
  // A store that is not told the cookie's name relies on the signature.
  secret: (framework === 'fastify' ? 's' : (COOKIE ?? 's')).repeat(32),
  cookie: { maxAge: lifetime * 1000, secure: false },
  [framework === 'express' ? 'name' : 'cookieName']: COOKIE,
}
const call = (request, method) => promisify(request.session[method]).call(request.session)

async function run(request) {
  for (const [step, argument] of JSON.parse(request.query.steps)) {
    if (step === 'set') Object.assign(request.session, argument)
    else if (step === 'remove') delete request.session[argument]
    else if (step === 'logout') await call(request, 'destroy')
    else if (step === 'wait') await once(connect(argument, '127.0.0.1').resume(), 'close')
    else {
      await call(request, 'regenerate')
      request.session.user = argument
    }
  }
  const { user, cart, account, seen } = request.session ?? {}
  return { user, cart, account, seen }
}

async function expressSite() {
  const { express, session } = await import('./frameworks.mjs')
  const { sessionStore } = await import('annulet/express-session')
  const store = sessionStore(session, options)
  const app = express().get('/about', (_request, response) => response.json({}))
  app.use(session({ ...settings, store, resave: false, saveUninitialized: false }))
  app.get('/', async (request, response) => {
    const result = await run(request)
    // Otherwise the save comes after the status, which then cannot show its failure.
    if (/"(set|remove)"/.test(request.query.steps)) await call(request, 'save')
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
    if (framework === 'fastify') {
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
