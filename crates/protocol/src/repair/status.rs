//! The repair status of a node, and the request that starts a full repair.

use crate::bounded;
use crate::ids::{ClusterId, NodeId};
use crate::limits::BUCKETS_MAX;
use crate::names::named;
use crate::workers::{WORKERS_MAX, WorkerStatus};
use serde::{Deserialize, Serialize};

/// The most peers, and the most purge delays, that one report lists.
pub const LISTED_MAX: usize = 64;
/// The longest normal repair lag of a node with few peers, in milliseconds.
pub const LAG_MS_MAX: u64 = 60_000;

/// A node's anti-entropy and purge status: the reply to `GET /v1/repair`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RepairReport {
    /// The reporting node.
    pub node: NodeId,
    /// The repair lag behind each peer, longest first. At most [`LISTED_MAX`].
    #[serde(deserialize_with = "bounded::list::<LISTED_MAX, _, _>")]
    pub lags: Vec<RepairLag>,
    /// The number of ranges that the node does not serve until it has recovered them.
    pub recovering_ranges: u64,
    /// The reasons why records that are due are not being purged. At most [`LISTED_MAX`].
    #[serde(deserialize_with = "bounded::list::<LISTED_MAX, _, _>")]
    pub purge_delays: Vec<PurgeDelay>,
    /// The size of the node's share of each bucket.
    #[serde(deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>")]
    pub buckets: Vec<BucketShare>,
    /// The progress of the latest full repair since the node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_repair: Option<FullRepair>,
    /// The node's background workers.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<WORKERS_MAX, _, _>"
    )]
    pub workers: Vec<WorkerStatus>,
}

/// How far a node may be behind one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RepairLag {
    /// The peer.
    pub peer: NodeId,
    /// The node has every write that the peer held this many milliseconds ago. Before the first
    /// complete comparison, it is the time since the node first tried.
    pub lag_ms: u64,
    /// Whether a comparison with the peer has completed since the node started.
    pub compared: bool,
    /// The node's pause between comparisons in milliseconds, if it has lengthened that because it
    /// has many peers. Otherwise 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub interval_ms: u64,
}

impl RepairLag {
    /// Whether the lag is longer than is normal: a minute, plus twice `interval_ms`.
    pub fn is_overdue(&self) -> bool {
        self.lag_ms > LAG_MS_MAX.saturating_add(self.interval_ms.saturating_mul(2))
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A reason why purging is delayed in one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PurgeDelay {
    /// The bucket's number.
    pub bucket: u32,
    /// The reason.
    pub cause: PurgeDelayCause,
    /// The node that causes the delay, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl PurgeDelay {
    /// A delay in the bucket with this number.
    pub fn new(bucket: u32, cause: PurgeDelayCause, node: Option<NodeId>) -> Self {
        Self {
            bucket,
            cause,
            node,
        }
    }
}

named! {
    /// The causes of a [`PurgeDelay`].
    #[non_exhaustive]
    pub enum PurgeDelayCause {
        /// The cluster's feature level is too low, because some nodes are not upgraded.
        FeatureLevel = "feature_level",
        /// A replica is unreachable.
        Unreachable = "unreachable",
        /// A replica is recovering after a crash.
        Recovering = "recovering",
        /// The data is being rebalanced.
        Rebalancing = "rebalancing",
        /// A replica's records could not be merged, because of corruption or a full disk.
        Unrepaired = "unrepaired",
        /// The node's clock disagrees with its peers' clocks.
        Clock = "clock",
        /// A replica returned recently, and hints for it may still be on their way.
        Settling = "settling",
        /// A cause that this version does not recognize.
        Other = "other",
        /// Safe time is behind, after a jump of all clocks or a stop of the whole cluster.
        SafeTime = "safe_time",
        /// The range was closed while the clocks were ahead, at a time that is still to come.
        ClosedInFuture = "closed_in_future",
        /// A member that may hold hints or undrained records does not answer.
        MemberUnreachable = "member_unreachable",
        /// A member's version cannot report its hints and undrained records.
        Outdated = "outdated",
        /// A former replica has not drained its records.
        Draining = "draining",
        /// A member has older hints to deliver.
        Hints = "hints",
        /// Expired values count towards a full quota, because safe time is behind.
        ExpiredInQuota = "expired_in_quota",
    }
    else Other
}

/// The part of a bucket that one node holds and has indexed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketShare {
    /// The bucket's number.
    pub bucket: u32,
    /// The share of the ring that the figures cover, in parts per billion.
    pub ring_ppb: u64,
    /// The keys that have a value, including values that expired recently.
    pub keys: u64,
    /// The bytes of those keys and their values.
    pub bytes: u64,
    /// The records without a value that await purging: tombstones, and the headers of expired and
    /// evicted values.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub headers: u64,
    /// The values that the node has chosen for eviction since it started. One replica counts each.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub evictions: u64,
    /// The reads of an evicting bucket that have found a value on the node since it started.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hits: u64,
    /// The reads of an evicting bucket that have found none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub misses: u64,
}

/// The progress of a full repair on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullRepair {
    /// Identifies the request. A later request has a higher number and includes unfinished ones.
    pub number: u64,
    /// The number of ranges to scan and compare.
    pub ranges: u64,
    /// The number of ranges scanned so far.
    pub scanned: u64,
    /// The records received from other replicas since the request.
    pub records: u64,
    /// Whether the repair has ended.
    pub finished: bool,
    /// The number of ranges that could not be compared with every other replica.
    pub failed: u64,
}

/// Starts a full repair on one node: the body of `POST /v1/repair/start`. The reply is a
/// [`FullRepair`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The number of the only bucket to repair. `None`: all buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<u32>,
}
