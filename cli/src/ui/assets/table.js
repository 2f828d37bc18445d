// A table with sortable columns that shows one page of rows at a time.

/** @import { Child } from './dom.js' */
import { dataOf, html, svg, update } from './dom.js'
import { compareNames, count } from './format.js'

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {(row: Row) => number | string | null} order `null` sorts last.
 * @property {boolean} [isNumber] Aligned right.
 * @property {boolean} [isDescending] Whether the largest come first; by default, for numbers.
 * @property {string} [help]
 */

/** @template Row */
export class Table {
  /** @type {Row[]} */
  #rows = []
  #page = 0
  #isReversed = false
  #root
  #columns
  #sorted

  /**
   * @param {HTMLElement} root
   * @param {Column<Row>[]} columns
   * @param {number} sorted The index of the column to sort by at first.
   */
  constructor(root, columns, sorted) {
    this.#root = root
    this.#columns = columns
    this.#sorted = sorted
    root.addEventListener('click', (event) => {
      const [column, step] = [dataOf(event, 'column'), dataOf(event, 'step')]
      if (column !== null) {
        this.#isReversed = Number(column) === this.#sorted && !this.#isReversed
        this.#sorted = Number(column)
        this.#page = 0
      }
      this.#page += Number(step)
      this.#render()
    })
  }

  /** @param {Row[]} rows Their order breaks ties. */
  show(rows) {
    this.#rows = rows
    this.#render()
  }

  /** Makes the next `show` start at the first page. */
  rewind() {
    this.#page = 0
  }

  #render() {
    const total = this.#rows.length
    const lastPage = Math.max(Math.ceil(total / PAGE_ROWS) - 1, 0)
    this.#page = Math.max(Math.min(this.#page, lastPage), 0)
    const first = this.#page * PAGE_ROWS
    const rows = this.#sortedRows().slice(first, first + PAGE_ROWS)
    const table = html(
      'table',
      {},
      html('thead', {}, html('tr', {}, ...this.#columns.map((one, at) => this.#header(one, at)))),
      html('tbody', {}, ...rows.map((row) => this.#row(row))),
    )
    const range = `${count(first + 1)}–${count(first + rows.length)} of ${count(total)}`
    const pager = html(
      'div',
      { class: 'pager' },
      html('span', { class: 'muted' }, range),
      html('button', { 'data-step': -1, disabled: this.#page === 0 }, 'Previous'),
      html('button', { 'data-step': 1, disabled: this.#page === lastPage }, 'Next'),
    )
    update(
      this.#root,
      html('div', { class: 'scroll' }, table),
      total === 0 && html('p', { class: 'empty' }, 'Nothing matches the filter.'),
      lastPage > 0 && pager,
    )
  }

  #isDescending() {
    const column = this.#columns[this.#sorted]
    return (column?.isDescending ?? column?.isNumber ?? false) !== this.#isReversed
  }

  #sortedRows() {
    const order = this.#columns[this.#sorted]?.order ?? (() => null)
    const sign = this.#isDescending() ? -1 : 1
    return this.#rows.toSorted((left, right) => {
      const [a, b] = [order(left), order(right)]
      if (a === null || b === null) return Number(a === null) - Number(b === null)
      return sign * (typeof a === 'number' ? a - Number(b) : compareNames(a, String(b)))
    })
  }

  /**
   * @param {Column<Row>} column
   * @param {number} index
   */
  #header(column, index) {
    const sort = index === this.#sorted && (this.#isDescending() ? 'descending' : 'ascending')
    const attributes = { 'data-column': index, title: column.help ?? false }
    const button = html('button', attributes, column.title)
    return html('th', { scope: 'col', class: alignment(column), 'aria-sort': sort }, button)
  }

  /** @param {Row} row */
  #row(row) {
    const cells = this.#columns.map((one) => html('td', { class: alignment(one) }, one.cell(row)))
    return html('tr', {}, ...cells)
  }
}

/**
 * A right-aligned column that is sorted by the number that it shows.
 * @template Row
 * @param {string} title
 * @param {(row: Row) => number | null} order
 * @param {(value: number | null) => Child} format
 * @param {string} help
 * @returns {Column<Row>}
 */
export function numberColumn(title, order, format, help) {
  return { title, order, help, isNumber: true, cell: (row) => format(order(row)) }
}

/**
 * A figure with a small bar beside it.
 * @param {number} fraction
 * @param {string} text
 * @param {string} [tone]
 */
export function barCell(fraction, text, tone = '') {
  const filled = svg('rect', { width: `${100 * fraction}%`, height: '100%' })
  return html('span', { class: `bar ${tone}` }, svg('svg', { 'aria-hidden': 'true' }, filled), text)
}

/** @param {{ isNumber?: boolean }} column */
function alignment(column) {
  return column.isNumber ? 'number' : false
}

const PAGE_ROWS = 25
