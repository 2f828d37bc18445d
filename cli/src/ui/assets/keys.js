// The read-only key browser.

/** @import { Bucket, Entry, KeyPage } from './types.js' */
import { Refusal, explain, get, isTransient } from './api.js'
import { byId, dataOf, html, update, updateOptions, withCode } from './dom.js'
import * as format from './format.js'
import { current, places } from './place.js'

/** @param {Bucket[]} buckets */
export function offerBuckets(buckets) {
  names = buckets.map(({ name }) => name).sort(format.compareNames)
  separators = new Map(buckets.map(({ name, group_by }) => [name, group_by]))
  if (current !== place) return
  render(false)
  // An error stays in place until its request is answered.
  if (listed !== null && failedList === listed) void fetchList(listed)
  if (read !== null && failedRead === read) void fetchValue(read)
}

/**
 * Shows what the URL names, and requests the parts that have changed.
 * @param {boolean} isArrival
 */
function render(isArrival) {
  const [name, text, key] = [place.get('bucket'), place.get('prefix'), place.get('key')]
  if (isArrival) listed = read = null
  // A bucket that does not exist stays selected, so that no other is shown in its place.
  const offered = [...new Set([...(names ?? []), name])].filter(Boolean)
  updateOptions(bucket, offered.map((one) => [one, format.visible(one)]), name)
  if (name === '' && names?.[0]) return place.set({ bucket: names[0] })
  if (isArrival || text !== searched) prefix.value = searched = text
  const wantedOrder = JSON.stringify(order())
  if (isArrival || wantedOrder !== ordered) {
    ordered = wantedOrder
    after.value = place.get('after')
    reverse.checked = place.get('reverse') !== ''
  }
  showOrder()
  const wantedList = JSON.stringify([name, text, wantedOrder, place.get('cursor'), startsInGroup()])
  const wantedValue = JSON.stringify([name, key])
  if (wantedList !== listed) showList((listed = wantedList))
  if (wantedValue !== read) void open((read = wantedValue))
  markKey()
  showValue()
}

/** The parameters of an ordered scan that the URL names. */
function order() {
  /** @type {Record<string, string | Uint8Array>} */
  const parameters = {}
  if (place.get('after') !== '') parameters.start_after = format.parseKey(place.get('after'))
  if (place.get('reverse') !== '') parameters.reverse = 'true'
  return parameters
}

/**
 * Whether a search reads one group.
 * @param {string} name
 * @param {string} text
 */
function isOfGroup(name, text) {
  const separator = separators.get(name)
  return !!separator && format.parseKey(text).includes(separator.charCodeAt(0))
}

/** Names the order of the list, and offers to change it while the search field names a group. */
function showOrder() {
  const sorted = place.get('reverse') === '' ? 'in key order' : 'in reverse key order'
  update(orderLabel, isOfGroup(place.get('bucket'), place.get('prefix')) ? sorted : 'in hash order')
  after.hidden = direction.hidden = !isOfGroup(bucket.value, prefix.value)
}

/** @param {string} request */
function showList(request) {
  const name = place.get('bucket')
  nextCursor = null
  showPager()
  if (name === '') return update(list, message('No bucket is selected.'))
  if (!startsInGroup()) {
    const why = 'Start after needs a whole key that is in the same group as the prefix.'
    return update(list, message(why, 'error'))
  }
  update(list, message('Searching…'))
  void fetchList(request)
}

function startsInGroup() {
  const separator = separators.get(place.get('bucket'))
  if (!separator || place.get('after') === '') return true
  const [prefix, start] = ['prefix', 'after'].map((name) => {
    const key = format.parseKey(place.get(name))
    const end = key.indexOf(separator.charCodeAt(0))
    return String(end < 0 ? key : key.subarray(0, end))
  })
  return prefix === start
}

/** @param {string} request */
async function fetchList(request) {
  const [name, text, cursor] = [place.get('bucket'), place.get('prefix'), place.get('cursor')]
  failedList = null
  try {
    const search = { bucket: name, prefix: format.parseKey(text), ...order() }
    /** @type {KeyPage} */
    const page = await (await get('keys', cursor ? { ...search, cursor } : search)).json()
    if (request !== listed) return
    nextCursor = page.cursor
    update(list, page.keys.length > 0 ? html('ul', {}, ...page.keys.map(keyItem)) : noKeys())
    markKey()
    showPager()
  } catch (error) {
    if (request !== listed) return
    if (isTransient(error)) failedList = request
    update(list, message(explain(error), 'error'))
  }
}

function showPager() {
  const isFirst = place.get('cursor') === ''
  update(pageLabel, `Page ${pageNumber()}`)
  // A cursor only leads forward, so after a reload the page before it is unknown.
  const isKnown = pageNumber() <= 2 || earlierCursors.has(place.get('cursor'))
  update(previous, isKnown ? 'Previous' : 'First page')
  previous.ariaDisabled = String(isFirst)
  next.ariaDisabled = String(nextCursor === null)
}

function pageNumber() {
  return parseInt(place.get('page')) || 1
}

/**
 * @param {string} cursor
 * @param {number} step
 */
function turnPage(cursor, step) {
  place.go({ cursor, page: cursor === '' ? '' : String(pageNumber() + step) })
}

function noKeys() {
  if (nextCursor !== null) return message('No match so far. Choose Next to continue the search.')
  if (place.get('cursor') || place.get('after')) return message('There are no more keys.')
  const text = place.get('prefix')
  if (text === '') return message('This bucket is empty.')
  return message(`No key starts with this prefix.${escapeHint(text)}`)
}

/** @param {string} text */
function escapeHint(text) {
  const hint = ' In a search, \\xNN and \\u{N} are escapes: write \\x5c for their backslash.'
  return format.hasEscape(text) ? hint : ''
}

/** @param {string} base64 */
function keyItem(base64) {
  const name = format.key(format.fromBase64(base64))
  return html('li', {}, html('button', { 'data-key': name, 'data-focus': name }, name))
}

/** Marks the open key. The list is one stop for Tab: the focused key, that one, or the first. */
function markKey() {
  const buttons = [...list.querySelectorAll('button')]
  const chosen = buttons.find((button) => button.dataset.key === place.get('key'))
  const stop = buttons.find((button) => button === document.activeElement) ?? chosen ?? buttons[0]
  for (const button of buttons) {
    button.ariaCurrent = button === chosen ? 'true' : null
    button.tabIndex = button === stop ? 0 : -1
  }
}

/** @param {KeyboardEvent} event */
function moveFocus(event) {
  const buttons = [...list.querySelectorAll('button')]
  const at = buttons.findIndex((button) => button === event.target)
  const targets = { ArrowUp: at - 1, ArrowDown: at + 1, Home: 0, End: buttons.length - 1 }
  const target = new Map(Object.entries(targets)).get(event.key)
  if (target === undefined) return
  event.preventDefault()
  buttons[target]?.focus()
  markKey()
}

/** @param {string} request */
async function open(request) {
  const text = place.get('key')
  opened = null
  update(value, message(text === '' ? 'Select a key to see its value.' : 'Reading…'))
  if (text === '' || place.get('bucket') === '') return
  await fetchValue(request)
  // On a narrow screen, the value is below the list.
  if (request === read && value.offsetTop > list.offsetTop + list.offsetHeight) {
    value.parentElement?.scrollIntoView({ block: 'nearest' })
  }
}

/** @param {string} request */
async function fetchValue(request) {
  const text = place.get('key')
  failedRead = null
  try {
    const key = format.parseKey(text)
    const entry = await (await get('value', { bucket: place.get('bucket'), key })).json()
    if (request !== read) return
    opened = { key, entry, readAtMs: Date.now() }
    showValue()
  } catch (error) {
    if (request !== read) return
    if (isTransient(error)) failedRead = request
    const hint = error instanceof Refusal && error.kind === 'NotFound' ? escapeHint(text) : ''
    update(value, message(explain(error) + hint, 'error'))
  }
}

function showValue() {
  if (!opened) return
  const { version, count, values } = opened.entry
  const facts = {
    Key: format.key(opened.key),
    Version: version,
    'Read at': date(opened.readAtMs),
  }
  const terms = Object.entries(facts).flatMap(([term, text]) => {
    return [html('dt', {}, term), html('dd', {}, text)]
  })
  const shown = count > values.length ? `, of which the first ${values.length} are shown` : ''
  update(
    value,
    html('dl', { class: 'facts' }, ...terms),
    count > 1 && html('p', {}, `This key has ${count} concurrent values (siblings)${shown}.`),
    ...values.flatMap(preview),
  )
}

/** @param {Entry['values'][number]} value */
function preview({ bytes, start, expires_at_ms: expiry }) {
  const expires = expiry === null ? ' Never expires.' : ` Expires at ${date(expiry)}.`
  if (bytes === 0) return [html('p', { class: 'caption' }, 'The value is empty.', expires)]
  const data = format.fromBase64(start)
  const decoded = format.utf8(data, data.length < bytes)
  const text = decoded === null || /[^\P{Cc}\t\n\r]/u.test(decoded) ? null : decoded
  const isHex = text === null || hex.checked
  const shown = isHex ? data.subarray(0, HEX_BYTES_MAX) : data
  const cut = ` The first ${format.bytes(shown.length)} are shown; \`annulet get\` prints it all.`
  const summary = `${text === null ? 'Binary' : 'Text'}, ${format.counted(bytes, 'byte')}.`
  const content = isHex ? format.hexDump(shown) : text.replace(/[^\t\n\r]+/g, format.visible)
  return [
    html('p', { class: 'caption' }, summary, ...withCode(shown.length < bytes ? cut : ''), expires),
    html('pre', { class: isHex ? 'hex' : 'text', tabindex: 0 }, content),
  ]
}

/** @param {number} ms */
function date(ms) {
  // An expiry can be later than any date that JavaScript represents.
  return new Date(ms).toJSON() ?? `${ms} ms after 1970`
}

/**
 * @param {string} text
 * @param {string} [kind]
 */
function message(text, kind = '') {
  return html('p', { class: `empty ${kind}` }, ...withCode(text))
}

const HEX_BYTES_MAX = 4096

/** @type {string[] | null} */
let names = null
/** The prefix that the search field was last set to. */
let searched = ''
/** The same for the controls of the order. */
let ordered = ''
/** @type {Map<string, string | null>} The group separator of each bucket. */
let separators = new Map()
/** @type {Map<string, string>} For each cursor, that of the page before. */
const earlierCursors = new Map()
/** @type {string | null} */
let nextCursor = null
/** @type {{ key: Uint8Array, entry: Entry, readAtMs: number } | null} */
let opened = null
// The latest requests, so that a slow response cannot replace a newer one. `null` repeats one.
/** @type {string | null} */
let listed = null
/** @type {string | null} */
let read = null
// The requests to repeat after the next poll.
/** @type {string | null} */
let failedList = null
/** @type {string | null} */
let failedRead = null

const place = places.keys
const bucket = byId('key-bucket', HTMLSelectElement)
const prefix = byId('key-prefix', HTMLInputElement)
const after = byId('key-after', HTMLInputElement)
const direction = byId('key-direction', HTMLElement)
const reverse = byId('key-reverse', HTMLInputElement)
const orderLabel = byId('key-order', HTMLElement)
const list = byId('key-list', HTMLElement)
const pageLabel = byId('key-page', HTMLElement)
const previous = byId('key-previous', HTMLButtonElement)
const next = byId('key-next', HTMLButtonElement)
const value = byId('value', HTMLElement)
const hex = byId('value-hex', HTMLInputElement)

function search() {
  listed = null
  const isOrdered = isOfGroup(bucket.value, prefix.value)
  place.go({
    bucket: bucket.value,
    prefix: prefix.value,
    after: isOrdered ? after.value : '',
    reverse: isOrdered && reverse.checked ? 'on' : '',
    cursor: '',
    page: '',
    key: '',
  })
}

/** @param {string} key */
function select(key) {
  read = null
  place.go({ key })
}

place.bind(hex, 'hex')
place.watch(render)
byId('key-search', HTMLFormElement).addEventListener('submit', (event) => {
  event.preventDefault()
  search()
})
byId('key-open', HTMLElement).addEventListener('click', () => select(prefix.value))
bucket.addEventListener('change', search)
reverse.addEventListener('change', search)
prefix.addEventListener('input', showOrder)
previous.addEventListener('click', () => {
  turnPage(earlierCursors.get(place.get('cursor')) ?? '', -1)
})
next.addEventListener('click', () => {
  if (nextCursor === null) return
  earlierCursors.set(nextCursor, place.get('cursor'))
  turnPage(nextCursor, 1)
})
list.addEventListener('keydown', moveFocus)
list.addEventListener('click', (event) => {
  const key = dataOf(event, 'key')
  if (key !== null) select(key)
})
