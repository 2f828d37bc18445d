//! Requests to nodes, their replies, and heartbeats.
//!
//! Messages are MessagePack maps keyed by field name. Unknown fields are ignored and unknown
//! operations are refused individually, so that different versions can work together.

use crate::batch::{FoundMany, ReadMany, WriteMany, WrittenMany};
use crate::bounded;
use crate::delegate::{Pull, Settle, Settled};
use crate::ids::{ClusterId, EpochHash, Incarnation, NodeId};
use crate::key_queue::{Queue, Queued};
use crate::limits::{KEY_REPLICAS_MAX, OPERATIONS_MAX};
use crate::metadata::{EpochId, generation_of};
use crate::names::{named, tagged};
use crate::rebalance::{Copied, StreamRange};
use crate::record::{Expiry, Head, Record, Version};
use crate::register::message::{
    Accept, Accepted, Learn, Preempted, Prepare, Promise, ReadRegister,
};
use crate::repair::status::RepairLag;
use crate::repair::{RepairAnswer, RepairQuestion};
use crate::scan::{Page, Scan};
use crate::siblings::message::{
    AssignDot, Compare, DotAssigned, Found as SiblingsFound, Merge, Replicated,
};
use crate::view::View;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A list of operations on any keys. The [`Reply`] answers them in order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The intended cluster. A node of another cluster refuses.
    pub cluster: ClusterId,
    /// The ordinal of the epoch by which the sender chose the replicas.
    pub epoch: u64,
    /// The sender's remaining timeout, in milliseconds from arrival. Expired work is dropped.
    pub budget_ms: u32,
    /// At most [`OPERATIONS_MAX`], as [`Operation::count`] counts them.
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub operations: Vec<Operation>,
    /// Whether it yields to the calls of applications.
    #[serde(default, skip_serializing_if = "is_false")]
    pub bulk: bool,
    /// The intended node. Any other executes nothing, and replies without results. Nodes before
    /// 0.7.0 ignore this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
    /// Whether the client knows [key groups](crate::group). Otherwise it would choose the wrong
    /// replicas, so its operations on a grouped bucket are refused. Nodes need not state it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub groups: bool,
}

/// A [`Request`] that borrows its operations. Both have the same encoding.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct RequestOf<'a> {
    /// See [`Request::cluster`].
    pub cluster: ClusterId,
    /// See [`Request::epoch`].
    pub epoch: u64,
    /// See [`Request::budget_ms`].
    pub budget_ms: u32,
    /// See [`Request::operations`].
    pub operations: &'a [&'a Operation],
    /// See [`Request::bulk`].
    #[serde(skip_serializing_if = "is_false")]
    pub bulk: bool,
    /// See [`Request::to`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
    /// See [`Request::groups`].
    #[serde(skip_serializing_if = "is_false")]
    pub groups: bool,
}

impl Request {
    /// Whether the request names an epoch or a bucket that is newer than `view`. Bucket numbers
    /// from an earlier generation do not count: a forced reconfiguration may have discarded them.
    pub fn is_ahead_of(&self, view: &View) -> bool {
        let mut buckets = self.operations.iter().filter_map(Operation::bucket);
        let is_outdated = generation_of(self.epoch) < view.tip.generation;
        self.epoch > view.ordinal()
            || !is_outdated && buckets.any(|number| view.is_bucket_to_come(number))
    }
}

tagged! {
    /// One operation of a [`Request`], usually on one key.
    pub enum Operation {
        /// Reads a key.
        Read(Read) = "read",
        /// Reads a batch of keys.
        ReadMany(ReadMany) = "read_many",
        /// Merges a record into the stored one.
        Write(Write) = "write",
        /// Writes a batch of records.
        WriteMany(WriteMany) = "write_many",
        /// Stores a hint for unreachable replicas.
        Hint(Hint) = "hint",
        /// Sets a record's expiry.
        Touch(Touch) = "touch",
        /// Reads a page of a token range.
        Scan(Scan) = "scan",
        /// Stores a sibling under a new dot.
        AssignDot(AssignDot) = "mint",
        /// Merges siblings or a context.
        Merge(Merge) = "merge",
        /// Compares the fingerprint of a siblings record.
        Compare(Compare) = "compare",
        /// Confirms that every replica has a sibling.
        Replicated(Replicated) = "spread",
        /// Reads the Paxos state of a strong key.
        ReadRegister(ReadRegister) = "read_register",
        /// Phase 1 of a Paxos round.
        Prepare(Prepare) = "prepare",
        /// Phase 2 of a Paxos round.
        Accept(Box<Accept>) = "accept",
        /// Delivers a register that another replica accepted.
        Learn(Box<Learn>) = "learn",
        /// Streams a token range to a future replica. Only nodes may send it.
        StreamRange(StreamRange) = "copy_arc",
        /// An anti-entropy question. Only nodes may send it.
        Repair(RepairQuestion) = "repair",
        /// Read repair for a read-only client.
        Pull(Pull) = "pull",
        /// A strong read for a read-only client.
        Settle(Settle) = "settle",
        /// Waits for a turn on a hot strong key, or ends one.
        Queue(Queue) = "queue",
    }
}

impl Operation {
    /// Its weight towards [`OPERATIONS_MAX`]: the number of keys in a batch, otherwise 1.
    pub fn count(&self) -> usize {
        match self {
            Self::ReadMany(many) => many.keys.count(),
            Self::WriteMany(many) => many.records.count(),
            _ => 1,
        }
    }

    /// Sets the [`Write::forward`] flag, if this kind of operation has one.
    pub fn set_forward(&mut self, on: bool) {
        if let Self::Write(Write { forward, .. })
        | Self::WriteMany(WriteMany { forward, .. })
        | Self::Touch(Touch { forward, .. })
        | Self::Merge(Merge { forward, .. }) = self
        {
            *forward = on;
        }
    }

    /// The bucket's number, if the operation addresses a bucket.
    pub fn bucket(&self) -> Option<u32> {
        match self {
            Self::Read(Read { bucket, .. })
            | Self::ReadMany(ReadMany { bucket, .. })
            | Self::Write(Write { bucket, .. })
            | Self::WriteMany(WriteMany { bucket, .. })
            | Self::Hint(Hint { bucket, .. })
            | Self::Touch(Touch { bucket, .. })
            | Self::Scan(Scan { bucket, .. })
            | Self::AssignDot(AssignDot { bucket, .. })
            | Self::Merge(Merge { bucket, .. })
            | Self::Compare(Compare { bucket, .. })
            | Self::Replicated(Replicated { bucket, .. })
            | Self::ReadRegister(ReadRegister { bucket, .. })
            | Self::Pull(Pull { bucket, .. })
            | Self::Queue(Queue { bucket, .. })
            | Self::Settle(Settle { bucket, .. })
            | Self::Prepare(Prepare { bucket, .. }) => Some(*bucket),
            Self::Accept(accept) => Some(accept.bucket),
            Self::Learn(learn) => Some(learn.bucket),
            Self::StreamRange(_) | Self::Repair(_) | Self::Unknown => None,
        }
    }
}

/// Reads the record stored under a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Return only the record header.
    #[serde(default, skip_serializing_if = "is_false")]
    pub head_only: bool,
    /// Return only the header if the value is longer. Another replica is asked for the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes_max: Option<u32>,
    /// Also look in the node's hints, whether or not it is a replica of the key.
    #[serde(default, skip_serializing_if = "is_false")]
    pub hinted: bool,
    /// In an `lww` bucket, answer with [`Answer::FoundLength`] in place of a header.
    #[serde(default, skip_serializing_if = "is_false")]
    pub with_length: bool,
}

/// A record's header and the length of its value.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundLength {
    /// The header.
    pub head: Head,
    /// The length in bytes; 0 for a tombstone, or if the expired value was dropped.
    pub length: u32,
}

impl Answer {
    /// The header of the `lww` record that a read has found.
    pub fn head(&self) -> Option<&Head> {
        match self {
            Self::Found(Record { head, .. }) | Self::FoundHead(head) => Some(head),
            Self::FoundLength(found) => Some(&found.head),
            _ => None,
        }
    }

    /// The bytes of the values that a read has found. A siblings record counts in full.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Found(record) => record.value.len(),
            Self::Siblings(found) => found.record.len(),
            Self::Promise(promise) => promise.value().map_or(0, Bytes::len),
            _ => 0,
        }
    }
}

impl Read {
    /// A read of the whole record.
    pub fn new(bucket: u32, key: Bytes) -> Self {
        Self {
            bucket,
            key,
            head_only: false,
            value_bytes_max: None,
            hinted: false,
            with_length: false,
        }
    }
}

/// Merges a record into the stored one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Whether this is a client write, a repair or a handoff.
    pub source: Source,
    /// The record.
    pub record: Record,
    /// The record has expired or was evicted, so only its header is sent, without the value. Not
    /// valid in a client write.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gone: bool,
    /// Store a forwarding hint with it. The node then sends the key's record to the other replicas
    /// of its region if the source is a handoff, and otherwise to one replica of each other region.
    #[serde(default, skip_serializing_if = "is_false")]
    pub forward: bool,
}

/// Stores a record until its unreachable replicas return. The node may be a replica of the key
/// itself, in which case it stores the hint beside its own record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hint {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The target replicas: at least one, without duplicates.
    #[serde(deserialize_with = "bounded::list::<KEY_REPLICAS_MAX, _, _>")]
    #[serde(rename = "owners")]
    pub targets: Vec<NodeId>,
    /// [`Source::FirstHand`] while no replica has accepted the record.
    pub source: Source,
    /// The record.
    pub record: Record,
}

/// Sets a record's expiry, if its version is unchanged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Touch {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The version to which the expiry applies.
    pub version: Version,
    /// The expiry.
    pub expiry: Expiry,
    /// Store a forwarding hint with it, as for [`Write::forward`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forward: bool,
}

named! {
    /// The origin of a write. Only client writes are checked against the node's clock.
    pub enum Source {
        /// A client write: it comes from the client that created the record.
        FirstHand = "first_hand",
        /// A repair write: the sender read the record from another node.
        Repair = "repair",
        /// From a hint or a former replica. If it is too late, the refusal is
        /// [`RefusalKind::Closed`].
        Handoff = "handoff",
    }
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replying node.
    pub node: NodeId,
    /// The ordinal of the node's epoch. A sender with an older one should fetch the view.
    pub epoch: u64,
    /// The node's cluster time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The node's load.
    pub load: Load,
    /// One for each operation, in order.
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub results: Vec<Answer>,
    /// The request's buckets that the sender's certificate cannot write to.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>"
    )]
    pub read_only: Vec<u32>,
}

/// A node's load, which clients use to choose replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The number of running and queued operations.
    pub in_flight: u32,
    /// The recent mean time from arrival to answer, in microseconds.
    pub service_us: u32,
}

tagged! {
    /// The answer to one operation.
    pub enum Answer {
        /// The stored value or tombstone.
        Found(Record) = "found",
        /// The stored record's header, without the value.
        FoundHead(Head) = "found_head",
        /// The same with the value's length, only for a read that asks for it.
        FoundLength(Box<FoundLength>) = "found_length",
        /// Nothing is stored.
        Absent(Absent) = "absent",
        /// The answer to a read, or a refusal, for each key of a batch.
        FoundMany(FoundMany) = "found_many",
        /// The stored siblings.
        Siblings(SiblingsFound) = "siblings",
        /// The record, or a newer one, is stored.
        Written(Written) = "written",
        /// `Written` or a refusal for each record of a batch.
        WrittenMany(WrittenMany) = "written_many",
        /// The sibling is stored.
        DotAssigned(DotAssigned) = "minted",
        /// The replica lacks the version to touch, the compared record, or an accept's `held`
        /// value.
        Lacking(Lacking) = "lacking",
        /// A page of a scan.
        Page(Page) = "page",
        /// The replica's Paxos state, in answer to a register read or a successful prepare.
        Promise(Box<Promise>) = "promise",
        /// The register is accepted.
        Accepted(Accepted) = "accepted",
        /// The round was preempted by a higher ballot.
        Preempted(Preempted) = "outbid",
        /// A page of a streamed token range.
        Copied(Copied) = "copied",
        /// The answer to an anti-entropy question.
        Repair(RepairAnswer) = "repair",
        /// The agreed state of a strong key.
        Settled(Box<Settled>) = "settled",
        /// Whether a turn on a hot strong key has begun.
        Queued(Queued) = "queued",
        /// The operation was not performed.
        Refused(Refusal) = "refused",
    }
}

/// Nothing is stored under the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absent {
    /// Tombstones at or below this timestamp may have been purged.
    #[serde(default)]
    pub floor: crate::timestamp::Stamp,
}

/// The replica does not have the record that the operation refers to, and must be sent it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lacking {}

/// The record is merged, with the bucket's durability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The newer version that was already stored, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Version>,
    /// With `superseded`: whether the replica had stored the write's version before the newer one.
    /// Nodes before 0.8.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was_stored: Option<WasStored>,
}

/// Whether a replica has ever stored a version that is below the one that it stores now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WasStored {
    /// It has.
    Yes,
    /// It has not, and never will.
    No,
    /// It may have forgotten.
    Unsure,
}

impl Written {
    /// The answer of a replica that does not say whether it has ever stored the write.
    pub const fn new(superseded: Option<Version>) -> Self {
        Self {
            superseded,
            was_stored: None,
        }
    }
}

/// The reason why an operation was not performed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The kind, which determines how the sender reacts.
    pub kind: RefusalKind,
    /// A human-readable explanation.
    pub message: String,
    /// The time to wait before retrying, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
    /// The range's `closed` mark, if that is in the future. A write stamped above it is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<crate::timestamp::Stamp>,
    /// The node is recovering from a crash, for which it needs the other replicas.
    #[serde(default, skip_serializing_if = "is_false")]
    pub recovering: bool,
}

impl Refusal {
    /// A refusal without a retry delay.
    pub fn new(kind: RefusalKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            retry_after_ms: None,
            closed: None,
            recovering: false,
        }
    }

    /// The refusal of a new replica that will be ready shortly. The delay tells clients that
    /// retrying is worth it and loads no struggling node.
    pub fn unready() -> Self {
        const RETRY_MS: u32 = 10;
        let why = "this node is a new replica of the key and is not ready yet";
        Self {
            retry_after_ms: Some(RETRY_MS),
            ..Self::new(RefusalKind::Behind, why)
        }
    }

    /// The refusal of a node that may have lost acknowledged writes in a crash.
    pub fn recovering() -> Self {
        let why = "this node is recovering from a crash, and must first compare its data with the \
                   other replicas";
        Self {
            recovering: true,
            ..Self::new(RefusalKind::Behind, why)
        }
    }
}

named! {
    /// The kinds of [`Refusal`]. Unknown kinds decode as `Other`.
    pub enum RefusalKind {
        /// The key's replicas changed after the request's epoch: fetch the view and retry.
        StaleEpoch = "stale_epoch",
        /// The node does not know the request's epoch or bucket yet, or is not ready to serve the
        /// range: try another replica, or retry.
        Behind = "behind",
        /// The node is not a replica of the key: fetch the view.
        NotReplica = "not_owner",
        /// The bucket was deleted.
        UnknownBucket = "unknown_bucket",
        /// The bucket's mode does not support the operation.
        WrongMode = "wrong_mode",
        /// The timestamp or ballot is too far ahead of the node's clock, or that clock is skewed.
        SkewedClock = "skewed_clock",
        /// The key is empty or too long, or the value too long.
        TooLarge = "too_large",
        /// The record does not match its checksum.
        BadChecksum = "bad_checksum",
        /// The key's state does not allow the write: read it, then write with the returned context.
        Conflict = "conflict",
        /// The stored record is corrupt: try another replica.
        Corrupt = "damaged",
        /// A different register was accepted under the same ballot, which is a bug in the proposer.
        Contradiction = "contradiction",
        /// A hint or a drained record is older than the replica's `closed` mark: quarantine it.
        Closed = "closed",
        /// The node is overloaded: retry after the given delay.
        Overloaded = "overloaded",
        /// The disk is full: only deletes are accepted until an operator frees space.
        Full = "full",
        /// The request's budget ran out before the work began.
        TooLate = "too_late",
        /// The node is shutting down.
        Stopping = "stopping",
        /// The node's version is too old for the operation.
        Unsupported = "unsupported",
        /// The scope of the sender's certificate does not permit the operation.
        Forbidden = "forbidden",
        /// The nodes that a delegated operation needs did not answer: ask another replica.
        Unreachable = "unreachable",
        /// The write would grow a bucket that has reached its quota.
        Quota = "quota",
        /// A reason that this version does not know.
        Other = "other",
    }
    else Other
}

named! {
    /// The kinds of [`Failure`], each with its HTTP status.
    pub enum FailureKind {
        /// The request is malformed (400) or over a limit (413).
        InvalidInput = "InvalidInput",
        /// No certificate (401), or one whose role does not allow it (403).
        Unauthorized = "Unauthorized",
        /// The node is overloaded (503).
        Overloaded = "Overloaded",
        /// The request is for another cluster (421).
        WrongCluster = "WrongCluster",
        /// The object already exists, or is not in the expected state (409).
        Conflict = "Conflict",
        /// No quorum is reachable (503). The change may still be applied later.
        Unavailable = "Unavailable",
        /// No such path (404) or method (405).
        NotFound = "NotFound",
        /// An internal error on the node (500).
        Internal = "Internal",
    }
    else Internal
}

/// The body of an HTTP error response, which fails the whole request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The kind, which determines how the sender reacts.
    pub kind: FailureKind,
    /// A human-readable explanation, with what to do.
    pub message: String,
    /// The time to wait before retrying, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
}

/// A heartbeat between two nodes. The request and the reply have the same form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The cluster.
    pub cluster: ClusterId,
    /// The sender.
    pub node: NodeId,
    /// The number of the sender's epoch.
    pub epoch: u64,
    /// The sender's own wall clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The state of the sender's disk.
    #[serde(default = "disk_ok")]
    pub disk: DiskState,
    /// Whether the sender's clock is so skewed that it accepts no new writes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clock_off: bool,
    /// The hash of the sender's epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hash: EpochHash,
    /// The number of the epoch at which the sender's metadata log starts. Later ones were decided.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first: u64,
    /// The generation of the sender's epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
    /// The sender's store incarnation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreMark>,
    /// The store incarnation that the sender has recorded for the recipient.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<KnownStore>,
    /// The recipient's address: in a request the dialled one, and in a reply that in the view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_address: Option<String>,
    /// The highest feature level that the sender supports.
    #[serde(
        default = "crate::features::base",
        skip_serializing_if = "crate::features::is_base"
    )]
    pub feature_level: u32,
    /// The sender's repair lag behind the recipient.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_lag: Option<RepairLag>,
    /// Whether the sender is recovering ranges after a crash, and so counts in fewer quorums.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovering: bool,
    /// The sender's safe time, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safe_ms: Option<u64>,
    /// The random id of the sender's start. Only a reply to the same node id has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Incarnation>,
    /// The members that the sender replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "crate::bounded::list::<2, _, _>")]
    pub replaces: Vec<NodeId>,
    /// Whether the sender is about to stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopIntent>,
    /// The seconds since the sender started, during its first hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime_s: Option<u16>,
}

named! {
    /// How far a node is with a stop that it coordinates with its peers.
    pub enum StopIntent {
        /// It waits for its turn.
        Waiting = "waiting",
        /// It may stop at any moment.
        Claimed = "claimed",
    }
    else Claimed
}

/// A store incarnation, by which peers detect a wiped disk or a rollback to an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMark {
    /// A random id, chosen when the store was created.
    pub store: Incarnation,
    /// Increases after a start once all peers have replied, and then every few seconds while the
    /// store is in use and a peer can record it. 0 means that the store has never served.
    pub age: u64,
}

/// A peer's record of a node's store incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownStore {
    /// The node.
    pub node: NodeId,
    /// The first store that the node was seen with, at its greatest age.
    pub mark: StoreMark,
}

impl Heartbeat {
    /// The id of the epoch in effect on the sender.
    pub fn point(&self) -> EpochId {
        EpochId {
            generation: self.generation,
            number: self.epoch,
            hash: self.hash,
        }
    }
}

named! {
    /// How full a node's disk is.
    pub enum DiskState {
        /// There is enough free space.
        Ok = "ok",
        /// Space is low, so the node should not be assigned more data.
        Filling = "filling",
        /// The node accepts no new values.
        Full = "full",
        /// A state that this version does not know.
        Other = "other",
    }
    else Other
}

fn disk_ok() -> DiskState {
    DiskState::Ok
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn is_false(flag: &bool) -> bool {
    !*flag
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::Bucket;
    use crate::metadata::ordinal;
    use crate::placement::Table;
    use crate::view::{Members, Tip};

    #[test]
    fn a_request_is_ahead_of_a_view_that_lacks_its_epoch_or_one_of_its_buckets() {
        let view = View {
            cluster: ClusterId::default(),
            name: String::new(),
            seed: 0,
            epoch: 9,
            value_bytes_max: 0,
            members: Members::default(),
            table: Table::default(),
            buckets: [1, 4].map(|number| Bucket::new(number, "b")).into(),
            tip: Tip {
                generation: 1,
                next_bucket: 6,
                ..Tip::default()
            },
        };
        for (epoch, bucket, is_ahead) in [
            (ordinal(1, 9), 4, false),
            (ordinal(1, 10), 4, true),
            (ordinal(2, 1), 4, true),
            // Deleted buckets, of which the second was the newest.
            (ordinal(1, 9), 2, false),
            (ordinal(1, 9), 5, false),
            (ordinal(1, 9), 6, true),
            // An epoch that a forced reconfiguration abandoned.
            (ordinal(0, 10), 6, false),
        ] {
            let read = |bucket| Operation::Read(Read::new(bucket, Bytes::new()));
            let request = Request {
                cluster: view.cluster,
                epoch,
                budget_ms: 0,
                bulk: false,
                to: None,
                groups: false,
                operations: vec![Operation::Unknown, read(1), read(bucket)],
            };
            assert_eq!(request.is_ahead_of(&view), is_ahead, "{epoch}, {bucket}");
            let was_there = view.bucket(bucket).is_some() || view.had_bucket(bucket);
            assert_eq!(was_there, bucket != 6);
        }
    }
}
