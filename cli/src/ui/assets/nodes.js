// The table of nodes.

/** @import { Member } from './types.js' */
/** @import { Column } from './table.js' */
import { byId, html, updateOptions, withCode } from './dom.js'
import * as format from './format.js'
import { places } from './place.js'
import { Table, barCell, numberColumn } from './table.js'

/** @param {Member[]} latest */
export function showNodes(latest) {
  nodes = latest.toSorted((a, b) => format.compareNames(a.address, b.address))
  const zones = [...new Set(nodes.map(zoneOf))].sort(format.compareNames)
  updateOptions(zone, [['', 'All zones'], ...zones.map(choice)], place.get('zone'))
  zone.hidden = zones.length < 2
  render()
}

/**
 * Narrows the table to one node or one zone, and moves the focus there.
 * @param {{ id: string | null, zone: string | null }} wanted
 */
export function focusNodes(wanted) {
  place.go({ filter: wanted.id ?? '', zone: wanted.zone ?? '', problems: '', ...table.rewound })
  const control = wanted.id ? filter : zone
  control.focus()
  control.closest('section')?.scrollIntoView({ block: 'nearest' })
}

/** @param {Member} node */
export function zoneOf(node) {
  const zone = format.visible(node.zone) || 'no zone'
  return node.region ? `${format.visible(node.region)} / ${zone}` : zone
}

/**
 * The fraction of a node's disk that is in use.
 * @param {Member} node
 */
export function diskUsed({ disk_free_bytes: free, disk_total_bytes: total }) {
  return free === null || !total ? null : 1 - free / total
}

function render() {
  if (nodes.length === 0) return
  const words = filter.value.toLowerCase().split(/\s+/)
  const matches = nodes.filter((node) => {
    const { address, id, state, membership, version } = node
    const facts = [address, id, state, membership, version, zoneOf(node)]
    const text = format.visible(facts.join(' ')).toLowerCase()
    if (problemsOnly.checked && node.problems.length === 0) return false
    return [zoneOf(node), ''].includes(zone.value) && words.every((word) => text.includes(word))
  })
  table.show(matches, 'Nothing matches the filter.')
}

/**
 * @param {string} name
 * @returns {[string, string]}
 */
function choice(name) {
  return [name, name]
}

/** @param {Member} node */
function severity(node) {
  if (node.state === 'down') return 3
  if (node.problems.length > 0) return 2
  return node.membership === 'active' ? 0 : 1
}

/** @param {Member} node */
function stateCell(node) {
  const tone = ['good', 'busy', 'warning', 'bad'][severity(node)]
  const state = node.membership === 'active' ? node.state : `${node.state}, ${node.membership}`
  return html('span', { class: `pill ${tone}` }, state)
}

/** @param {Member} node */
function nodeCell(node) {
  const details = [node.id, node.version, node.is_voter && 'voter'].filter(Boolean).join(' · ')
  const awaited = node.hints_awaited
  const waiting = awaited > 0 ? [`hints waiting for this node: ${format.count(awaited)}`] : []
  const notes = [...node.problems, ...waiting]
  if (node.is_disk_bound) notes.push(DISK_BOUND)
  return html(
    'div',
    { class: 'node' },
    html('strong', {}, format.visible(node.address)),
    html('small', { class: 'muted' }, format.visible(details)),
    ...notes.map((note) => html('small', { class: 'note' }, ...withCode(note))),
  )
}

/** @param {Member} node */
function diskCell(node) {
  const used = diskUsed(node)
  if (used === null) return format.UNKNOWN
  const [free, total] = [node.disk_free_bytes, node.disk_total_bytes].map(format.bytes)
  const tone = node.state === 'full' ? 'bad' : used >= DISK_HIGH ? 'warning' : ''
  const cell = barCell(used, format.percent(used), tone)
  cell.title = `${free} free of ${total}`
  return cell
}

const DISK_BOUND =
  'disk-bound: its reads mostly wait for the disk; if they are too slow, add memory or nodes'
/** The default of `limits.disk_soft_percent`. */
const DISK_HIGH = 0.8

/** @type {Column<Member>[]} */
const COLUMNS = [
  { title: 'State', cell: stateCell, order: severity, isDescending: true },
  { title: 'Node', cell: nodeCell, order: (node) => node.address },
  { title: 'Zone', cell: (node) => html('span', { class: 'name' }, zoneOf(node)), order: zoneOf },
  numberColumn('Capacity', (node) => node.capacity, format.count, 'Weight relative to other nodes'),
  numberColumn('Share', (node) => node.share, format.percent, "Part of its region's data"),
  numberColumn('Data', (node) => node.stored_bytes, format.bytes, 'Approximate size on disk'),
  { title: 'Disk used', cell: diskCell, order: diskUsed, isNumber: true },
  numberColumn(
    'Ops/s',
    (node) => node.rates && node.rates.reads + node.rates.writes,
    format.compact,
    'Reads and writes per second',
  ),
  numberColumn('p99', (node) => node.rates?.p99_us ?? null, format.latency, 'Request latency'),
  numberColumn('Hints', (node) => node.hints, format.count, 'Hints stored for other nodes'),
  numberColumn('Repair lag', (node) => node.lag_ms, format.duration, 'Longest lag behind a peer'),
]

/** @type {Member[]} */
let nodes = []
const place = places.cluster
const table = new Table(byId('nodes', HTMLElement), COLUMNS, 0, place)
const filter = byId('node-filter', HTMLInputElement)
const zone = byId('node-zone', HTMLSelectElement)
const problemsOnly = byId('node-problems', HTMLInputElement)
place.bind(filter, 'filter', table.rewound)
place.bind(zone, 'zone', table.rewound)
place.bind(problemsOnly, 'problems', table.rewound)
place.watch(render)
