// Signs in, switches between the pages, and keeps them up to date.

/** @import { Bucket, Status } from './types.js' */
import { Refusal, explain, get, signIn } from './api.js'
import { showBuckets } from './buckets.js'
import { showCharts } from './charts.js'
import { byId, html, update, withCode } from './dom.js'
import * as format from './format.js'
import { offerBuckets } from './keys.js'
import { sampleLoad } from './load.js'
import { showNodes } from './nodes.js'
import { health, showOverview } from './overview.js'
import { showRing } from './ring.js'
import { showWorkers } from './workers.js'

async function navigate() {
  // A link that fails does no harm if this browser is already signed in.
  await signIn().catch((error) => (signInError = error))
  page = PAGES.find((name) => location.hash === `#${name}`) ?? 'cluster'
  for (const name of PAGES) byId(`page-${name}`, HTMLElement).hidden = name !== page
  for (const link of document.querySelectorAll('nav a')) {
    link.ariaCurrent = link.getAttribute('href') === `#${page}` ? 'page' : null
  }
  bucketsSequence = 0
  if (page === 'load') void sampleLoad()
  await refresh()
}

async function refresh() {
  if (isRefreshing || document.hidden) return
  isRefreshing = true
  try {
    const response = await get('status', { known: String(status?.sequence ?? 0) })
    if (response.status === 200) show(await response.json())
    fetchedAtMs = Date.now() - 1000 * Number(response.headers.get('Age'))
    signInError = null
    showFreshness(null)
    if (status && ['buckets', 'keys'].includes(page) && bucketsSequence !== status.sequence) {
      /** @type {Bucket[]} */
      const buckets = await (await get('buckets')).json()
      bucketsSequence = status.sequence
      showBuckets(buckets)
      offerBuckets(buckets)
    }
  } catch (error) {
    if (error instanceof Refusal && error.status === 401) status = null
    else if (!(error instanceof Refusal)) console.warn(error)
    showFreshness(explain(signInError ?? error))
  } finally {
    isRefreshing = false
  }
}

/** @param {Status} latest */
function show(latest) {
  status = latest
  const name = format.visible(latest.name) || latest.cluster
  document.title = `${name} · Annulet`
  update(identity, `${name} · epoch ${latest.epoch}`)
  showOverview(latest)
  showRing(latest)
  showNodes(latest.nodes)
  showWorkers(latest.workers)
  showCharts(latest.history)
}

/**
 * Shows the cluster's health, or the reason why the data is missing or old.
 * @param {string | null} failure
 */
function showFreshness(failure) {
  const ageMs = Date.now() - fetchedAtMs
  const isLate = status !== null && ageMs > 2 * status.interval_ms + POLL_MS_MAX
  const reason = failure ?? (isLate ? 'The nodes are slow to answer.' : null)
  let text = reason ?? ''
  if (!status) text = failure ?? 'Asking the nodes…'
  else if (reason) text += ` This data is from ${new Date(fetchedAtMs).toLocaleTimeString()}.`
  notice.hidden = text === ''
  notice.className = reason ? 'warning' : 'busy'
  update(notice, ...withCode(text))
  main.hidden = identity.hidden = status === null
  main.classList.toggle('stale', reason !== null)
  const [label, tone] = status && !reason ? health(status) : ['Stale', 'warning']
  update(byId('health', HTMLElement), status && html('span', { class: `pill ${tone}` }, label))
}

function applyTheme() {
  document.documentElement.style.colorScheme = theme.value
  // The charts are canvases, which styles do not reach.
  if (status) showCharts(status.history)
}

const PAGES = ['cluster', 'buckets', 'keys', 'load', 'workers']
const THEME = 'annulet.theme'
const REFRESH_MS = 1000
/** The time that a poll may take when nodes do not answer. */
const POLL_MS_MAX = 15_000

/** @type {Status | null} */
let status = null
/** @type {unknown} */
let signInError = null
let page = 'cluster'
let fetchedAtMs = 0
let bucketsSequence = 0
let isRefreshing = false

const main = byId('pages', HTMLElement)
const notice = byId('notice', HTMLElement)
const identity = byId('identity', HTMLElement)
const theme = byId('theme', HTMLSelectElement)

theme.value = localStorage.getItem(THEME) ?? theme.value
theme.addEventListener('change', () => {
  localStorage.setItem(THEME, theme.value)
  applyTheme()
})
applyTheme()
addEventListener('hashchange', navigate)
document.addEventListener('visibilitychange', refresh)
await navigate()
setInterval(refresh, REFRESH_MS)
