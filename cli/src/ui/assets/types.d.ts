// The documents of snapshot.rs and keys.rs. `null` means unknown. This file is not served.

export interface Status {
  sequence: number
  interval_ms: number
  name: string
  cluster: string
  epoch: number
  partitions: number
  condition: 'healthy' | 'degraded' | 'outage'
  /** The list of `annulet cluster status`, the most serious first. */
  findings: { kind: 'outage' | 'degradation' | 'note'; problem: string; text: string }[]
  /** Why the workers and the buckets' sizes lack the figures of some nodes. */
  unreported: string | null
  nodes: Member[]
  rings: Ring[]
  rebalance: Rebalance | null
  bucket_moves: BucketMoves
  forwarding: Backlog[]
  workers: Worker[]
  history: { time_ms: number; rates: Rates | null }[]
}

/** One kind of background worker, with the numbers of nodes in each state. */
export interface Worker {
  name: string
  nodes: number
  working: number
  failing: number
  per_second: number
  unit: string
  backlog: number | null
  backlog_unit: string
  last_error: { address: string; age_ms: number; message: string } | null
}

/** The writes that wait to be forwarded to a region. */
export interface Backlog {
  region: string
  lag_ms: number | null
  waiting_bytes: number | null
  unreported_nodes: number
}

export interface Member {
  id: string
  address: string
  zone: string
  region: string
  state: 'up' | 'full' | 'starting' | 'stopping' | 'down'
  membership: 'joining' | 'active' | 'leaving' | 'lost'
  is_voter: boolean
  is_disk_bound: boolean
  capacity: number
  share: number
  stored_bytes: number | null
  disk_free_bytes: number | null
  disk_total_bytes: number | null
  /** The hints that this node stores for other nodes. */
  hints: number | null
  /** The hints that other nodes store for this node. */
  hints_awaited: number
  lag_ms: number | null
  rates: Rates | null
  version: string | null
  problems: string[]
}

export interface Rates {
  reads: number
  writes: number
  p50_us: number | null
  p99_us: number | null
}

export interface Ring {
  region: string
  /** The number of partitions that each list stands for. */
  step: number
  /** Preference lists, as indexes of `Status.nodes`. */
  lists: (number | null)[][]
  /** Indexes of `lists`. */
  moving: number[]
}

export interface Rebalance {
  copies_left: number
  copies_total: number
  bytes_left: number | null
  bytes_per_second: number | null
  seconds_left: number | null
  moving: number
  moves: { partition: number; from: string[]; to: string[]; copied: number | null }[]
}

/** The bucket move and the erasures that are in progress. */
export interface BucketMoves {
  listed: BucketMove[]
  /** The number of further erasures. */
  more: number
}

export interface BucketMove {
  /** One line of plain text, which can contain the names of a bucket and of regions. */
  description: string
  phase: 'copying' | 'draining' | 'erasing'
  partitions: number
  partitions_left: number
}

export interface Bucket {
  name: string
  mode: string
  replicas: number
  regions: string[]
  read_level: string
  write_level: string
  durability: string
  ttl_ms: number | null
  max_bytes: number | null
  evict: boolean
  group_by: string | null
  group_max_bytes: number | null
  /** Until the move ends, `replicas` and `regions` are the settings from before it. */
  moving: boolean
  keys: number | null
  bytes: number | null
  evictions: number | null
  hit_ratio: number | null
}

export interface KeyPage {
  /** In base64. */
  keys: string[]
  cursor: string | null
}

export interface Entry {
  version: string
  /** The number of siblings, of which `values` has the first. */
  count: number
  /** The size of each value, its start in base64, and its expiry, where `null` means never. */
  values: { bytes: number; start: string; expires_at_ms: number | null }[]
}

export interface LoadSample {
  buckets: Load[]
  certificates: Load[]
  hottest: HotKey[]
  /** How many of the nodes took a sample. */
  sampled: number
  /** A node that took none, and the reason. */
  failure: string | null
  nodes: number
}

export interface Load {
  name: string
  reads_per_second: number
  writes_per_second: number
  bytes_per_second: number
  mean_wait_us: number
  longest_wait_us: number
}

/** A key on its busiest node. */
export interface HotKey {
  bucket: string
  /** `null` if the key is not UTF-8. */
  key: string | null
  key_base64: string | null
  /** Without the middle of a long key, which may be a secret. */
  short_key: string
  reads_per_second: number
  writes_per_second: number
  node: string
}
