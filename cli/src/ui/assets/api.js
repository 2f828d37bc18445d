// Requests to `annulet ui`.

/** A response with an error status. */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} kind
   * @param {string} message
   */
  constructor(status, kind, message) {
    super(message)
    this.kind = kind
    this.status = status
  }
}

/** Exchanges the one-time token in the address, if there is one, for the session's secret. */
export async function signIn() {
  const token = /^#token=([\w-]*)/.exec(location.hash)?.[1]
  if (token === undefined) return
  history.replaceState(null, '', location.pathname)
  const response = await send('POST', 'api/session', token)
  // Unlike a cookie, local storage belongs to this port alone. All its tabs share it.
  localStorage.setItem(SECRET, (await response.json()).secret)
}

/**
 * @param {string} path
 * @param {Record<string, string | Uint8Array>} [parameters]
 */
export function get(path, parameters = {}) {
  const query = Object.entries(parameters).map(([name, value]) => `${name}=${encode(value)}`)
  return send('GET', `api/${path}?${query.join('&')}`, localStorage.getItem(SECRET) ?? '')
}

/**
 * The reason for a failed request, and what to do.
 * @param {unknown} error
 * @param {string} [needs] What the request requires of the profile's certificate.
 */
export function explain(error, needs = 'access to this bucket') {
  if (!(error instanceof Refusal)) {
    return 'No response from `annulet ui`: check that it is still running.'
  }
  const reason = `${error.message.replace(/^./, (c) => c.toUpperCase())}.`
  // With status 401, it is the dashboard that refuses the browser.
  if (error.kind === 'Unauthorized' && error.status !== 401) {
    return `${reason} Run \`annulet ui\` with a profile that has ${needs}.`
  }
  if (error.kind === 'Overloaded') return `${reason} Try again in a moment.`
  return error.status === 503 ? `${reason} ${SEE_CLUSTER}` : reason
}

/**
 * Whether the same request may succeed later.
 * @param {unknown} error
 */
export function isTransient(error) {
  return !(error instanceof Refusal) || error.status >= 500
}

export const SEE_CLUSTER = 'The Cluster page shows what to do.'

/**
 * @param {string} method
 * @param {string} url
 * @param {string} token
 */
async function send(method, url, token) {
  const headers = { Authorization: `Bearer ${token}` }
  const response = await fetch(url, { method, headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
  if (response.ok) return response
  const body = await response.json().catch(() => null)
  const { kind = '', message = `HTTP status ${response.status}` } = body?.error ?? {}
  throw new Refusal(response.status, kind, message)
}

/**
 * Percent-encodes every byte, because a key need not be UTF-8.
 * @param {string | Uint8Array} value
 */
function encode(value) {
  const bytes = typeof value === 'string' ? new TextEncoder().encode(value) : value
  return Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, '0')}`).join('')
}

const SECRET = 'annulet.secret'
const TIMEOUT_MS = 15_000
