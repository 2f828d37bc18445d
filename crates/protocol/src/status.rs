//! A node's reports to operators: storage, rebalance progress, health, and whether it can stop.

use crate::bounded;
use crate::codec::{self, DecodeError};
use crate::disk::DiskSpace;
use crate::findings::{FINDINGS_MAX, Finding};
use crate::ids::NodeId;
use crate::limits::{JOINT_MAX, REGIONS_MAX};
use crate::message::is_false;
use crate::names::named;
use crate::route::Message;
use crate::survey::NAMED_MAX;
use serde::{Deserialize, Deserializer, Serialize};

/// Most nodes with corrupt data in one report.
pub const CORRUPT_MAX: usize = 64;
/// Most reasons in one answer.
pub const STOP_REASONS_MAX: usize = 64;

/// A node's storage and rebalance status: the reply to `GET /v1/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// The reporting node.
    pub node: NodeId,
    /// The epoch in effect on the node.
    pub epoch: u64,
    /// The approximate size of the node's data on disk, in bytes.
    pub stored_bytes: u64,
    /// The node's progress on each moving partition that it will replicate after the move.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<JOINT_MAX, _, _>"
    )]
    pub copies: Vec<CopyState>,
    /// The recent rate of streaming to the node, in bytes per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub copied_bytes_per_second: u64,
    /// The recent rate of streaming to the node, in millionths of a partition per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub copied_ppm_per_second: u64,
    /// Nodes whose unreadable data blocks streaming to this node: sources that cannot read part of
    /// a range when too few other replicas have it, and this node if it cannot read its own part of
    /// the range. At most [`CORRUPT_MAX`].
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<CORRUPT_MAX, _, _>"
    )]
    pub damaged: Vec<NodeId>,
}

/// The whole reply to `GET /v1/status`. [`StatusReport`] is exhaustive in the client's API, so
/// newer fields belong in [`NodeHealth`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct StatusReply {
    /// The fields that every release sends.
    #[serde(flatten)]
    pub report: StatusReport,
    /// The problems that the node reports about itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<NodeHealth>,
}

impl Message for StatusReply {
    fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        #[derive(Deserialize)]
        struct Rest {
            health: Option<NodeHealth>,
        }
        // Two passes, because deserializing a flattened struct buffers its lists without a bound.
        let report = StatusReport::decode(bytes)?;
        let Rest { health } = codec::decode(bytes)?;
        Ok(Self { report, health })
    }
}

named! {
    /// Whether a node serves: the body of `GET /readyz`, without its newline.
    pub enum Readiness {
        /// It serves.
        Ready = "ready",
        /// It serves, except for the ranges that it is recovering.
        Recovering = "ready, recovering",
        /// It serves, but takes no new values.
        DiskFull = "ready, disk full",
        /// It serves, but takes no new partitions.
        DiskFilling = "ready, disk filling",
        /// It is catching up with its peers.
        Starting = "starting",
        /// It is not a member in its own view.
        NoMember = "no member",
        /// It is getting its data from other replicas.
        Rebuilding = "recovering",
        /// It is shutting down.
        Stopping = "stopping",
        /// Its disk does not respond.
        Stuck = "disk does not answer",
    }
}

impl Readiness {
    /// Parses the body of a response.
    pub fn of(body: &[u8]) -> Option<Self> {
        str::from_utf8(body).ok()?.trim_end().parse().ok()
    }

    /// Whether the node serves.
    pub fn is_ready(self) -> bool {
        matches!(self.state(), "up" | "full")
    }

    /// The node's state in the cluster's status.
    pub fn state(self) -> &'static str {
        match self {
            Self::Ready | Self::Recovering | Self::DiskFilling => "up",
            Self::DiskFull => "full",
            Self::Starting | Self::NoMember | Self::Rebuilding => "starting",
            Self::Stopping | Self::Stuck => "stopping",
        }
    }

    /// What the node does not do, and why.
    pub fn reason(self) -> Option<&'static str> {
        Some(match self {
            Self::Ready | Self::Recovering => return None,
            Self::DiskFull => "its disk is full: it accepts deletes but no new values",
            Self::DiskFilling => {
                "its disk is filling up: no data is rebalanced to it until space is freed"
            }
            Self::Starting => "the node is starting and catching up with its peers",
            Self::NoMember => "the node is not a member in its own view, as before it has joined",
            Self::Rebuilding => "the node is recovering its data from other replicas",
            Self::Stopping => "the node is shutting down",
            Self::Stuck => "its disk is not responding",
        })
    }
}

/// The problems that a node reports about itself: the field `health` of the reply to
/// `GET /v1/status`. Every field has a default, so that releases can add more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Whether the storage engine is slowing writes down until compaction catches up.
    pub writes_delayed: bool,
    /// Whether the storage engine has stopped writes until compaction catches up.
    pub writes_stopped: bool,
    /// The number of flushes and compactions that have failed since the node started.
    pub background_errors: u64,
    /// Whether the node has stopped reclaiming disk space because a compaction met corrupt data.
    pub reclaim_suspended: bool,
    /// The number of log lines that the node has dropped since it started.
    pub log_lines_dropped: u64,
    /// The number of quarantined hints, each of which may be a write that no replica has.
    #[serde(skip_serializing_if = "is_zero")]
    pub quarantined_hints: u64,
    /// The latency of the latest sync of the write-ahead log in milliseconds, if it is over a
    /// second. Otherwise 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub slow_sync_ms: u64,
    /// The age in milliseconds of the oldest write that the node has yet to forward to another
    /// region, if that is over ten seconds. Otherwise 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub forwarding_lag_ms: u64,
    /// What the node has yet to forward to each other region. Empty if that is unknown, as it is
    /// just after a start.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REGIONS_MAX, _, _>"
    )]
    pub forwarding: Vec<RegionBacklog>,
    /// Whether the node is the controller, which drives rebalancing.
    #[serde(skip_serializing_if = "is_false")]
    pub is_controller: bool,
    /// If so, up to 64 of the nodes that it cannot reach directly, sorted by id.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<NAMED_MAX, _, _>"
    )]
    pub unreachable: Vec<NodeId>,
    /// When the node's certificate or a CA expires, in milliseconds since the Unix epoch, if it is
    /// in the last tenth of its lifetime and within 30 days of that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires_at_ms: Option<u64>,
    /// The node's disk space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpace>,
    /// Up to 64 of the peers that do not answer the node's heartbeats, sorted by id.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<NAMED_MAX, _, _>"
    )]
    pub lost_peers: Vec<NodeId>,
    /// What the node concludes from these and other facts. `None` from a node of 0.8.0.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "findings")]
    pub findings: Option<Vec<Finding>>,
}

/// The writes that wait to be forwarded to a region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegionBacklog {
    /// The destination.
    pub region: String,
    /// The age of the oldest write, in milliseconds.
    pub lag_ms: u64,
    /// The approximate size of their keys and values.
    pub bytes: u64,
}

/// A node's progress in streaming one moving partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// The partition's number.
    pub partition: u32,
    /// The epoch that set the partition's current joint configuration.
    pub since: u64,
    /// The fraction streamed or compared so far, in parts per million.
    pub copied_ppm: u32,
    /// Whether streaming is complete.
    pub over: bool,
}

/// The result of a full compaction: the reply to `POST /v1/compact`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompactReply {
    /// The node that was compacted.
    pub node: NodeId,
    /// The size of the store's files before, the write-ahead log included.
    pub bytes_before: u64,
    /// Their size afterwards, which includes any writes that arrived meanwhile.
    pub bytes_after: u64,
}

impl CompactReply {
    /// The number of bytes by which the store shrank.
    pub fn bytes_freed(&self) -> u64 {
        self.bytes_before.saturating_sub(self.bytes_after)
    }
}

/// Whether a node is safe to stop: the reply to `GET /v1/safe-to-stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopReply {
    /// The node that was checked.
    pub node: NodeId,
    /// The epoch in effect on the node.
    pub epoch: u64,
    /// The reasons not to stop the node now, at most [`STOP_REASONS_MAX`]. Empty if it is safe to
    /// stop.
    #[serde(deserialize_with = "bounded::list::<STOP_REASONS_MAX, _, _>")]
    pub reasons: Vec<StopReason>,
}

/// The body of `POST /v1/prepare-stop`, whose reply is a [`StopReply`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareStop {
    /// For how many seconds after its start a peer does not count as up. At most an hour counts.
    pub settle_s: u16,
}

/// A reason not to stop a node yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopReason {
    /// The kind of reason, for programs to match on.
    pub kind: StopReasonKind,
    /// A human-readable explanation, with what to do. The wording may change between releases.
    pub message: String,
}

named! {
    /// The kinds of [`StopReason`].
    pub enum StopReasonKind {
        /// The node is still starting.
        Starting = "starting",
        /// The node does not have the newest epoch.
        Behind = "behind",
        /// Some partitions would lose their quorum.
        Quorum = "quorum",
        /// Too few metadata voters would remain for a majority.
        Keepers = "keepers",
        /// The node has undelivered hints.
        Hints = "hints",
        /// Other replicas may still lack writes that the node has.
        Unspread = "unspread",
        /// The node is still draining token ranges that it no longer replicates.
        HandingOver = "handing_over",
        /// The node does not yet know the outcome of a metadata change.
        Undecided = "undecided",
        /// A reason that this version does not recognize.
        Other = "other",
    }
    else Other
}

fn findings<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<Finding>>, D::Error> {
    bounded::list::<FINDINGS_MAX, _, _>(from).map(Some)
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
