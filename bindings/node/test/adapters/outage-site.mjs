// One process of the site of outage.test.mjs: a page for each store, and one that needs none.

import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { KeyvStore } from 'annulet/keyv'
import Keyv from 'keyv-newest'
import { express, rateLimit, session } from './frameworks.mjs'

const [limit, timeoutMs] = process.argv.slice(2).map(Number)
const cache = new Keyv(new KeyvStore({ timeoutMs, ignoreErrors: true, logger: { warn() {} } }))
const sessions = session({
  store: sessionStore(session, { bucket: 'web', timeoutMs }),
  secret: 'secret',
  resave: false,
  saveUninitialized: false,
})
const limiter = rateLimit({
  store: new RateLimitStore({ bucket: 'web', timeoutMs }),
  windowMs: 3_600_000,
  limit,
  keyGenerator: (request) => request.params.key,
})

const app = express()
app.get('/static', (_request, response) => response.send('static'))
app.get('/cached', async (_request, response) => {
  const page = await cache.get('page')
  if (page === undefined) await cache.set('page', 'hit')
  response.send(page ?? 'miss')
})
app.get('/login/:name', sessions, ({ session, params }, response) => {
  response.send((session.name = params.name))
})
app.get('/me', sessions, ({ session }, response) => response.send(session.name ?? 'nobody'))
app.get('/limited/:key', limiter, (_request, response) => response.send('allowed'))
// eslint-disable-next-line no-unused-vars -- Express recognizes error handlers by their arity.
app.use((error, _request, response, _next) => response.status(503).send(error.message))

const server = app.listen(0, '127.0.0.1', () => {
  console.log(`http://127.0.0.1:${server.address().port}`)
})
// Closing an idle connection could fail a request that is just being sent on it.
server.keepAliveTimeout = 0
