// Building and updating elements. A string always becomes a text node, never markup.

import { visible } from './format.js'

/**
 * @typedef {Node | string | null | false} Child
 * @typedef {Record<string, string | number | boolean>} Attributes
 */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes] `false` omits an attribute.
 * @param {Child[]} children
 */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children)
}

/**
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes} [attributes]
 * @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children)
}

/**
 * @template {HTMLElement} Kind
 * @param {string} id
 * @param {new () => Kind} kind
 */
export function byId(id, kind) {
  const element = document.getElementById(id)
  if (!(element instanceof kind)) throw new Error(`the page has no ${kind.name} #${id}`)
  return element
}

/**
 * Changes an element's children in place, so that a refresh keeps the focus and the selection.
 * New children may be discarded, so listen for their events on an ancestor: see `dataOf`.
 *
 * A control that can change its position needs a unique `data-focus`, which the focus follows.
 * If that control is gone, the parent gets the focus.
 * @param {HTMLElement} parent
 * @param {Child[]} children
 */
export function update(parent, ...children) {
  const active = document.activeElement
  const name = parent.contains(active) ? active?.getAttribute('data-focus') : null
  patch(parent, nodes(children))
  if (!name) return
  const control = parent.querySelector(`[data-focus="${CSS.escape(name)}"]`)
  focus(control instanceof HTMLElement ? control : parent)
}

/** @param {HTMLElement} element It need not be a control. */
export function focus(element) {
  if (element.tabIndex < 0) element.tabIndex = -1
  element.focus({ preventScroll: true })
}

/**
 * @param {Element} parent
 * @param {Node[]} after
 */
function patch(parent, after) {
  const before = [...parent.childNodes]
  after.forEach((wanted, index) => {
    const old = before[index]
    const isAlike = old?.nodeName === wanted.nodeName
    if (!old) {
      parent.append(wanted)
    } else if (old.isEqualNode(wanted)) {
      return
    } else if (isAlike && old instanceof Element && wanted instanceof Element) {
      for (const { name } of [...old.attributes]) {
        if (!wanted.hasAttribute(name)) old.removeAttribute(name)
      }
      for (const { name, value } of wanted.attributes) old.setAttribute(name, value)
      patch(old, [...wanted.childNodes])
    } else {
      old.replaceWith(wanted)
    }
  })
  for (const surplus of before.slice(after.length)) surplus.remove()
}

/**
 * Sets the choices of a list, and selects the wanted value, or else the first.
 * @param {HTMLSelectElement} select
 * @param {[value: string, label: string][]} choices
 * @param {string} selected
 */
export function updateOptions(select, choices, selected) {
  update(select, ...choices.map(([value, label]) => html('option', { value }, label)))
  const index = Math.max(0, choices.findIndex(([value]) => value === selected))
  if (select.selectedIndex !== index) select.selectedIndex = index
}

/**
 * The attribute `data-NAME` of an event's target, or of its nearest ancestor that has it.
 * @param {Event} event
 * @param {string} name
 */
export function dataOf(event, name) {
  const element = event.target instanceof Element ? event.target.closest(`[data-${name}]`) : null
  return element?.getAttribute(`data-${name}`) ?? null
}

/**
 * Shows a message, with its commands as code. Other backticks stay, because a name can have them.
 * @param {string} message
 */
export function withCode(message) {
  const parts = message.replace(/[^\n]+/g, visible).split(/`(annulet [^`]+)`/)
  return parts.map((part, index) => (index % 2 ? html('code', {}, part) : part))
}

/**
 * Shows a message in an element, or hides the element if there is none.
 * @param {HTMLElement} element
 * @param {string} message
 */
export function tell(element, message) {
  element.hidden = message === ''
  update(element, ...withCode(message))
}

/**
 * @template {Element} Kind
 * @param {Kind} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false) element.setAttribute(name, String(value))
  }
  element.append(...nodes(children))
  return element
}

/** @param {Child[]} children */
function nodes(children) {
  const present = children.filter((child) => child !== null && child !== false)
  return present.map((child) => (typeof child === 'string' ? new Text(child) : child))
}
