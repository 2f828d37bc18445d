// The page and its choices, which the URL's fragment holds: `#keys?bucket=users&prefix=a`.
// A key can be a login's cookie, so the choices that contain one are in `history.state` instead,
// which the browser neither lists nor syncs.

/** @typedef {Record<string, string>} Choices An empty string is the default, and is omitted. */

const HIDDEN = ['key', 'after', 'cursor', 'page']

/** The choices on one page. They are kept while another page is open. */
export class Place {
  #choices = new URLSearchParams()
  /** @type {((isArrival: boolean) => void)[]} */
  #watchers = []

  /** @param {string} page */
  constructor(page) {
    this.page = page
  }

  /** @param {string} name */
  get(name) {
    return this.#choices.get(name) ?? ''
  }

  /**
   * The link to this page with only these choices, except the hidden ones.
   * @param {Choices} choices
   */
  link(choices) {
    const query = queryOf(choices)
    for (const name of HIDDEN) query.delete(name)
    return query.size > 0 ? `#${this.page}?${query}` : `#${this.page}`
  }

  /**
   * The link to this page with its current choices, except for the changes.
   * @param {Choices} [changes]
   */
  linkWith(changes = {}) {
    return this.link({ ...Object.fromEntries(this.#choices), ...changes })
  }

  /**
   * Changes choices without adding to the browser's history.
   * @param {Choices} changes
   */
  set(changes) {
    history.replaceState(this.#stateWith(changes), '', this.linkWith(changes))
    followUrl()
  }

  /**
   * Changes choices as a step that the Back button undoes.
   * @param {Choices} changes
   */
  go(changes) {
    if (this.#stateWith(changes) !== history.state) history.pushState(null, '', location.hash)
    this.set(changes)
  }

  /** @param {(isArrival: boolean) => void} watcher Runs when the page opens or a choice changes. */
  watch(watcher) {
    this.#watchers.push(watcher)
  }

  /**
   * Keeps a control and a choice equal. Bind a control before watching for its changes.
   * @param {HTMLInputElement | HTMLSelectElement} control
   * @param {string} name
   * @param {Choices} [resets] Other choices that the control changes.
   */
  bind(control, name, resets = {}) {
    const box = control instanceof HTMLInputElement && control.type === 'checkbox' ? control : null
    control.addEventListener('input', () => {
      this.set({ [name]: box && !box.checked ? '' : control.value, ...resets })
    })
    this.watch(() => {
      const value = this.get(name)
      if (box) box.checked = value !== ''
      else if (control.value !== value) control.value = value
      if (control instanceof HTMLSelectElement && control.selectedIndex < 0) {
        control.selectedIndex = 0
      }
    })
  }

  /**
   * @param {string} query That of the URL, which in a bookmark can have hidden choices too.
   * @param {boolean} isArrival
   */
  enter(query, isArrival) {
    const isReturn = isArrival && location.hash === this.linkWith()
    if (typeof history.state === 'string') this.#choices = new URLSearchParams(history.state)
    else if (!isReturn) this.#choices = new URLSearchParams(query)
    history.replaceState(this.#stateWith({}), '', query === '' ? undefined : this.linkWith())
    for (const watcher of this.#watchers) watcher(isArrival)
  }

  /** @param {Choices} changes */
  #stateWith(changes) {
    return String(queryOf({ ...Object.fromEntries(this.#choices), ...changes }))
  }
}

/** @param {Choices} choices */
function queryOf(choices) {
  return new URLSearchParams(Object.entries(choices).filter(([, value]) => value !== ''))
}

export const places = {
  cluster: new Place('cluster'),
  buckets: new Place('buckets'),
  keys: new Place('keys'),
  load: new Place('load'),
  workers: new Place('workers'),
}

/** @type {Place | null} */
export let current = null

/** Opens the place that the URL names. */
export function followUrl() {
  const [, page, query = ''] = /^#(\w+)(?:\?(.*))?$/.exec(location.hash) ?? []
  const before = current
  current = Object.values(places).find((place) => place.page === page) ?? places.cluster
  current.enter(query, current !== before)
}
