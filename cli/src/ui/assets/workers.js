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

const FAILING =
  'A failing worker cannot read its store. Check the disk of the node in its last error.'

/** @type {Column<Worker>[]} */
const COLUMNS = [
  { title: 'Worker', cell: (worker) => worker.name, order: (worker) => worker.name },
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
