// An Express site that keeps its logins, a cache and a rate limit in Annulet.
//
// Node resolves packages from a program's own directory, so run a copy of this file in a project.
// ANNULET is the path of Annulet's sources, after `scripts/node.sh install release`:
//
//     mkdir app && cd app && npm init --yes
//     npm install ANNULET/bindings/node     # or the two annulet-*.tgz that `make packages` builds
//     npm install express express-session express-rate-limit keyv
//     cp ANNULET/examples/node/sessions.mjs .
//     annulet dev &                         # continue when it prints `ready`
//     annulet bucket create cache --cache 1GiB --grace 30s
//     annulet bucket create web --mode strong --grace 10m
//     SECRET=$(openssl rand -hex 32) node sessions.mjs 8080 &
//     curl -c jar -d name=Ada http://127.0.0.1:8080/login
//     curl -b jar http://127.0.0.1:8080/
//     curl http://127.0.0.1:8080/news
//
// The cache evicts entries when it is full, so the sessions and the counters have their own bucket.
// Processes with the same SECRET share the sessions and the counters, and any can be restarted.

import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { KeyvStore } from 'annulet/keyv'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import Keyv from 'keyv'

const HALF_AN_HOUR_MS = 1_800_000
const { SECRET, LIMIT = '100' } = process.env
if (!SECRET) throw new Error('set SECRET to a random string, which signs the session cookies')

// The stores find the cluster by ANNULET_URL, ANNULET_PROFILE or `.annulet/profile.toml`.
const counters = new RateLimitStore({ bucket: 'web' })
const sessions = sessionStore(session, {
  bucket: 'web',
  ttlMs: HALF_AN_HOUR_MS,
  renewEveryMs: 60_000,
})
// A failed cache call is a miss.
const pages = new KeyvStore({ bucket: 'cache', ignoreErrors: true })
const cache = new Keyv(pages, { namespace: 'news' })

async function news() {
  const cached = await cache.get('latest')
  if (cached !== undefined) return cached
  const text = `no news as of ${new Date().toISOString()}`
  await cache.set('latest', text, 60_000)
  return text
}

const app = express()
// Routes before the rate limit and the sessions keep answering while the cluster is down.
app.get('/health', (_request, response) => response.sendStatus(200))
app.get('/news', (_request, response, next) => {
  news().then((text) => response.type('text').send(text), next)
})
app.use(rateLimit({ store: counters, windowMs: HALF_AN_HOUR_MS, limit: Number(LIMIT) }))
app.use(
  session({
    store: sessions,
    secret: SECRET,
    resave: false,
    saveUninitialized: false,
    cookie: { sameSite: 'lax', secure: 'auto' },
  }),
)
// Names are user input, so responses are plain text and never HTML.
app.use((_request, response, next) => {
  response.type('text')
  next()
})

app.get('/', (request, response) => {
  const { name } = request.session
  if (name === undefined) response.status(401).send('who are you?')
  else response.send(`hello ${name}`)
})

const form = express.urlencoded({ extended: false, limit: '10kb' })
app.post('/login', form, (request, response, next) => {
  const name = request.body?.name
  if (typeof name !== 'string') return response.status(400).send('the form needs one name')
  // A new session id prevents session fixation.
  request.session.regenerate((error) => {
    if (error) return next(error)
    request.session.name = name
    // Saved before the response, so that a failure is reported to the visitor.
    request.session.save((error) => (error ? next(error) : response.send('welcome')))
  })
})

app.post('/logout', (request, response, next) => {
  request.session.destroy((error) => (error ? next(error) : response.send('goodbye')))
})

// An outage fails the request but leaves the cookie, so the visitor stays logged in.
app.use((error, _request, response, next) => {
  const isOutage = ['Unavailable', 'Timeout', 'Overloaded'].includes(error.code)
  if (!isOutage || response.headersSent) return next(error)
  console.error(error.message)
  response.status(503).type('text').send('try again later')
})

const server = app.listen(Number(process.argv[2] ?? 8080), '127.0.0.1', (error) => {
  if (error) throw error
  console.log(`listening on http://127.0.0.1:${server.address().port}`)
})

for (const signal of ['SIGINT', 'SIGTERM']) {
  process.once(signal, () => {
    server.close(() => Promise.all([sessions.close(), counters.shutdown(), cache.disconnect()]))
  })
}
