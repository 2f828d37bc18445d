// The read-only key browser.

/** @import { Bucket, Entry, KeyPage } from './types.js' */
import { explain, get } from './api.js'
import { byId, dataOf, html, update, updateOptions, withCode } from './dom.js'
import * as format from './format.js'

/** @param {Bucket[]} buckets */
export function offerBuckets(buckets) {
  const names = buckets.map(({ name }) => name).sort(format.compareNames)
  updateOptions(bucket, names.map((name) => [name, format.visible(name)]))
  if (location.hash === '#keys' && search.bucket !== bucket.value) startSearch()
}

/** @param {string} name */
export function browse(name) {
  bucket.value = name
  prefix.value = ''
  startSearch()
}

function startSearch() {
  search = { bucket: bucket.value, prefix: prefix.value }
  valueRequests += 1
  opened = null
  update(value, message('Select a key to see its value.'))
  void showPage([])
}

/** @param {string[]} path The cursors of the pages after the first, up to the one to show. */
async function showPage(path) {
  const request = ++pageRequests
  const cursor = path.at(-1)
  cursors = path
  nextCursor = null
  update(list, message('Searching…'))
  try {
    const response = await get('keys', cursor === undefined ? search : { ...search, cursor })
    /** @type {KeyPage} */
    const page = await response.json()
    if (request !== pageRequests) return
    nextCursor = page.cursor
    update(list, page.keys.length > 0 ? html('ul', {}, ...page.keys.map(keyItem)) : noKeys())
  } catch (error) {
    if (request !== pageRequests) return
    update(list, message(explain(error), 'error'))
  }
  update(pageNumber, `Page ${cursors.length + 1}`)
  previous.disabled = cursors.length === 0
  next.disabled = nextCursor === null
}

function noKeys() {
  if (nextCursor !== null) return message('No match so far. Choose Next to continue the search.')
  if (cursors.length > 0) return message('There are no more keys.')
  return message(search.prefix ? 'No key starts with this prefix.' : 'This bucket is empty.')
}

/** @param {string} base64 */
function keyItem(base64) {
  const name = format.key(format.fromBase64(base64))
  return html('li', {}, html('button', { 'data-key': base64 }, name))
}

/** @param {Uint8Array} key */
async function open(key) {
  const request = ++valueRequests
  opened = null
  update(value, message('Reading…'))
  try {
    const entry = await (await get('value', { bucket: bucket.value, key })).json()
    if (request !== valueRequests) return
    opened = { key, entry }
    showValue()
  } catch (error) {
    if (request === valueRequests) update(value, message(explain(error), 'error'))
  }
}

function showValue() {
  if (!opened) return
  const { version, expires_at_ms: expiry, count, values } = opened.entry
  const facts = {
    Key: format.key(opened.key),
    Version: version,
    Expires: expiry === null ? 'never' : date(expiry),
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
function preview({ bytes, start }) {
  if (bytes === 0) return [html('p', { class: 'caption' }, 'The value is empty.')]
  const data = format.fromBase64(start)
  const decoded = format.utf8(data, data.length < bytes)
  const text = decoded === null || /[^\P{Cc}\t\n\r]/u.test(decoded) ? null : decoded
  const isHex = text === null || hex.checked
  const shown = isHex ? data.subarray(0, HEX_BYTES_MAX) : data
  const cut = ` The first ${format.bytes(shown.length)} are shown; \`annulet get\` prints it all.`
  const summary = `${text === null ? 'Binary' : 'Text'}, ${format.counted(bytes, 'byte')}.`
  const content = isHex ? format.hexDump(shown) : text.replace(/[^\t\n\r]+/g, format.visible)
  return [
    html('p', { class: 'caption' }, summary, ...withCode(shown.length < bytes ? cut : '')),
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
  return html('p', { class: `empty ${kind}` }, ...withCode(format.visible(text)))
}

const HEX_BYTES_MAX = 4096

let search = { bucket: '', prefix: '' }
/** @type {string[]} */
let cursors = []
/** @type {string | null} */
let nextCursor = null
/** @type {{ key: Uint8Array, entry: Entry } | null} */
let opened = null
// Requests are numbered, so that a slow response cannot replace a newer one.
let pageRequests = 0
let valueRequests = 0

const bucket = byId('key-bucket', HTMLSelectElement)
const prefix = byId('key-prefix', HTMLInputElement)
const list = byId('key-list', HTMLElement)
const pageNumber = byId('key-page', HTMLElement)
const previous = byId('key-previous', HTMLButtonElement)
const next = byId('key-next', HTMLButtonElement)
const value = byId('value', HTMLElement)
const hex = byId('value-hex', HTMLInputElement)

byId('key-search', HTMLFormElement).addEventListener('submit', (event) => {
  event.preventDefault()
  startSearch()
})
byId('key-open', HTMLElement).addEventListener('click', () => {
  list.querySelector('[aria-current]')?.removeAttribute('aria-current')
  void open(new TextEncoder().encode(prefix.value))
})
bucket.addEventListener('change', startSearch)
hex.addEventListener('change', showValue)
previous.addEventListener('click', () => showPage(cursors.slice(0, -1)))
next.addEventListener('click', () => nextCursor !== null && showPage([...cursors, nextCursor]))
list.addEventListener('click', (event) => {
  const key = dataOf(event, 'key')
  if (key === null) return
  for (const button of list.querySelectorAll('button')) {
    button.ariaCurrent = button.dataset.key === key ? 'true' : null
  }
  void open(format.fromBase64(key))
})
