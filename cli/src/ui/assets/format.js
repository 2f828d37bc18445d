// Numbers, names and bytes as text. `null` is unknown, and is never shown as zero.

export const UNKNOWN = '–'

/** @param {number | null} value */
export function count(value) {
  return value === null ? UNKNOWN : WHOLE.format(value)
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function counted(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`
}

/** @param {number | null} value */
export function compact(value) {
  return value === null ? UNKNOWN : COMPACT.format(value)
}

/** @param {number | null} fraction */
export function percent(fraction) {
  return fraction === null ? UNKNOWN : PERCENT.format(fraction)
}

/** @param {number | null} value */
export function bytes(value) {
  if (value === null) return UNKNOWN
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB']
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1)
  return `${power === 0 ? value : SHORT.format(value / 1024 ** power)} ${units[power]}`
}

/** @param {number | null} ms */
export function duration(ms) {
  if (ms === null) return UNKNOWN
  const [unit, unitMs] = UNITS.find(([, unitMs]) => ms >= unitMs) ?? ['ms', 1]
  return `${SHORT.format(ms / unitMs)} ${unit}`
}

/**
 * A duration that is not rounded, such as `1 d 12 h`.
 * @param {number} ms
 */
export function exactDuration(ms) {
  const parts = []
  for (const [unit, unitMs] of UNITS) {
    if (ms >= unitMs) parts.push(`${count(Math.floor(ms / unitMs))} ${unit}`)
    ms %= unitMs
  }
  if (ms > 0 || parts.length === 0) parts.push(`${ms} ms`)
  return parts.join(' ')
}

/** @param {number | null} microseconds */
export function latency(microseconds) {
  return duration(microseconds === null ? null : microseconds / 1000)
}

/**
 * Escapes the characters that would hide or reorder the text around them.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\u200b\ufeff]/gu, escaped)
}

/** @param {string} text */
export function fromBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0))
}

/**
 * The bytes as text, or `null` if they are not UTF-8.
 * @param {Uint8Array} data
 * @param {boolean} [isCut] Whether the data may end in the middle of a character.
 */
export function utf8(data, isCut = false) {
  try {
    const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })
    return decoder.decode(data, { stream: isCut })
  } catch {
    return null
  }
}

/**
 * A key as text, with `\xNN` for the bytes of a binary key. A backslash stands for itself, unless
 * it would start an escape.
 * @param {Uint8Array} data
 */
export function key(data) {
  const text = utf8(data)
  const plain = (text ?? String.fromCharCode(...data)).replace(ESCAPE, (found) => {
    return `\\x5c${found.slice(1)}`
  })
  if (text === null) return plain.replace(/[^ -~]/g, (byte) => `\\x${hex(byte.charCodeAt(0))}`)
  // Copying can turn other spaces into plain ones.
  return visible(plain).replace(/(?! )\p{Z}/gu, escaped)
}

/**
 * The inverse of `key`.
 * @param {string} text
 */
export function parseKey(text) {
  const encoder = new TextEncoder()
  const parts = text.split(ESCAPE).flatMap((part, index) => {
    if (index % 2 === 0) return [...encoder.encode(part)]
    const number = parseInt(part.replace(/^\\(x|u\{)/, ''), 16)
    return part[1] === 'x' ? [number] : [...encoder.encode(String.fromCharCode(number))]
  })
  return Uint8Array.from(parts)
}

/** @param {string} text */
export function hasEscape(text) {
  return text.search(ESCAPE) >= 0
}

/** @param {Uint8Array} data */
export function hexDump(data) {
  const lines = []
  for (let offset = 0; offset < data.length; offset += 16) {
    const row = [...data.subarray(offset, offset + 16)]
    const text = row.map((byte) => ascii(byte) ?? '.').join('')
    const position = offset.toString(16).padStart(4, '0')
    lines.push(`${position}  ${row.map(hex).join(' ').padEnd(47)}  ${text}`)
  }
  return lines.join('\n')
}

/** Sorts `node-2` before `node-10`. */
export const compareNames = new Intl.Collator('en', { numeric: true }).compare

/** @param {string} character */
function escaped(character) {
  return `\\u{${character.charCodeAt(0).toString(16)}}`
}

/** @param {number} byte */
function hex(byte) {
  return byte.toString(16).padStart(2, '0')
}

/** @param {number} byte */
function ascii(byte) {
  return byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : null
}

/** Only the bytes that `key` escapes, so that `C:\x64` is read as it is written. */
const ESCAPE = /(\\x(?:[0189a-f][0-9a-f]|5c|7f)|\\u\{[0-9a-f]{1,4}\})/g
const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const SHORT = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 })
const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })
const PERCENT = new Intl.NumberFormat('en', { style: 'percent', maximumFractionDigits: 1 })
/** @type {[string, number][]} */
const UNITS = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1000],
]
