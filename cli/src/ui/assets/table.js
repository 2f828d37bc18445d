// A table with sortable columns that shows one page of rows at a time.

/** @import { Child } from './dom.js' */
/** @import { Place } from './place.js' */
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
  /** @type {Row[] | null} */
  #rows = null
  #whyEmpty = ''
  #root
  #columns
  #firstSorted
  #place

  /**
   * @param {HTMLElement} root Its id names the table's choices in the URL.
   * @param {Column<Row>[]} columns
   * @param {number} sorted The index of the column to sort by at first.
   * @param {Place} place
   */
  constructor(root, columns, sorted, place) {
    this.#root = root
    this.#columns = columns
    this.#firstSorted = sorted
    this.#place = place
    /** The choice that returns to the first page. */
    this.rewound = { [`${root.id}-page`]: '' }
    place.watch(() => this.#render())
    root.addEventListener('click', (event) => {
      const [title, page] = [dataOf(event, 'column'), dataOf(event, 'page')]
      if (page !== null) place.set({ [`${root.id}-page`]: page })
      if (title === null) return
      const { column, isReversed } = this.#sorting()
      const sign = title === column?.title && !isReversed ? '-' : ''
      place.set({ [`${root.id}-sort`]: sign + title, ...this.rewound })
    })
  }

  /**
   * @param {Row[]} rows Their order breaks ties.
   * @param {string} [whyEmpty] Shown if there are none.
   */
  show(rows, whyEmpty = '') {
    this.#rows = rows
    this.#whyEmpty = whyEmpty
    this.#render()
  }

  #render() {
    if (!this.#rows) return
    const total = this.#rows.length
    const pages = Math.max(Math.ceil(total / PAGE_ROWS), 1)
    const wanted = parseInt(this.#place.get(`${this.#root.id}-page`)) || 1
    const page = Math.max(Math.min(wanted, pages), 1)
    const first = (page - 1) * PAGE_ROWS
    const rows = this.#sort(this.#rows).slice(first, first + PAGE_ROWS)
    const table = html(
      'table',
      {},
      html('thead', {}, html('tr', {}, ...this.#columns.map((one) => this.#header(one)))),
      html('tbody', {}, ...rows.map((row) => this.#row(row))),
    )
    const range = `${count(first + 1)}–${count(first + rows.length)} of ${count(total)}`
    const pager = html(
      'div',
      { class: 'pager' },
      html('span', { class: 'muted' }, range),
      pageButton('Previous', page > 1 && page - 1),
      pageButton('Next', page < pages && page + 1),
    )
    update(
      this.#root,
      html('div', { class: 'scroll' }, table),
      total === 0 && html('p', { class: 'empty' }, this.#whyEmpty),
      pages > 1 && pager,
    )
  }

  #sorting() {
    const choice = this.#place.get(`${this.#root.id}-sort`)
    const isReversed = choice.startsWith('-')
    const chosen = this.#columns.find(({ title }) => title === choice.replace(/^-/, ''))
    const column = chosen ?? this.#columns[this.#firstSorted]
    const isDescending = (column?.isDescending ?? column?.isNumber ?? false) !== isReversed
    return { column, isReversed, isDescending }
  }

  /** @param {Row[]} rows */
  #sort(rows) {
    const { column, isDescending } = this.#sorting()
    const order = column?.order ?? (() => null)
    const sign = isDescending ? -1 : 1
    return rows.toSorted((left, right) => {
      const [a, b] = [order(left), order(right)]
      if (a === null || b === null) return Number(a === null) - Number(b === null)
      return sign * (typeof a === 'number' ? a - Number(b) : compareNames(a, String(b)))
    })
  }

  /** @param {Column<Row>} column */
  #header(column) {
    const { column: sorted, isDescending } = this.#sorting()
    const sort = column === sorted && (isDescending ? 'descending' : 'ascending')
    const attributes = { 'data-column': column.title, title: column.help ?? false }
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

/**
 * A button without a page is only marked as disabled, because a disabled one would lose the focus.
 * @param {string} label
 * @param {number | false} page
 */
function pageButton(label, page) {
  return html('button', { 'data-page': page, 'aria-disabled': !page, 'data-focus': label }, label)
}

/** @param {{ isNumber?: boolean }} column */
function alignment(column) {
  return column.isNumber ? 'number' : false
}

const PAGE_ROWS = 25
