//! A node's report on its hints.

pub mod quarantine;

use crate::ids::NodeId;
use crate::record::Version;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Most quarantined hints that a report lists.
pub const QUARANTINED_LISTED_MAX: usize = 1_000;

/// The hints stored on one node: the reply to `GET /v1/hints`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HintsReport {
    /// The reporting node.
    pub node: NodeId,
    /// The total size of the node's hints, in bytes.
    pub bytes: u64,
    /// The limit on that size, in bytes.
    pub bytes_max: u64,
    /// The number of undelivered hints per target, sorted by id. Targets without hints are omitted.
    pub waiting: Vec<HintsWaiting>,
    /// The number of quarantined hints. A replica rejected them as corrupt, or as older than its
    /// `closed` mark, below which it may have purged tombstones.
    pub aside: u64,
    /// The first quarantined hints, at most [`QUARANTINED_LISTED_MAX`].
    pub aside_listed: Vec<ListedHint>,
}

/// The undelivered hints for one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintsWaiting {
    /// The target replica.
    pub owner: NodeId,
    /// The number of hints.
    pub count: u64,
}

/// A quarantined hint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ListedHint {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The version of the record.
    pub version: Version,
    /// The replicas that have not received it.
    pub owners: Vec<NodeId>,
    /// When the node accepted the hint, by its clock, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}
