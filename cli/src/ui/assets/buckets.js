// The table of buckets.

/** @import { Bucket } from './types.js' */
/** @import { Column } from './table.js' */
import { byId, html, tell } from './dom.js'
import * as format from './format.js'
import { places } from './place.js'
import { Table, barCell, numberColumn } from './table.js'

/** @param {Bucket[]} latest */
export function showBuckets(latest) {
  buckets = latest
  const text = filter.value.toLowerCase()
  const matches = buckets.filter(({ name }) => format.visible(name).toLowerCase().includes(text))
  table.show(matches, buckets.length > 0 ? 'Nothing matches the filter.' : 'There are no buckets.')
  const advice = buckets.flatMap((bucket) => {
    const { warning, remedy } = bucket.evict ? EVICTING : QUOTA
    return (used(bucket) ?? 0) > warning ? [remedy] : []
  })
  tell(byId('bucket-advice', HTMLElement), [...new Set(advice)].join('\n'))
}

/** @param {Bucket} bucket */
function nameCell({ name, moving }) {
  const href = places.keys.link({ bucket: name })
  const attributes = { href, class: 'name', 'data-focus': href, title: 'Browse its keys' }
  const mark = moving && html('span', { class: 'pill busy' }, 'moving')
  return html('div', { class: 'bucket' }, html('a', attributes, format.visible(name)), mark)
}

/** @param {number | null} bytes */
function sizeCell(bytes) {
  if (bytes === null) return format.UNKNOWN
  const max = Math.max(1, ...buckets.map((bucket) => bucket.bytes ?? 0))
  return barCell(bytes / max, format.bytes(bytes))
}

/** @param {Bucket} bucket */
function limitCell({ max_bytes, evict }) {
  return max_bytes === null ? 'none' : `${format.bytes(max_bytes)} (${evict ? 'evict' : 'quota'})`
}

/** @param {Bucket} bucket */
function groupsCell({ group_by: separator, group_max_bytes: limit }) {
  if (separator === null || limit === null) return 'none'
  return `by “${format.visible(separator)}”, ${format.bytes(limit)} each`
}

/** @param {Bucket} bucket */
function used({ bytes, max_bytes }) {
  return bytes === null || max_bytes === null ? null : bytes / max_bytes
}

/** @param {Bucket} bucket */
function usedCell(bucket) {
  const fraction = used(bucket)
  if (fraction === null) return format.UNKNOWN
  const { warning, bad } = bucket.evict ? EVICTING : QUOTA
  const tone = fraction >= bad ? 'bad' : fraction > warning ? 'warning' : ''
  return barCell(Math.min(fraction, 1), format.percent(fraction), tone)
}

/**
 * @param {string} title
 * @param {(bucket: Bucket) => string} text
 * @returns {Column<Bucket>}
 */
function textColumn(title, text) {
  return { title, cell: text, order: text }
}

// The warnings match the alert rules. An evicting bucket is normally full.
const QUOTA = {
  warning: 0.9,
  bad: 1,
  remedy:
    'A bucket is at or near its quota. ' +
    'Delete keys, or raise it with `annulet bucket set NAME --max-bytes SIZE`.',
}
const EVICTING = {
  warning: 1.1,
  bad: 1.25,
  remedy:
    'A bucket is above its limit, because eviction is behind. ' +
    'Resolve any problems on the Cluster page, or reduce its writes.',
}

/** @type {Column<Bucket>[]} */
const COLUMNS = [
  { title: 'Name', cell: nameCell, order: (bucket) => bucket.name },
  textColumn('Mode', (bucket) => bucket.mode),
  textColumn('Read / write', ({ mode, read_level, write_level }) => {
    return mode === 'strong' ? 'linearizable' : `${read_level} / ${write_level}`
  }),
  textColumn('Durability', (bucket) => bucket.durability),
  numberColumn('Replicas', (bucket) => bucket.replicas, format.count, 'In each region'),
  textColumn('Regions', ({ regions }) => {
    return regions.map((name) => format.visible(name) || 'no region').join(', ') || 'all'
  }),
  numberColumn(
    'TTL',
    (bucket) => bucket.ttl_ms,
    (ms) => (ms === null ? 'none' : format.exactDuration(ms)),
    'For writes that specify none',
  ),
  { ...textColumn('Groups', groupsCell), help: 'The separator, and the limit of each group' },
  numberColumn('Keys', (bucket) => bucket.keys, format.count, 'Keys that have a value'),
  numberColumn('Size', (bucket) => bucket.bytes, sizeCell, 'One copy of the keys and values'),
  { title: 'Limit', cell: limitCell, order: (bucket) => bucket.max_bytes, isNumber: true },
  { title: 'Used', cell: usedCell, order: used, isNumber: true, help: 'Size against the limit' },
  numberColumn('Evictions', (bucket) => bucket.evictions, format.compact, 'Evicted values'),
  numberColumn('Hit ratio', (bucket) => bucket.hit_ratio, format.percent, 'Hits per read'),
]

/** @type {Bucket[]} */
let buckets = []
const place = places.buckets
const bySize = COLUMNS.findIndex(({ title }) => title === 'Size')
const table = new Table(byId('buckets', HTMLElement), COLUMNS, bySize, place)
const filter = byId('bucket-filter', HTMLInputElement)
place.bind(filter, 'filter', table.rewound)
place.watch(() => buckets.length > 0 && showBuckets(buckets))
