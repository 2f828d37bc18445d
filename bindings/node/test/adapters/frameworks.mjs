// Express and its middleware: the newest versions, or the oldest supported with FRAMEWORKS=oldest.

const suffix = process.env.FRAMEWORKS === 'oldest' ? '-oldest' : ''

export const { default: express } = await import(`express${suffix}`)
export const { default: session } = await import(`express-session${suffix}`)
export const { rateLimit } = await import(`express-rate-limit${suffix}`)

/** Makes a program import the selected versions. */
export function withFrameworks(source) {
  return source.replace(/from '(express[\w-]*)'/g, `from '$1${suffix}'`)
}
