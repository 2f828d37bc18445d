// The same classes for `import`, so that both ways of loading share one set of connections. Not by
// `import`: where the native module is missing, Node would end a program that catches that.
import { createRequire } from 'node:module'

// Under this name, which is followed by what copies only the files that a program needs.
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
