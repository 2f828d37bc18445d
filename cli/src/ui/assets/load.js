// The load by bucket and by certificate, which is sampled on request.

/** @import { Load, LoadSample } from './types.js' */
/** @import { Column } from './table.js' */
import { explain, get } from './api.js'
import { byId, update, withCode } from './dom.js'
import * as format from './format.js'
import { Table, numberColumn } from './table.js'

export async function sampleLoad() {
  if (button.disabled) return
  button.disabled = true
  update(state, 'Sampling…')
  try {
    /** @type {LoadSample} */
    const sample = await (await get('load')).json()
    buckets.show(sample.buckets)
    certificates.show(sample.certificates)
    tables.hidden = sample.certificates.length === 0
    const what = tables.hidden ? 'No requests' : 'Sampled'
    const nodes = `${sample.sampled} of ${format.counted(sample.nodes, 'node')}`
    update(state, `${what} on ${nodes} at ${new Date().toLocaleTimeString()}`)
  } catch (error) {
    update(state, ...withCode(explain(error)))
  }
  button.disabled = false
}

/**
 * @param {string} title
 * @returns {Column<Load>[]}
 */
function columns(title) {
  const { bytes, count, latency } = format
  const wait = 'From the arrival of a request at a node until its answer'
  return [
    { title, cell: (load) => format.visible(load.name), order: (load) => load.name },
    numberColumn('Reads/s', (load) => load.reads_per_second, count, 'On all replicas'),
    numberColumn('Writes/s', (load) => load.writes_per_second, count, 'On all replicas'),
    numberColumn('Traffic/s', (load) => load.bytes_per_second, bytes, 'Requests and replies'),
    numberColumn('Mean wait', (load) => load.mean_wait_us, latency, wait),
    numberColumn('Longest', (load) => load.longest_wait_us, latency, wait),
  ]
}

const button = byId('load-sample', HTMLButtonElement)
const state = byId('load-state', HTMLElement)
const tables = byId('load-tables', HTMLElement)
const buckets = new Table(byId('load-buckets', HTMLElement), columns('Bucket'), 3)
const certificates = new Table(byId('load-certificates', HTMLElement), columns('Certificate'), 3)

button.addEventListener('click', sampleLoad)
