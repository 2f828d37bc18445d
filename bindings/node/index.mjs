// Re-exports the CommonJS classes, so that `import` and `require` share one set of connections. It
// uses `require`: with `import`, a missing native module would make Node exit even if the
// application catches the error.
import { createRequire } from 'node:module'

// Keep the name `require`: bundlers and file tracers recognize only that name.
const require = createRequire(import.meta.url)

export const {
  AnnuletError,
  Bucket,
  BucketPolicy,
  Client,
  Entry,
  Lock,
  Scan,
  ScanEntry,
  Session,
  Watch,
  Written,
  connect,
  counterAdd,
  counterTotal,
  setElements,
  setLogger,
  setOf,
} = require('./index.cjs')
