// Building and updating elements. A string always becomes a text node, never markup.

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
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, ...children) {
  const [before, after] = [[...parent.childNodes], nodes(children)]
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
      update(old, ...wanted.childNodes)
    } else {
      old.replaceWith(wanted)
    }
  })
  for (const surplus of before.slice(after.length)) surplus.remove()
}

/**
 * Sets the choices of a list, and keeps the selected value if it is still among them.
 * @param {HTMLSelectElement} select
 * @param {[value: string, label: string][]} choices
 */
export function updateOptions(select, choices) {
  const selected = select.value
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
 * Shows the parts of a message that are in backticks as code.
 * @param {string} message
 */
export function withCode(message) {
  return message.split('`').map((part, index) => (index % 2 ? html('code', {}, part) : part))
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
