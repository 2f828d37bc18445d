// The page and its choices, which the URL's fragment holds: `#keys?bucket=users&prefix=a`.

/** @typedef {Record<string, string>} Choices An empty string is the default, and is omitted. */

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
   * The link to this page with only these choices.
   * @param {Choices} choices
   */
  link(choices) {
    const query = new URLSearchParams(Object.entries(choices).filter(([, value]) => value !== ''))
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
    history.replaceState(null, '', this.linkWith(changes))
    followUrl()
  }

  /**
   * Changes choices as a step that the Back button undoes.
   * @param {Choices} changes
   */
  go(changes) {
    if (this.linkWith(changes) !== location.hash) history.pushState(null, '', location.hash)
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
   * @param {string} query
   * @param {boolean} isArrival
   */
  enter(query, isArrival) {
    this.#choices = new URLSearchParams(query)
    for (const watcher of this.#watchers) watcher(isArrival)
  }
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
