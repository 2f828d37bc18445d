//! Anti-entropy between replicas, and the repair status that a node reports to operators.
//!
//! A replica pulls from each of its peers. It asks for the state of their shared ranges, narrows a
//! difference down with [`Parts`], finds the keys with [`List`], and gets them with [`Fetch`].
//! Within a large key group, it narrows the difference down further with [`Blocks`].
//! With many buckets, it first asks for their [`Versions`], and skips those that have not changed.
//! Before it closes a range, it asks other members for their [`Pending`] writes.
//! A former replica asks the current ones to [`Confirm`] its records before it deletes them.

pub mod status;

use crate::bounded;
use crate::hash::KeyHash;
use crate::ids::NodeId;
use crate::limits::{BUCKETS_MAX, PAGE_ENTRIES_MAX, REGIONS_MAX};
use crate::message::{is_default, is_false};
use crate::names::tagged;
use crate::rebalance::CopiedEntry;
use crate::timestamp::Stamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most ranges in one [`Ranges`] question.
pub const RANGES_MAX: usize = 2_048;
/// The most former replicas in one [`States`] answer.
pub const FORMERS_MAX: usize = 8_192;
/// The most keys in one [`Listed`] answer or [`Fetch`] question.
pub const KEYS_MAX: usize = PAGE_ENTRIES_MAX as usize;
/// The number of equal parts into which [`Parts`] divides a token range.
pub const FANOUT: usize = 32;

/// The keys of one bucket in one partition: the unit of comparison and purging.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, u32)", into = "(u32, u32)")]
pub struct RangeId {
    /// The bucket's number.
    pub bucket: u32,
    /// The partition's number.
    pub partition: u32,
}

impl From<(u32, u32)> for RangeId {
    fn from(fields: (u32, u32)) -> Self {
        let (bucket, partition) = fields;
        Self { bucket, partition }
    }
}

impl From<RangeId> for (u32, u32) {
    fn from(range: RangeId) -> Self {
        (range.bucket, range.partition)
    }
}

tagged! {
    /// An anti-entropy question. Only nodes may ask.
    pub enum RepairQuestion {
        /// Report the fingerprints and marks of whole ranges.
        Ranges(Ranges) = "ranges",
        /// Report the fingerprints of the parts of a token range.
        Parts(Parts) = "parts",
        /// List the keys of a token range, unless they match a digest.
        List(List) = "list",
        /// Send stored records.
        Fetch(Fetch) = "fetch",
        /// Report the writes that the node has yet to hand off. Any member answers.
        Pending(Ranges) = "pending",
        /// Report the versions of buckets.
        Versions(Buckets) = "versions",
        /// Confirm that records are stored durably.
        Confirm(Confirm) = "confirm",
        /// Report the fingerprints of runs of keys in a group. It requires a grouped bucket.
        Blocks(Blocks) = "blocks",
    }
}

tagged! {
    /// The answer to a [`RepairQuestion`].
    pub enum RepairAnswer {
        /// Answers [`Ranges`].
        States(States) = "states",
        /// Answers [`Parts`], in ring order.
        Fingerprints(Box<[u64; FANOUT]>) = "fingerprints",
        /// Answers [`List`].
        Listed(Listed) = "listed",
        /// Answers [`Fetch`].
        Fetched(Fetched) = "fetched",
        /// Answers [`RepairQuestion::Pending`].
        Pending(Pending) = "pending",
        /// Answers [`RepairQuestion::Versions`].
        Versions(Versions) = "versions",
        /// Answers [`Confirm`].
        Confirmed(Confirmed) = "confirmed",
        /// Answers [`Blocks`].
        Blocks(BlockFingerprints) = "blocks",
    }
}

/// Asks for the versions of buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buckets {
    /// Their numbers.
    #[serde(deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>")]
    pub buckets: Vec<u32>,
}

/// The versions of the requested buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// For each bucket, a hash that changes with the [`RangeState`] of any of its ranges on this
    /// node. It can be compared only with the same node's earlier answers.
    #[serde(deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>")]
    pub versions: Vec<u64>,
}

/// Asks for the state of ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// The partition count that the partition numbers refer to.
    pub partitions: u32,
    /// At most [`RANGES_MAX`].
    #[serde(deserialize_with = "bounded::list::<RANGES_MAX, _, _>")]
    pub ranges: Vec<RangeId>,
}

/// The state of the requested ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct States {
    /// The node's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// One per range. `None`: the node is not a current replica under the request's epoch.
    #[serde(deserialize_with = "bounded::list::<RANGES_MAX, _, _>")]
    pub states: Vec<Option<RangeState>>,
    /// The former replicas of those ranges that are moving, for a future replica to inherit.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<FORMERS_MAX, _, _>"
    )]
    pub formers: Vec<FormerReplica>,
    /// The regions to which the node has writes to forward.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REGIONS_MAX, _, _>"
    )]
    pub forwarding: Vec<Forwarding>,
}

/// The writes that a node is forwarding to one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarding {
    /// The region.
    pub region: String,
    /// When the node stored the oldest of them.
    pub oldest: Stamp,
    /// Its requests to that region have been failing.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stalled: bool,
}

/// A node that has lost a token range, and may not have drained it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FormerReplica {
    /// The node.
    pub node: NodeId,
    /// The first position.
    pub from: KeyHash,
    /// The last position.
    pub until: KeyHash,
    /// The epoch in which it lost the range, as requests state it.
    pub epoch: u64,
}

impl FormerReplica {
    /// Whether it lost a part of this token range.
    pub fn meets(&self, token_range: (KeyHash, KeyHash)) -> bool {
        let (from, until) = token_range;
        self.from <= until && from <= self.until
    }
}

/// The writes that a node has yet to hand to their replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The node's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// For each requested range, the oldest timestamp among its hints that are not quarantined.
    /// `None`: there are none. Zero: the node cannot tell.
    #[serde(deserialize_with = "bounded::list::<RANGES_MAX, _, _>")]
    pub hints: Vec<Option<Stamp>>,
    /// The first and last position of every token range that the node has yet to drain.
    #[serde(deserialize_with = "bounded::list::<RANGES_MAX, _, _>")]
    pub draining: Vec<(KeyHash, KeyHash)>,
}

impl Pending {
    /// Whether the node has yet to drain a part of this token range.
    pub fn drains(&self, token_range: (KeyHash, KeyHash)) -> bool {
        let (from, until) = token_range;
        let mut draining = self.draining.iter();
        draining.any(|(first, last)| *first <= until && from <= *last)
    }
}

/// One replica's state of one range. The marks are durable, and the fingerprint is at least as
/// recent as the marks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "PackedState", into = "PackedState")]
pub struct RangeState {
    /// `None` while the replica is still indexing the range.
    pub fingerprint: Option<u64>,
    /// The replica accepts no new write at or below this timestamp.
    pub closed: Stamp,
    /// The replica has every write at or below this timestamp that any replica accepted.
    pub merged: Stamp,
    /// The replica may have purged tombstones at or below this timestamp.
    pub floor: Stamp,
    /// The replica still holds records that its floor allows it to purge.
    pub purging: bool,
    /// The replica may have lost acknowledged writes or marks, and has not yet recovered them.
    pub recovering: bool,
    /// The range has 1,024 × 2^`depth` leaves. It is below 32.
    pub depth: u8,
}

/// A state is sent for every shared range every few seconds, so it travels without field names.
/// `merged` and `floor` are distances below `closed`, which are usually zero.
type PackedState = (Option<u64>, Stamp, u64, u64, u8);
const PURGING: u8 = 1;
const RECOVERING: u8 = 1 << 1;
/// The depth is in the upper five bits of the flags.
const DEPTH_SHIFT: u8 = 3;

impl From<PackedState> for RangeState {
    fn from(fields: PackedState) -> Self {
        let (fingerprint, closed, merged, floor, flags) = fields;
        Self {
            fingerprint,
            closed,
            merged: Stamp(closed.0.saturating_sub(merged)),
            floor: Stamp(closed.0.saturating_sub(floor)),
            purging: flags & PURGING != 0,
            recovering: flags & RECOVERING != 0,
            depth: flags >> DEPTH_SHIFT,
        }
    }
}

impl From<RangeState> for PackedState {
    fn from(state: RangeState) -> Self {
        let below = |mark: Stamp| state.closed.0.saturating_sub(mark.0);
        let flags = (u8::from(state.purging) * PURGING)
            | (u8::from(state.recovering) * RECOVERING)
            | (state.depth << DEPTH_SHIFT);
        let merged = below(state.merged);
        let floor = below(state.floor);
        (state.fingerprint, state.closed, merged, floor, flags)
    }
}

/// Asks for the fingerprints of the [`FANOUT`] equal parts of a token range within a partition.
/// Each part must be a run of whole leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    /// The bucket's number.
    pub bucket: u32,
    /// The first position.
    pub from: KeyHash,
    /// The last position.
    pub until: KeyHash,
}

/// Asks for the fingerprints of runs of keys in one key group, as far as the replica has them in
/// memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks {
    /// The bucket's number.
    pub bucket: u32,
    /// The group's position.
    pub position: KeyHash,
    /// Every run begins after this storage key. Empty: at the start of the group.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub after: Bytes,
    /// The last storage key of each run, in ascending order. Empty: the end of the group.
    #[serde(deserialize_with = "bounded::list::<FANOUT, _, _>")]
    pub ends: Vec<Bytes>,
}

/// The fingerprints of the requested runs of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockFingerprints {
    /// One per run. `None`: the replica cannot tell without reading.
    #[serde(deserialize_with = "bounded::list::<FANOUT, _, _>")]
    pub fingerprints: Vec<Option<u64>>,
}

/// Asks for the keys of a token range within one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The bucket's number.
    pub bucket: u32,
    /// The first position.
    pub from: KeyHash,
    /// The last position.
    pub until: KeyHash,
    /// List only keys after this storage key. Empty: from the first position.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub after: Bytes,
    /// List only keys up to this storage key. Empty: up to the last position.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub last: Bytes,
    /// The fingerprint of the asker's records there. If it matches, no keys are listed.
    pub digest: u64,
    /// The asker is recovering from a crash, which has the priority of a rebuild.
    #[serde(default, skip_serializing_if = "is_false")]
    pub recovering: bool,
}

/// One page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// In storage key order, without records that the replica is about to purge.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub keys: Vec<ListedKey>,
    /// The storage key at which the page ends. `None`: it extends to the last position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Bytes>,
    /// The bytes that the replica read for the page.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_bytes: u32,
}

/// A key, and enough of its record to decide whether to fetch it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKey {
    /// The storage key.
    pub key: Bytes,
    /// The record's fingerprint.
    pub digest: u64,
    /// The version's timestamp in an `lww` bucket, and otherwise zero.
    pub stamp: Stamp,
    /// The timestamp of a later renewal, or of the newest sibling. Otherwise zero.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changed: Stamp,
    /// The record has no value, so a replica with a full disk can still accept it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub empty: bool,
}

/// Asks whether a replica has the asker's records of a token range within one partition.
///
/// It covers only intact `lww` and `strong` records that have no separate value. The answer waits
/// until they are durable, also in an `async` bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirm {
    /// The bucket's number.
    pub bucket: u32,
    /// The first position.
    pub from: KeyHash,
    /// The last position.
    pub until: KeyHash,
    /// The most records that the replica reads. It never reads more than [`KEYS_MAX`].
    pub records_max: u32,
    /// The XOR of the fingerprints of the asker's records.
    pub digest: u64,
}

/// The records that a replica has stored durably.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmed {
    /// The digest matches, so it has all of the asker's.
    pub all: bool,
    /// Otherwise, the fingerprints of those that it has read.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub fingerprints: Vec<u64>,
}

/// Asks for stored records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// Storage keys, at most [`KEYS_MAX`].
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub keys: Vec<Bytes>,
    /// The answer ends with the record that reaches this size.
    pub bytes_max: u32,
    /// The asker is recovering from a crash, which has the priority of a rebuild.
    #[serde(default, skip_serializing_if = "is_false")]
    pub recovering: bool,
}

/// Stored records, unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fetched {
    /// The number of requested keys that this answer covers, from the first.
    pub count: u32,
    /// The records of those keys. An absent key has none.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub entries: Vec<CopiedEntry>,
    /// The keys that the replica could not read, or does not replicate.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<KEYS_MAX, _, _>"
    )]
    pub failed: Vec<Bytes>,
}

impl RepairAnswer {
    /// The bytes of records that were read for it.
    pub fn read_bytes(&self) -> usize {
        match self {
            Self::Listed(listed) => listed.read_bytes as usize,
            Self::Fetched(_) => self.bytes(),
            _ => 0,
        }
    }

    /// The approximate encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        const STATE_BYTES: usize = 24;
        const NAMES_BYTES: usize = 48;
        match self {
            Self::States(states) => {
                STATE_BYTES * states.states.len() + 2 * NAMES_BYTES * states.formers.len()
            }
            Self::Pending(pending) => 9 * pending.hints.len() + 19 * pending.draining.len(),
            Self::Versions(answer) => 9 * answer.versions.len(),
            Self::Fingerprints(_) => 9 * FANOUT,
            Self::Confirmed(answer) => 9 * answer.fingerprints.len(),
            Self::Blocks(answer) => 9 * answer.fingerprints.len(),
            Self::Listed(listed) => listed.keys.iter().map(|k| NAMES_BYTES + k.key.len()).sum(),
            Self::Fetched(fetched) => fetched.entries.iter().map(CopiedEntry::bytes).sum(),
            Self::Unknown => 0,
        }
    }
}

impl RepairQuestion {
    /// Whether it reads records for a crash recovery.
    pub fn is_for_recovery(&self) -> bool {
        matches!(
            self,
            Self::List(List { recovering, .. }) | Self::Fetch(Fetch { recovering, .. })
                if *recovering
        )
    }

    /// The bytes that answering it is expected to read from disk, for throttling.
    pub fn cost_bytes(&self) -> usize {
        const LIST_BYTES: usize = 16 << 10;
        match self {
            Self::List(_) | Self::Confirm(_) => LIST_BYTES,
            Self::Fetch(fetch) => fetch.bytes_max.min(crate::limits::PAGE_BYTES_MAX) as usize,
            Self::Ranges(_)
            | Self::Parts(_)
            | Self::Blocks(_)
            | Self::Pending(_)
            | Self::Versions(_)
            | Self::Unknown => 0,
        }
    }
}
