// The load by bucket, certificate and key, which is sampled on request.

/** @import { HotKey, Load, LoadSample } from './types.js' */
/** @import { Column } from './table.js' */
import { SEE_CLUSTER, explain, get } from './api.js'
import { byId, dataOf, html, tell, update } from './dom.js'
import * as format from './format.js'
import { places } from './place.js'
import { Table, numberColumn } from './table.js'

async function sampleLoad() {
  if (button.ariaDisabled) return
  button.ariaDisabled = 'true'
  update(state, 'Sampling…')
  try {
    /** @type {LoadSample} */
    const sample = await (await get('load')).json()
    buckets.show(sample.buckets)
    certificates.show(sample.certificates)
    keys.show((hottest = sample.hottest), 'No single key was read or written.')
    tables.hidden = sample.certificates.length === 0
    const what = tables.hidden ? 'No requests' : 'Sampled'
    const nodes = `${sample.sampled} of ${format.counted(sample.nodes, 'node')}`
    update(state, `${what} on ${nodes} at ${new Date().toLocaleTimeString()}`)
    tell(advice, sample.failure ? `No sample from ${sample.failure}. ${SEE_CLUSTER}` : '')
  } catch (error) {
    tables.hidden = true
    update(state, 'No sample')
    tell(advice, explain(error, 'role admin'))
  }
  button.ariaDisabled = null
}

/**
 * @param {string} id
 * @param {string} title
 */
function createTable(id, title) {
  const { bytes, count, latency } = format
  const wait = 'From the arrival of a request at a node until its answer'
  /** @type {Column<Load>[]} */
  const columns = [
    { title, cell: (load) => format.visible(load.name), order: (load) => load.name },
    numberColumn('Reads/s', (load) => load.reads_per_second, count, 'On all replicas'),
    numberColumn('Writes/s', (load) => load.writes_per_second, count, 'On all replicas'),
    numberColumn('Traffic/s', (load) => load.bytes_per_second, bytes, 'Requests and replies'),
    numberColumn('Mean wait', (load) => load.mean_wait_us, latency, wait),
    numberColumn('Longest', (load) => load.longest_wait_us, latency, wait),
  ]
  return new Table(byId(id, HTMLElement), columns, 3, places.load)
}

/** @param {HotKey} hot */
function keyCell(hot) {
  const attributes = { class: 'key', 'data-hot': hottest.indexOf(hot), title: 'Show its value' }
  return html('button', attributes, format.visible(hot.short_key))
}

/** @param {Event} event */
function openKey(event) {
  const hot = hottest[parseInt(dataOf(event, 'hot') ?? '')]
  if (!hot) return
  const text = new TextEncoder().encode(hot.key ?? '')
  const key = format.key(hot.key_base64 ? format.fromBase64(hot.key_base64) : text)
  const search = { prefix: '', after: '', reverse: '', cursor: '', page: '' }
  places.keys.go({ ...search, bucket: hot.bucket, key })
}

const BUSIEST = 'On its busiest node'
/** @type {Column<HotKey>[]} */
const KEY_COLUMNS = [
  { title: 'Hot key', cell: keyCell, order: (hot) => hot.short_key },
  numberColumn(
    'Operations/s',
    (hot) => hot.reads_per_second + hot.writes_per_second,
    format.count,
    BUSIEST,
  ),
  numberColumn('Writes/s', (hot) => hot.writes_per_second, format.count, BUSIEST),
  { title: 'Bucket', cell: (hot) => format.visible(hot.bucket), order: (hot) => hot.bucket },
  { title: 'Busiest node', cell: (hot) => format.visible(hot.node), order: (hot) => hot.node },
]

/** @type {HotKey[]} */
let hottest = []

const button = byId('load-sample', HTMLButtonElement)
const state = byId('load-state', HTMLElement)
const tables = byId('load-tables', HTMLElement)
const advice = byId('load-advice', HTMLElement)
const buckets = createTable('load-buckets', 'Bucket')
const certificates = createTable('load-certificates', 'Certificate')
const keys = new Table(byId('load-keys', HTMLElement), KEY_COLUMNS, 1, places.load)

tables.addEventListener('click', openKey)
button.addEventListener('click', sampleLoad)
places.load.watch((isArrival) => isArrival && sampleLoad())
