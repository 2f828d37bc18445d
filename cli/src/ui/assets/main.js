// Signs in, switches between the pages, and keeps them up to date.

/** @import { Bucket, Status } from './types.js' */
import { Refusal, SEE_CLUSTER, explain, get, signIn } from './api.js'
import { showBuckets } from './buckets.js'
import { showCharts } from './charts.js'
import { byId, focus, html, tell, update } from './dom.js'
import * as format from './format.js'
import { offerBuckets } from './keys.js'
import './load.js'
import { showNodes } from './nodes.js'
import { health, showOverview } from './overview.js'
import { current, followUrl, places } from './place.js'
import { showRing } from './ring.js'
import { showWorkers } from './workers.js'

async function navigate() {
  // A link that fails does no harm if this browser is already signed in.
  await signIn().catch((error) => (signInError = error))
  // The pages are hidden until there is a status, and a hidden page cannot scroll to its place.
  if (!status) await refresh()
  followUrl()
  bucketsSequence = 0
  await refresh()
}

/** Shows the current page. The link to each page leads to the place where it was left. */
function showPage() {
  const active = document.activeElement
  for (const place of Object.values(places)) {
    byId(`page-${place.page}`, HTMLElement).hidden = place !== current
    const link = byId(`link-${place.page}`, HTMLAnchorElement)
    link.href = place.linkWith()
    link.ariaCurrent = place === current ? 'page' : null
  }
  if (active?.closest('.page[hidden]')) focus(byId(`page-${current?.page}`, HTMLElement))
}

async function refresh() {
  // The data also ages while the tab is hidden or a request hangs.
  showFreshness()
  if (isRefreshing || document.hidden) return
  isRefreshing = true
  try {
    const response = await get('status', { known: String(status?.sequence ?? 0) })
    if (response.status === 200) show(await response.json())
    fetchedAtMs = Date.now() - 1000 * Number(response.headers.get('Age'))
    signInError = null
    const needsBuckets = current === places.buckets || current === places.keys
    if (status && needsBuckets && bucketsSequence !== status.sequence) {
      /** @type {Bucket[]} */
      const buckets = await (await get('buckets')).json()
      bucketsSequence = status.sequence
      showBuckets(buckets)
      offerBuckets(buckets)
    }
    failure = null
  } catch (error) {
    if (error instanceof Refusal && error.status === 401) status = null
    else if (!(error instanceof Refusal)) console.warn(error)
    failure = explain(signInError ?? error)
  } finally {
    isRefreshing = false
    showFreshness()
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
  const gap = latest.unreported ? `${latest.unreported}. ${SEE_CLUSTER}` : ''
  for (const id of ['bucket-gap', 'worker-gap']) tell(byId(id, HTMLElement), gap)
}

/** Shows the cluster's health, or the reason why the data is missing or old. */
function showFreshness() {
  const ageMs = Date.now() - fetchedAtMs
  const isLate = status !== null && ageMs > 2 * status.interval_ms + POLL_MS_MAX
  const reason = failure ?? (isLate ? 'Waiting for the nodes to answer.' : null)
  let text = reason ?? ''
  if (!status) text = failure ?? 'Asking the nodes…'
  else if (reason) text += ` This data is from ${new Date(fetchedAtMs).toLocaleTimeString()}.`
  notice.className = reason ? 'warning' : 'busy'
  tell(notice, text)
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

const THEME = 'annulet.theme'
const REFRESH_MS = 1000
/** The time that a poll may take when nodes do not answer. */
const POLL_MS_MAX = 15_000

/** @type {Status | null} */
let status = null
/** @type {unknown} */
let signInError = null
/** @type {string | null} Why the latest refresh failed. */
let failure = null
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
for (const place of Object.values(places)) place.watch(showPage)
addEventListener('popstate', navigate)
document.addEventListener('visibilitychange', refresh)
await navigate()
setInterval(refresh, REFRESH_MS)
