//! The metadata log on the wire: the epoch records that lead from one view to the next, the
//! messages with which nodes decide them, and the commands that change buckets.
//!
//! A record is identified by its hash, so its bytes must be identical on every node. It therefore
//! travels as bytes, and a node rejects bytes that it would not have encoded the same way. As a
//! result, a record with a field that only a newer version knows stops an older node, which would
//! otherwise continue with a different view.

mod lists;
pub mod recovery;

use crate::auto_remove::AutoRemoveChange;
use crate::ballot::Ballot;
use crate::bounded;
use crate::bucket::Bucket;
use crate::bucket_move::{BucketLayout, CancelMove, MoveBucket};
use crate::bucket_settings::ConfigureBucket;
use crate::codec::{self, DecodeError};
use crate::disk::DiskSpace;
use crate::erasure::{Cleanup, EraseDeleted, Erased};
use crate::group::BucketGroups;
use crate::ids::{ChangeId, ClusterId, EpochHash, NodeId};
use crate::level::Level;
use crate::limits::{
    BUCKET_CHANGES_MAX, EPOCH_BYTES_MAX, EPOCH_NUMBER_MAX, EPOCHS_MAX, GENERATION_MAX, JOINT_MAX,
    LIST_CHANGES_MAX, MEMBER_CHANGES_MAX, VOTERS_MAX,
};
use crate::metadata::recovery::{LogPosition, Seal};
use crate::names::tagged;
use crate::regions::{AllowedRegions, BucketRegions};
use crate::revocation::Revoke;
use crate::size_limit::BucketLimit;
use crate::view::{Member, MemberState, View};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

pub use lists::{ListChange, NextList, Step};

/// Identifies an epoch: a position in the metadata log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EpochId {
    /// The number of forced reconfigurations up to this epoch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The epoch's number, one more than that of the previous epoch.
    pub number: u64,
    /// The hash that identifies the epoch's content and history.
    pub hash: EpochHash,
}

impl EpochId {
    /// A number that orders all epochs: by generation, then by epoch number.
    pub fn ordinal(self) -> u64 {
        ordinal(self.generation, self.number)
    }
}

/// The number of low bits of an ordinal that hold the epoch number.
const NUMBER_BITS: u32 = EPOCH_NUMBER_MAX.count_ones();

/// Orders epochs by generation, then by number. A forced reconfiguration continues from the newest
/// surviving epoch, so it may reuse the numbers of lost ones. In generation 0, the ordinal equals
/// the number.
pub fn ordinal(generation: u64, number: u64) -> u64 {
    let generation = generation.min(GENERATION_MAX);
    generation << NUMBER_BITS | number.min(EPOCH_NUMBER_MAX)
}

/// The generation of the epoch that has this ordinal.
pub fn generation_of(ordinal: u64) -> u64 {
    ordinal >> NUMBER_BITS
}

/// The number of the epoch that has this ordinal.
pub fn number_of(ordinal: u64) -> u64 {
    ordinal & EPOCH_NUMBER_MAX
}

/// One entry of the metadata log: the changes since the previous epoch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EpochRecord {
    /// The number of forced reconfigurations up to this epoch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// One more than the previous epoch's number.
    pub number: u64,
    /// The hash of the previous epoch.
    pub before: EpochHash,
    /// The one, three or five metadata voters that decide the next epoch. Empty if unchanged.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<VOTERS_MAX, _, _>"
    )]
    #[serde(rename = "keepers")]
    pub voters: Vec<NodeId>,
    /// Lets the requester recognize that its change was applied.
    pub change: ChangeId,
    /// Changes of buckets, in order.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<BUCKET_CHANGES_MAX, _, _>"
    )]
    pub buckets: Vec<BucketChange>,
    /// Changes of members, in order.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<MEMBER_CHANGES_MAX, _, _>"
    )]
    pub members: Vec<MemberChange>,
    /// Changes of preference lists, in order. They apply after the changes of members.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "lists")]
    pub lists: Vec<ListChange>,
    /// Doubles the number of partitions, before the other changes to the table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubles: bool,
    /// The new maximum replication factor, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub list_length: Option<u8>,
    /// The cluster's feature level from this epoch on, if it rises. Above the base level, a record
    /// that admits a node must state it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u32>,
    /// A certificate that is revoked from this epoch on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoke: Option<Box<Revoke>>,
    /// A change to the settings of automatic removal, or a decision of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_remove: Option<Box<AutoRemoveChange>>,
    /// The regions in which nodes may join from this epoch on, if they change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_regions: Option<Box<AllowedRegions>>,
}

tagged! {
    /// A change to one node, in an epoch record.
    pub enum MemberChange {
        /// The node becomes a member, without any partitions yet.
        Joined(Member) = "joined",
        /// The node's settings change.
        Set(MemberSettings) = "set",
        /// The node, which no longer holds any partitions, is removed.
        Left(MemberGone) = "left",
    }
}

/// The new values of all of a member's mutable settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSettings {
    /// The member.
    pub id: NodeId,
    /// Host and port that clients and peers connect to.
    pub address: String,
    /// Its share of the data, relative to the others', at least 1.
    pub capacity: u32,
    /// Its failure domain.
    #[serde(default)]
    pub zone: String,
    /// Its state. A member never returns to `Joining`.
    pub state: MemberState,
}

/// A removed member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberGone {
    /// The member.
    pub id: NodeId,
}

/// Identifies one move: a partition in a particular joint configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPlace {
    /// The partition.
    pub partition: u32,
    /// The epoch that set the joint configuration, which distinguishes it from earlier moves.
    pub since: u64,
}

tagged! {
    /// A change to one bucket, in an epoch record.
    pub enum BucketChange {
        /// The bucket is created.
        Created(Bucket) = "created",
        /// Its settings change.
        Set(BucketDefaults) = "set",
        /// It is deleted. Its number is never reused.
        Deleted(BucketGone) = "deleted",
        /// Its grace period changes.
        Grace(BucketGrace) = "grace",
        /// Its size limit changes.
        Limit(BucketLimit) = "limit",
        /// Its home regions change.
        Regions(BucketRegions) = "regions",
        /// It starts to [move](crate::bucket_move), or its cancelled move resumes.
        Move(BucketLayout) = "move",
        /// Its move is cancelled.
        CancelMove(BucketGone) = "cancel_move",
        /// Its move ends, and it is erased from the regions that it has left.
        EndMove(BucketGone) = "end_move",
        /// All deleted buckets are to be [erased](crate::erasure).
        EraseDeleted(EraseDeleted) = "erase_deleted",
        /// An erasure has finished.
        Erased(Erased) = "erased",
        /// It is created with key groups, or their limit changes.
        Groups(BucketGroups) = "groups",
    }
}

/// A bucket's new grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketGrace {
    /// The bucket.
    pub number: u32,
    /// The grace period, in milliseconds.
    pub grace_ms: u64,
}

/// The new values of a bucket's default levels and TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketDefaults {
    /// The bucket.
    pub number: u32,
    /// The default consistency level of reads.
    pub read_level: Level,
    /// The default consistency level of writes.
    pub write_level: Level,
    /// The default TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A bucket that is deleted, or whose move is cancelled or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketGone {
    /// The bucket.
    pub number: u32,
}

impl EpochRecord {
    /// Encodes the record. The hash of these bytes identifies it.
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// If it is malformed, exceeds a limit, or contains anything that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::limit("bytes", bytes.len(), EPOCH_BYTES_MAX)?;
        let record: Self = codec::decode(bytes)?;
        codec::no_more("keepers", record.voters.len(), VOTERS_MAX)?;
        codec::no_more("changes", record.buckets.len(), BUCKET_CHANGES_MAX)?;
        codec::no_more("members", record.members.len(), MEMBER_CHANGES_MAX)?;
        codec::no_more("lists", record.lists.len(), LIST_CHANGES_MAX)?;
        if record.encode() != bytes {
            let why =
                "the epoch record is not in this version's encoding: a newer version wrote it";
            return Err(DecodeError::Malformed(why.into()));
        }
        Ok(record)
    }

    /// The id of the epoch that the record creates.
    pub fn point(&self) -> EpochId {
        EpochId {
            generation: self.generation,
            number: self.number,
            hash: hash(&self.encode()),
        }
    }
}

/// Hashes an encoded record or first view. The hash distinguishes records among nodes that trust
/// each other, and does not protect against forgery.
pub fn hash(bytes: &[u8]) -> EpochHash {
    EpochHash(xxh3_128(bytes).to_be_bytes())
}

/// A request from one node to another about the metadata log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetadataRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The question.
    pub question: MetadataQuestion,
}

tagged! {
    /// The question in a [`MetadataRequest`].
    pub enum MetadataQuestion {
        /// Delivers decided records, which the node appends if they continue its log.
        Offer(Offer) = "offer",
        /// Asks for a promise to reject lower ballots.
        Prepare(Prepare) = "prepare",
        /// Proposes a record.
        Accept(Accept) = "accept",
        /// Asks for rebalance progress.
        Copies(Copies) = "copies",
        /// Fences the node for a forced reconfiguration, and asks for its log head.
        Seal(Seal) = "seal",
    }
}

/// Asks a node which of its incoming partitions it has finished streaming.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {}

/// Consecutive decided records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The records. An empty list only asks for the log head.
    #[serde(deserialize_with = "bounded::list::<EPOCHS_MAX, _, _>")]
    pub records: Vec<Bytes>,
    /// The last epoch that a majority of its own voters has, and that may therefore take effect.
    pub settled: u64,
    /// The hash of that epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hash: EpochHash,
    /// The generation of the sender's log head, to which the records lead.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
}

impl Offer {
    /// An offer from a node whose log head is `newest`, and that knows `settled` may take effect.
    pub fn new(records: Vec<Bytes>, settled: EpochId, newest: EpochId) -> Self {
        Self {
            records,
            settled: settled.number,
            hash: settled.hash,
            generation: newest.generation,
        }
    }

    /// An offer that only asks for the log head.
    pub fn question() -> Self {
        Self::new(Vec::new(), EpochId::default(), EpochId::default())
    }
}

/// Phase 1 of a Paxos round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// The epoch whose successor is to be decided.
    pub of: EpochId,
    /// The round.
    pub ballot: Ballot,
}

/// Phase 2 of a Paxos round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accept {
    /// The epoch whose successor is to be decided.
    pub of: EpochId,
    /// The round.
    pub ballot: Ballot,
    /// The proposed record.
    pub record: Bytes,
}

/// The reply to a [`MetadataRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetadataReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replying node.
    pub node: NodeId,
    /// The answer.
    pub answer: MetadataAnswer,
}

tagged! {
    /// A node's answer, which is based only on durable state.
    pub enum MetadataAnswer {
        /// The node's log head.
        Holds(EpochId) = "holds",
        /// The node promises the ballot.
        Promised(Promised) = "promised",
        /// The node accepted the record.
        Accepted(Granted) = "accepted",
        /// The node's rebalance progress.
        Copied(CopiesOver) = "copied",
        /// The node has promised this higher ballot.
        Rejected(Ballot) = "rejected",
        /// The next epoch is already decided.
        Decided(Decided) = "decided",
        /// The node does not have the requested epoch. This is its log head.
        Lacks(EpochId) = "lacks",
        /// The node's position in the log. It is fenced if that was requested.
        LogPosition(Box<LogPosition>) = "stands",
        /// The node refuses the fence, because it is already fenced for or in this generation.
        SealedAbove(u64) = "sealed_above",
        /// The node refuses, for this reason.
        Refused(String) = "refused",
    }
}

/// A node's rebalance progress: its streamed partitions, and whether it still has data to hand off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesOver {
    /// The moves for which the node has finished streaming.
    #[serde(deserialize_with = "bounded::list::<JOINT_MAX, _, _>")]
    pub over: Vec<ListPlace>,
    /// The ordinal of the epoch in effect on the node, or 0 from versions that do not report it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
    /// That epoch's partition count. Partition numbers change their meaning when it doubles.
    #[serde(default, skip_serializing_if = "is_none_at_all")]
    pub partitions: u32,
    /// The node has yet to hand off hints, or data that it no longer replicates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hands_over: bool,
    /// The node's disk is filling up, so it should not be assigned more data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fills_up: bool,
    /// The node's disk space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpace>,
    /// The node is recovering from a crash, so moves cannot read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovers: bool,
    /// The node's progress after bucket moves and deletions.
    #[serde(default, skip_serializing_if = "Cleanup::is_none")]
    pub cleanup: Cleanup,
}

impl CopiesOver {
    /// Whether the report's partitions are those of `view`, with the same count and generation.
    pub fn is_of(&self, view: &View) -> bool {
        let generation = generation_of(self.epoch);
        self.partitions == view.table.partitions && generation == view.tip.generation
    }

    /// Whether a node that is in no preference list at ordinal `epoch` has handed off all its data.
    /// A report from an older epoch does not count: the node may have lost more ranges since.
    pub fn has_handed_over(&self, epoch: u64) -> bool {
        !self.hands_over && self.epoch >= epoch
    }
}

/// A promise, with the record that the node last accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promised {
    /// The ballot of the accepted record.
    pub ballot: Ballot,
    /// The record; `None`: nothing was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Bytes>,
}

/// Confirms an accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {}

/// A record that was decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decided {
    /// The record.
    pub record: Bytes,
}

/// The records after an epoch, for a client or node that is behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deltas {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replying node.
    pub node: NodeId,
    /// The newest epoch in effect on the node.
    pub newest: EpochId,
    /// The number of the epoch at which the node's log starts. Later ones were decided.
    pub first: u64,
    /// The logs have diverged: the node's log covers the requested position, with another epoch.
    pub fork: bool,
    /// The records after the requested epoch, as many as fit in one message.
    #[serde(deserialize_with = "bounded::list::<EPOCHS_MAX, _, _>")]
    pub records: Vec<Bytes>,
    /// The highest feature level that the answering node supports.
    #[serde(
        default = "crate::features::base",
        skip_serializing_if = "crate::features::is_base"
    )]
    pub feature_level: u32,
}

/// A request to create, change or delete a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BucketRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Identifies the change, so that retries are idempotent.
    pub change: ChangeId,
    /// The command.
    pub command: BucketCommand,
}

tagged! {
    /// A bucket command.
    pub enum BucketCommand {
        /// Creates a bucket.
        Create(ConfigureBucket) = "create_with",
        /// Changes any settings of a bucket, in one epoch.
        Set(ConfigureBucket) = "set_with",
        /// Deletes a bucket and all its data.
        Delete(DeleteBucket) = "delete",
        /// Moves a bucket to other regions or another number of replicas.
        Move(MoveBucket) = "move",
        /// Cancels its move.
        CancelMove(CancelMove) = "cancel_move",
    }
}

impl BucketCommand {
    /// The bucket's name. It is empty if the command is unknown.
    pub fn bucket(&self) -> &str {
        match self {
            Self::Create(configure) | Self::Set(configure) => &configure.name,
            Self::Delete(delete) => &delete.name,
            Self::Move(MoveBucket { name, .. }) | Self::CancelMove(CancelMove { name, .. }) => name,
            Self::Unknown => "",
        }
    }
}

/// Deletes a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteBucket {
    /// Its name.
    pub name: String,
    /// The expected number, so that a bucket that was recreated meanwhile is not affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
}

/// Confirms a change: every majority of the metadata voters includes one that has it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BucketReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The ordinal of the epoch that made the change.
    pub epoch: u64,
    /// The bucket as of that epoch, or its last state if it was deleted.
    pub bucket: Bucket,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn is_none_at_all(number: &u32) -> bool {
    *number == 0
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::Table;
    use crate::view::{Members, Tip};

    fn record() -> EpochRecord {
        EpochRecord {
            generation: 0,
            number: 7,
            before: EpochHash([1; 16]),
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            change: ChangeId([2; 16]),
            buckets: vec![BucketChange::Created(Bucket::new(4, "carts"))],
            ..EpochRecord::default()
        }
    }

    #[test]
    fn rebalance_progress_needs_the_same_partition_count_and_generation() {
        let copied = CopiesOver {
            epoch: ordinal(1, 7),
            partitions: 8,
            ..CopiesOver::default()
        };
        let mut view = View {
            cluster: ClusterId([1; 16]),
            name: String::new(),
            seed: 0,
            epoch: 9,
            value_bytes_max: 0,
            members: Members::default(),
            table: Table::default(),
            buckets: Vec::new(),
            tip: Tip::default(),
        };
        let mut is_of = |partitions, generation| {
            (view.table.partitions, view.tip.generation) = (partitions, generation);
            copied.is_of(&view)
        };
        assert!(is_of(8, 1));
        assert!(!is_of(16, 1), "the partitions have been split since");
        assert!(!is_of(8, 2), "the epoch was abandoned");
    }

    #[test]
    fn epoch_record_with_an_unknown_field_is_refused() {
        let record = record();
        let bytes = record.encode();
        assert_eq!(EpochRecord::decode(&bytes), Ok(record));
        // An additional field, which a newer version may add at any depth.
        #[derive(Serialize)]
        struct Newer {
            number: u64,
            before: EpochHash,
            #[serde(rename = "keepers")]
            voters: Vec<NodeId>,
            change: ChangeId,
            later: u8,
        }
        let newer = codec::encode(&Newer {
            number: 7,
            before: EpochHash::default(),
            voters: vec![NodeId(1)],
            change: ChangeId::default(),
            later: 1,
        });
        let why = EpochRecord::decode(&newer).unwrap_err().to_string();
        assert!(why.contains("newer version"), "{why}");
        let unknown = EpochRecord {
            buckets: vec![BucketChange::Unknown],
            ..super::tests::record()
        };
        let read = EpochRecord::decode(&unknown.encode());
        assert!(
            read.is_ok_and(|read| read == unknown),
            "an unknown change must decode, and be refused only when applied"
        );
    }

    #[test]
    fn epochs_are_ordered_by_generation_and_then_by_number() {
        let ordinals = [
            (0, 0),
            (0, 9),
            (0, EPOCH_NUMBER_MAX),
            (1, 1),
            (1, 2),
            (2, 0),
        ];
        let ordinals = ordinals.map(|(generation, number)| ordinal(generation, number));
        assert!(ordinals.is_sorted_by(|a, b| a < b), "{ordinals:?}");
        assert_eq!(ordinals[1], 9, "in generation 0 the ordinal is the number");
        assert_eq!((generation_of(ordinals[4]), number_of(ordinals[4])), (1, 2));
        assert_eq!(ordinal(u64::MAX, u64::MAX), u64::MAX);
    }

    #[test]
    fn epoch_hash_is_deterministic_and_covers_the_change_id() {
        let one = record();
        let other = EpochRecord {
            change: ChangeId([3; 16]),
            ..record()
        };
        assert_ne!(one.point().hash, other.point().hash);
        assert_eq!(one.point(), record().point());
    }

    #[test]
    fn the_longest_record_is_within_its_limit() {
        use crate::limits::{BUCKET_NAME_LENGTH_MAX, NAME_BYTES_MAX, REPLICAS_MAX};
        let far = |id| NodeId(u64::MAX - id);
        let long = "n".repeat(NAME_BYTES_MAX);
        let member = Member {
            id: far(0),
            address: long.clone(),
            capacity: u32::MAX,
            zone: long.clone(),
            region: long.clone(),
            state: MemberState::Joining,
        };
        let list = |at| {
            ListChange::Opened(NextList {
                partition: u32::MAX,
                // Each change is in a different region from the previous one.
                region: long[at % 2..].into(),
                step: Step::Inserted {
                    position: REPLICAS_MAX as u8,
                    replica: u32::MAX - at as u32,
                },
            })
        };
        let bucket = Bucket {
            ttl_ms: Some(u64::MAX),
            merge: crate::siblings::merges::Merge::ALL.last().copied(),
            ..Bucket::new(u32::MAX, &"😀".repeat(BUCKET_NAME_LENGTH_MAX))
        };
        let longest = EpochRecord {
            generation: u64::MAX,
            number: u64::MAX,
            voters: (0..VOTERS_MAX as u64).map(far).collect(),
            buckets: vec![BucketChange::Created(bucket); BUCKET_CHANGES_MAX],
            members: vec![MemberChange::Joined(member); MEMBER_CHANGES_MAX],
            lists: (0..LIST_CHANGES_MAX).map(list).collect(),
            doubles: true,
            list_length: Some(REPLICAS_MAX as u8),
            feature_level: Some(u32::MAX),
            ..EpochRecord::default()
        };
        let bytes = longest.encode();
        assert!(bytes.len() <= EPOCH_BYTES_MAX, "{} bytes", bytes.len());
        assert_eq!(EpochRecord::decode(&bytes), Ok(longest));
    }

    #[test]
    fn lists_over_their_limits_are_refused() {
        let voters = (0..=VOTERS_MAX as u64).map(NodeId).collect();
        let record = EpochRecord { voters, ..record() };
        let gone = MemberChange::Left(MemberGone { id: NodeId(1) });
        let closed = ListChange::Closed(ListPlace {
            partition: 1,
            since: 1,
        });
        let members = EpochRecord {
            members: vec![gone; MEMBER_CHANGES_MAX + 1],
            ..self::record()
        };
        let lists = EpochRecord {
            lists: vec![closed; LIST_CHANGES_MAX + 1],
            ..self::record()
        };
        for record in [record, members, lists] {
            let refused = EpochRecord::decode(&record.encode());
            assert!(matches!(refused, Err(DecodeError::Limit(_))), "{refused:?}");
        }
    }
}
