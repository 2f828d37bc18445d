//! Limits on wire input. A message that exceeds one is refused before any part of it takes effect.

/// Longest key in bytes; the shortest is 1.
pub const KEY_BYTES_MAX: usize = 4096;
/// Longest bucket name in characters; the shortest is 1.
pub const BUCKET_NAME_LENGTH_MAX: usize = 64;
/// The default limit on a value's size, in bytes (16 MiB).
pub const VALUE_BYTES_DEFAULT: usize = 16 << 20;
/// The highest limit on a value's size that a cluster can configure, in bytes (64 MiB).
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// The highest replication factor per region, and the longest preference list.
pub const REPLICAS_MAX: usize = 7;
/// Most operations in one request.
pub const OPERATIONS_MAX: usize = 1024;
/// The allowance in a request for everything but values: field names, keys and versions.
pub const REQUEST_OVERHEAD_BYTES: usize = 1 << 20;
/// Most partitions of a ring.
pub const PARTITIONS_MAX: u32 = 1 << 20;
/// Most members of a ring.
pub const MEMBERS_MAX: usize = 100_000;
/// Most buckets of a cluster.
pub const BUCKETS_MAX: usize = 10_000;
/// Most regions of a cluster.
pub const REGIONS_MAX: usize = 64;
/// Most replicas of a key, across all regions.
pub const KEY_REPLICAS_MAX: usize = REPLICAS_MAX * REGIONS_MAX;
/// Most revoked certificates in a view.
pub const REVOKED_MAX: usize = 1_024;
/// Longest serial number of a revoked certificate, in bytes. RFC 5280 allows 20.
pub const SERIAL_BYTES_MAX: usize = 64;
/// Longest member address, zone or region name in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Longest encoded view in bytes, before compression.
pub const VIEW_BYTES_MAX: usize = 64 << 20;
/// Deepest nesting of a message.
pub const DEPTH_MAX: usize = 16;
/// The default limit on how far a client write's timestamp may be ahead of a node's clock.
pub const SKEW_MS_MAX: u64 = 1_000;
/// Longest timeout of an operation, in milliseconds (10 minutes).
pub const BUDGET_MS_MAX: u32 = 600_000;
/// The default grace period of a bucket, in milliseconds (7 days): the minimum time for which its
/// tombstones and expired records are kept.
pub const GRACE_MS: u64 = 7 * 24 * 3_600_000;
/// The shortest grace period that a bucket can set, in milliseconds (10 seconds).
pub const GRACE_MS_MIN: u64 = 10_000;
/// The longest grace period that a bucket can set, in milliseconds (365 days).
pub const GRACE_MS_MAX: u64 = 365 * 24 * 3_600_000;
/// The shortest grace period that a new bucket derives from its TTL, in milliseconds (1 hour).
pub const GRACE_FROM_TTL_MS_MIN: u64 = 3_600_000;
/// Most siblings of a key. A put that would add another is refused.
pub const SIBLINGS_MAX: usize = 100;
/// Most siblings in a merged record. Each replica may accept [`SIBLINGS_MAX`] independently, and a
/// merge drops none. A merge that would exceed this is refused.
pub const SIBLINGS_MERGED_MAX: usize = SIBLINGS_MAX * KEY_REPLICAS_MAX;
/// The size limit of a merged record, in maximum-size values. Each replica may have accepted a
/// value that no other has.
pub const SIBLINGS_LONGEST_MAX: usize = 4;
/// More siblings than this cause a warning, because the application is not merging them.
pub const SIBLINGS_WARNED: usize = 25;
/// Most entries in one page of a scan.
pub const PAGE_ENTRIES_MAX: u32 = 1_024;
/// Most bytes of keys and values in one page of a scan. The first entry may exceed it.
pub const PAGE_BYTES_MAX: u32 = 1 << 20;
/// Most metadata voters of an epoch.
pub const VOTERS_MAX: usize = 5;
/// Highest number of an epoch.
pub const EPOCH_NUMBER_MAX: u64 = (1 << 48) - 1;
/// Highest generation of an epoch, and so the most forced reconfigurations.
pub const GENERATION_MAX: u64 = u64::MAX >> 48;
/// Longest record of an epoch in bytes.
pub const EPOCH_BYTES_MAX: usize = 256 << 10;
/// Most changes of buckets in one epoch.
pub const BUCKET_CHANGES_MAX: usize = 64;
/// Most changes of members in one epoch.
pub const MEMBER_CHANGES_MAX: usize = 64;
/// Most partitions whose preference lists one epoch changes.
pub const LIST_CHANGES_MAX: usize = 512;
/// Most partitions in a joint configuration at a time.
pub const JOINT_MAX: usize = 4_096;
/// Most partitions for which the table records the epoch of their last change.
pub const CHANGED_MAX: usize = 16_384;
/// Most epoch records in one message, which is also limited to [`REQUEST_OVERHEAD_BYTES`].
pub const EPOCHS_MAX: usize = 1_024;
