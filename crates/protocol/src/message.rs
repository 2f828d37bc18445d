//! What clients ask of servers, and what servers answer.
//!
//! Messages are MessagePack maps with names as keys. A field that is not known is ignored, an
//! operation that is not known is refused by itself, so old and new versions serve together.

use crate::batch::{FoundMany, ReadMany, WriteMany, WrittenMany};
use crate::bounded;
use crate::delegate::{Pull, Settle, Settled};
use crate::features;
use crate::ids::{ClusterId, EpochHash, Incarnation, NodeId};
use crate::key_queue::{Queue, Queued};
use crate::limits::{OPERATIONS_MAX, OWNERS_MAX};
use crate::metadata::{EpochId, generation_of};
use crate::names::{named, tagged};
use crate::rebalance::{Copied, CopyArc};
use crate::record::{Expiry, Head, Record, Version};
use crate::register::message::{Accept, Accepted, Learn, Outbid, Prepare, Promise, ReadRegister};
use crate::repair::status::RepairLag;
use crate::repair::{RepairAnswer, RepairQuestion};
use crate::scan::{Page, Scan};
use crate::siblings::message::{Compare, Found as SiblingsFound, Merge, Mint, Minted, Spread};
use crate::view::View;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One request: operations on any keys, answered in one reply in the same order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The cluster that the sender means; a server of another one refuses.
    pub cluster: ClusterId,
    /// The ordinal of the epoch that the sender chose the owners by.
    pub epoch: u64,
    /// How long the sender still waits, in milliseconds from arrival. What is older is dropped.
    pub budget_ms: u32,
    /// At most [`OPERATIONS_MAX`], as [`Operation::count`] counts them.
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub operations: Vec<Operation>,
}

/// A request of operations that lie elsewhere. Its bytes are those of a [`Request`] of the same.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct RequestOf<'a> {
    /// As there.
    pub cluster: ClusterId,
    /// As there.
    pub epoch: u64,
    /// As there.
    pub budget_ms: u32,
    /// As there.
    pub operations: &'a [&'a Operation],
}

impl Request {
    /// Whether it is about an epoch, or about a bucket, of which a server with this view has not
    /// heard yet. Numbers of buckets count within one generation only: a recovery may have given up
    /// those of an earlier one.
    pub fn is_ahead_of(&self, view: &View) -> bool {
        let mut buckets = self.operations.iter().filter_map(Operation::bucket);
        let is_outdated = generation_of(self.epoch) < view.tip.generation;
        self.epoch > view.ordinal()
            || !is_outdated && buckets.any(|number| view.is_bucket_to_come(number))
    }
}

tagged! {
    /// One question, mostly about one key.
    pub enum Operation {
        /// What is stored.
        Read(Read) = "read",
        /// The same of many keys.
        ReadMany(ReadMany) = "read_many",
        /// Merge this record into what is stored.
        Write(Write) = "write",
        /// The same of many keys.
        WriteMany(WriteMany) = "write_many",
        /// Keep this record for owners that could not be reached.
        Hint(Hint) = "hint",
        /// Set when what is stored expires.
        Touch(Touch) = "touch",
        /// What is stored in an arc.
        Scan(Scan) = "scan",
        /// Store one of possibly many concurrent values.
        Mint(Mint) = "mint",
        /// Merge concurrent values, or what was seen of them.
        Merge(Merge) = "merge",
        /// Whether concurrent values are the same.
        Compare(Compare) = "compare",
        /// Every owner has what was minted.
        Spread(Spread) = "spread",
        /// What was promised and accepted.
        ReadRegister(ReadRegister) = "read_register",
        /// Promise this ballot.
        Prepare(Prepare) = "prepare",
        /// Accept this register.
        Accept(Box<Accept>) = "accept",
        /// Take what another owner accepted.
        Learn(Box<Learn>) = "learn",
        /// All that is held in an arc, for one who is to own it: between servers only.
        CopyArc(CopyArc) = "copy_arc",
        /// An anti-entropy question: between servers only.
        Repair(RepairQuestion) = "repair",
        /// Read repair for a read-only client.
        Pull(Pull) = "pull",
        /// A strong read for a read-only client.
        Settle(Settle) = "settle",
        /// Wait for a turn on a hot strong key, or end one.
        Queue(Queue) = "queue",
    }
}

impl Operation {
    /// For how many operations it stands: one, or one for each of its keys.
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

    /// The number of the bucket that it is about, if it is about one.
    pub fn bucket(&self) -> Option<u32> {
        match self {
            Self::Read(Read { bucket, .. })
            | Self::ReadMany(ReadMany { bucket, .. })
            | Self::Write(Write { bucket, .. })
            | Self::WriteMany(WriteMany { bucket, .. })
            | Self::Hint(Hint { bucket, .. })
            | Self::Touch(Touch { bucket, .. })
            | Self::Scan(Scan { bucket, .. })
            | Self::Mint(Mint { bucket, .. })
            | Self::Merge(Merge { bucket, .. })
            | Self::Compare(Compare { bucket, .. })
            | Self::Spread(Spread { bucket, .. })
            | Self::ReadRegister(ReadRegister { bucket, .. })
            | Self::Pull(Pull { bucket, .. })
            | Self::Queue(Queue { bucket, .. })
            | Self::Settle(Settle { bucket, .. })
            | Self::Prepare(Prepare { bucket, .. }) => Some(*bucket),
            Self::Accept(accept) => Some(accept.bucket),
            Self::Learn(learn) => Some(learn.bucket),
            Self::CopyArc(_) | Self::Repair(_) | Self::Unknown => None,
        }
    }
}

/// Asks what is stored under a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Answer with the head only.
    #[serde(default, skip_serializing_if = "is_false")]
    pub head_only: bool,
    /// Answer with the head only where the value has more bytes than this: another server is asked
    /// for the whole of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes_max: Option<u32>,
    /// Answer from what is kept for owners that could not be reached, too, be the server an owner
    /// or not.
    #[serde(default, skip_serializing_if = "is_false")]
    pub hinted: bool,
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
        }
    }
}

/// Merges a record into what is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// First hand, or brought again.
    pub source: Source,
    /// The record.
    pub record: Record,
    /// The record has expired so long ago that nobody has its value any more: its head stands for
    /// it, and is brought again only.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gone: bool,
    /// Store a forwarding hint with it. The node then sends the key's record to the other replicas
    /// of its region if the source is a handoff, and otherwise to one replica of each other region.
    /// Only sent from feature level [`features::REGIONS`] on.
    #[serde(default, skip_serializing_if = "is_false")]
    pub forward: bool,
}

/// Keeps a record until owners that could not be reached are back; the server that keeps it owns no
/// such key itself, or owns it and keeps the record beside its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hint {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Owners that are to get the record, each once, at least one.
    #[serde(deserialize_with = "bounded::list::<OWNERS_MAX, _, _>")]
    pub owners: Vec<NodeId>,
    /// First hand while no owner has taken the record.
    pub source: Source,
    /// The record.
    pub record: Record,
}

/// Sets when a record expires, if it still is of this version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Touch {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// What the expiry was made for.
    pub version: Version,
    /// The expiry.
    pub expiry: Expiry,
    /// Store a forwarding hint with it, as for [`Write::forward`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forward: bool,
}

named! {
    /// Where a write comes from; only first-hand stamps are checked against the server's clock.
    pub enum Source {
        /// From the client that made the record.
        FirstHand = "first_hand",
        /// Brought by a reader that saw it elsewhere.
        Repair = "repair",
        /// From a hint or a former replica. If it is too late, the refusal is
        /// [`RefusalKind::Closed`]. Only sent from feature level [`features::PURGE`] on.
        Handoff = "handoff",
    }
}

impl Source {
    /// The source of hint deliveries and drained records under a view.
    pub fn of_handoff(view: &View) -> Self {
        match view.feature_level() >= features::PURGE {
            true => Self::Handoff,
            false => Self::Repair,
        }
    }
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The server that answers.
    pub node: NodeId,
    /// The ordinal of the server's epoch; a sender with an older one should fetch the view.
    pub epoch: u64,
    /// The server's cluster time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// How busy the server is.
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

/// How busy a server is, for the choice of replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Operations that it is working on or has queued.
    pub in_flight: u32,
    /// Its recent mean time from arrival to answer, in microseconds.
    pub service_us: u32,
}

tagged! {
    /// The answer to one operation.
    pub enum Answer {
        /// This is stored: a value, or a tombstone.
        Found(Record) = "found",
        /// This is stored; the value was not asked for.
        FoundHead(Head) = "found_head",
        /// Nothing is stored.
        Absent(Absent) = "absent",
        /// One of these three, or a refusal, for each of many keys.
        FoundMany(FoundMany) = "found_many",
        /// Concurrent values are stored.
        Siblings(SiblingsFound) = "siblings",
        /// The record is stored, or something newer is.
        Written(Written) = "written",
        /// That, or a refusal, for each of many records.
        WrittenMany(WrittenMany) = "written_many",
        /// The value is stored beside or in place of others.
        Minted(Minted) = "minted",
        /// The version that was to be touched, the record compared with, or the value that an
        /// accept refers to is not stored.
        Lacking(Lacking) = "lacking",
        /// A part of an arc.
        Page(Page) = "page",
        /// What was promised and accepted: the answer to a read, and a promise given.
        Promise(Box<Promise>) = "promise",
        /// The register is accepted.
        Accepted(Accepted) = "accepted",
        /// A higher ballot was promised before.
        Outbid(Outbid) = "outbid",
        /// A part of an arc, as it is stored.
        Copied(Copied) = "copied",
        /// The answer to an anti-entropy question.
        Repair(RepairAnswer) = "repair",
        /// The agreed state of a strong key.
        Settled(Box<Settled>) = "settled",
        /// Whether a turn on a hot strong key has begun.
        Queued(Queued) = "queued",
        /// Nothing was done.
        Refused(Refusal) = "refused",
    }
}

/// Nothing is stored under the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absent {
    /// What was at or below this stamp may have been deleted and forgotten.
    #[serde(default)]
    pub floor: crate::clock::Stamp,
}

/// A touch found nothing to set, or a comparison a difference: the record must come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lacking {}

/// The record is merged, and durable as the bucket asks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The newer version that was stored already, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Version>,
}

/// Why nothing was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// What the sender should do about it.
    pub kind: RefusalKind,
    /// For people.
    pub message: String,
    /// When to come back, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
    /// The range's `closed` mark, if that is in the future. A write stamped above it is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<crate::clock::Stamp>,
    /// The node is recovering from a crash, for which it needs the other replicas.
    #[serde(default, skip_serializing_if = "is_false")]
    pub recovering: bool,
}

impl Refusal {
    /// A refusal without a time to come back.
    pub fn new(kind: RefusalKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            retry_after_ms: None,
            closed: None,
            recovering: false,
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
    /// Kinds of refusal. What a newer server says and this version does not know is `Other`.
    pub enum RefusalKind {
        /// The key's owners changed after the request's epoch: fetch the view, start again.
        StaleEpoch = "stale_epoch",
        /// The server has not yet learned of the request's epoch, or of the bucket, or is not yet
        /// ready to own what it is to own: ask another, or again.
        Behind = "behind",
        /// The server does not own the key: fetch the view.
        NotOwner = "not_owner",
        /// The bucket was deleted.
        UnknownBucket = "unknown_bucket",
        /// The bucket's mode does not take such an operation.
        WrongMode = "wrong_mode",
        /// The stamp or ballot is too far ahead of the server's clock, or that clock is off.
        SkewedClock = "skewed_clock",
        /// The key is empty or too long, or the value too long.
        TooLarge = "too_large",
        /// The record does not match its checksum.
        BadChecksum = "bad_checksum",
        /// What is stored under the key does not allow it: read it, then write with what was read.
        Conflict = "conflict",
        /// What is stored under the key is damaged; ask another owner.
        Damaged = "damaged",
        /// Another register was accepted under this very ballot: a fault of its proposer.
        Contradiction = "contradiction",
        /// A hint or a drained record is older than the replica's `closed` mark: quarantine it.
        Closed = "closed",
        /// Too much to do: come back after the time given.
        Overloaded = "overloaded",
        /// No room on disk: deletes are taken, and nothing else until an operator makes room.
        Full = "full",
        /// The sender had stopped waiting before the work began.
        TooLate = "too_late",
        /// The server stops.
        Stopping = "stopping",
        /// The server does not know such an operation: it is older.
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
    /// Kinds of error that answer a whole request, in the body of an HTTP status other than 200.
    pub enum FailureKind {
        /// The request is malformed (400) or over a limit (413).
        InvalidInput = "InvalidInput",
        /// No certificate (401), or one whose role does not allow it (403).
        Unauthorized = "Unauthorized",
        /// Too much to do (503).
        Overloaded = "Overloaded",
        /// Another cluster is meant (421).
        WrongCluster = "WrongCluster",
        /// What is to be changed is there already, or is not as the sender thinks (409).
        Conflict = "Conflict",
        /// Too few servers answer that have to agree (503). It may be done later all the same.
        Unavailable = "Unavailable",
        /// No such path (404) or method (405).
        NotFound = "NotFound",
        /// The server's own fault (500).
        Internal = "Internal",
    }
    else Internal
}

/// The body of an answer that refuses a whole request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What the sender should do about it.
    pub kind: FailureKind,
    /// For people: what was wrong and what to do.
    pub message: String,
    /// When to come back, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
}

/// What one server tells another when they meet, and at times after: both ask and answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster.
    pub cluster: ClusterId,
    /// Who speaks.
    pub node: NodeId,
    /// The number of its epoch.
    pub epoch: u64,
    /// xxh3 of its encoded view. Servers with the same epoch may differ in where they know others
    /// to be.
    pub view_digest: u64,
    /// Its own wall clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// How much room it has on disk.
    #[serde(default = "disk_ok")]
    pub disk: DiskState,
    /// Whether its clock is so far off its peers' that it takes no new writes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clock_off: bool,
    /// The hash of its epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hash: EpochHash,
    /// The number of the epoch that its chain begins with: what follows was decided.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first: u64,
    /// The generation of its epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
    /// The data that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreMark>,
    /// The data that it knows the one to have had whom it speaks to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<KnownStore>,
    /// Where it would look for the one whom it speaks to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_address: Option<String>,
    /// The highest feature level that the sender supports.
    #[serde(
        default = "crate::features::base",
        skip_serializing_if = "crate::features::is_base"
    )]
    pub feature_level: u32,
    /// Its repair lag behind the node that it speaks to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_lag: Option<RepairLag>,
    /// Whether it is recovering ranges after a crash, and so counts in fewer quorums.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovering: bool,
    /// Its safe time, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safe_ms: Option<u64>,
}

/// What tells the data of a member from any other that it may have had: an empty disk, or a copy
/// of earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMark {
    /// Drawn when the store was made.
    pub store: Incarnation,
    /// Grows after a start once all others have spoken, and every few seconds while the store is in
    /// use and somebody hears of it. 0: it has answered nobody yet.
    pub age: u64,
}

/// What somebody knows of a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownStore {
    /// The member.
    pub node: NodeId,
    /// The first store that it was seen with, at its greatest age.
    pub mark: StoreMark,
}

impl Hello {
    /// The epoch that it acts under.
    pub fn point(&self) -> EpochId {
        EpochId {
            generation: self.generation,
            number: self.epoch,
            hash: self.hash,
        }
    }
}

named! {
    /// How much room a server has on disk.
    pub enum DiskState {
        /// Enough.
        Ok = "ok",
        /// Little: it should be given no more data than it has.
        Filling = "filling",
        /// None: it takes no new values.
        Full = "full",
        /// A state that this version does not know.
        Other = "other",
    }
    else Other
}

fn disk_ok() -> DiskState {
    DiskState::Ok
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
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
            // Deleted, the second as the newest.
            (ordinal(1, 9), 2, false),
            (ordinal(1, 9), 5, false),
            (ordinal(1, 9), 6, true),
            // Given up by a recovery.
            (ordinal(0, 10), 6, false),
        ] {
            let read = |bucket| Operation::Read(Read::new(bucket, Bytes::new()));
            let request = Request {
                cluster: view.cluster,
                epoch,
                budget_ms: 0,
                operations: vec![Operation::Unknown, read(1), read(bucket)],
            };
            assert_eq!(request.is_ahead_of(&view), is_ahead, "{epoch}, {bucket}");
            let was_there = view.bucket(bucket).is_some() || view.had_bucket(bucket);
            assert_eq!(was_there, bucket != 6);
        }
    }
}
