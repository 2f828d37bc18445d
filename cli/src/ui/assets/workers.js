// The table of background workers.

/** @import { Worker } from './types.js' */
/** @import { Column } from './table.js' */
import { byId, html, tell } from './dom.js'
import * as format from './format.js'
import { places } from './place.js'
import { Table } from './table.js'

/** @param {Worker[]} workers */
export function showWorkers(workers) {
  table.show(workers, 'No node has reported its workers.')
  const isFailing = workers.some((worker) => worker.failing > 0)
  tell(byId('worker-advice', HTMLElement), isFailing ? FAILING : '')
}

/** @param {Worker} worker */
function nameCell({ name }) {
  const job = html('span', { class: 'muted' }, JOBS.get(name) ?? '')
  return html('div', { class: 'worker' }, html('strong', {}, name), job)
}

/** @param {Worker} worker */
function stateCell({ nodes, working, failing }) {
  if (failing > 0) return html('span', { class: 'pill bad' }, `failing on ${failing} of ${nodes}`)
  if (working > 0) return html('span', { class: 'pill busy' }, `working on ${working} of ${nodes}`)
  return 'idle'
}

/**
 * @param {number | null} count
 * @param {string} unit
 */
function amount(count, unit) {
  if (count === null) return format.UNKNOWN
  return unit === 'bytes' ? format.bytes(count) : `${format.count(count)} ${unit}`
}

/** @param {Worker} worker */
function errorCell({ last_error }) {
  if (!last_error) return format.UNKNOWN
  const { age_ms, address, message } = last_error
  const text = `${format.duration(age_ms)} ago on ${address}: ${message}`
  return html('span', { class: 'wrapped' }, format.visible(text))
}

const JOBS = new Map([
  ['anti_entropy', 'Compares and repairs replicas'],
  ['purge', 'Removes dead keys'],
  ['expiry', 'Removes expired values'],
  ['early_expiry', 'Removes expired values while space is short'],
  ['eviction', 'Enforces size limits'],
  ['compaction', 'Returns disk space'],
  ['hints', 'Delivers writes that a node has missed'],
  ['forwarding', 'Forwards writes to other regions'],
  ['quarantine', 'Reviews hints that are too old to deliver'],
  ['siblings', 'Replicates unfinished writes of siblings'],
  ['inheritance', 'Fetches the purge marks of new partitions'],
  ['streaming', 'Copies partitions in a rebalance'],
  ['drain', 'Hands off ranges that have moved away'],
  ['drain_check', 'Confirms that a moved bucket has drained'],
  ['bucket_removal', 'Removes the records of deleted buckets'],
  ['erasure', 'Erases deleted buckets from the files'],
  ['sweep', 'Looks for corrupt records'],
  ['corruption', 'Restores corrupt records'],
  ['checkpoint', 'Stores fingerprints, for short restarts'],
])

const FAILING =
  'A failing worker cannot read its store. Check the disk of the node in its last error.'

/** @type {Column<Worker>[]} */
const COLUMNS = [
  { title: 'Worker', cell: nameCell, order: (worker) => worker.name },
  {
    title: 'State',
    cell: stateCell,
    order: ({ nodes, working, failing }) => failing * (nodes + 1) + working,
    isDescending: true,
  },
  {
    title: 'Rate',
    cell: (worker) => `${amount(worker.per_second, worker.unit)}/s`,
    order: (worker) => worker.per_second,
    isNumber: true,
  },
  {
    title: 'Backlog',
    cell: (worker) => amount(worker.backlog, worker.backlog_unit),
    order: (worker) => worker.backlog,
    isNumber: true,
  },
  { title: 'Last error', cell: errorCell, order: (worker) => worker.last_error?.age_ms ?? null },
]

const table = new Table(byId('workers', HTMLElement), COLUMNS, 0, places.workers)
