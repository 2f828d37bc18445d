//! The ring view: the members, the partition table and the buckets of one epoch. A view is an
//! immutable snapshot; what changes is which snapshot is current.

mod encoding;
mod members;

use crate::bounded;
use crate::bucket::Bucket;
use crate::features::Features;
use crate::hash::{KeyHash, KeyId};
use crate::ids::{ClusterId, EpochHash, NodeId};
use crate::limits::{
    BUCKETS_MAX, EPOCH_NUMBER_MAX, GENERATION_MAX, MEMBERS_MAX, NAME_BYTES_MAX, VOTERS_MAX,
};
use crate::metadata::EpochId;
use crate::names::named;
use crate::placement::Table;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub use members::Members;

/// Tells a bucket from an earlier one of its name, also of a cluster that was founded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketId {
    seed: u64,
    number: u32,
}

impl BucketId {
    /// As [`View::key_id`].
    pub fn key_id(self, key: &[u8]) -> KeyId {
        KeyId::of(self.seed, self.number, key)
    }
}

named! {
    /// The stage of a node's life cycle.
    pub enum MemberState {
        /// Admitted to the cluster, but not assigned any partitions yet.
        Joining = "joining",
        /// Holds its share of the partitions.
        Active = "active",
        /// Being decommissioned: its partitions are moving to other nodes.
        Leaving = "leaving",
        /// Permanently lost, with its data. Other nodes take over its partitions without waiting
        /// for data that only it had.
        Lost = "lost",
    }
}

impl MemberState {
    /// Whether the node is giving up all its partitions, because it is leaving or lost.
    #[must_use]
    pub fn is_to_go(self) -> bool {
        match self {
            Self::Joining | Self::Active => false,
            Self::Leaving | Self::Lost => true,
        }
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// The node's id, which belongs to its store.
    pub id: NodeId,
    /// The host and port that clients and peers connect to.
    pub address: String,
    /// The node's share of the data relative to the other nodes, at least 1.
    pub capacity: u32,
    /// The node's failure domain, such as a rack or an availability zone.
    #[serde(default)]
    pub zone: String,
    /// The node's region, such as a data centre. A region holds a full set of replicas of each
    /// bucket that is stored there.
    #[serde(default)]
    pub region: String,
    /// The stage of the node's life cycle.
    pub state: MemberState,
}

/// A view's position in the metadata log, and the state needed to decide the next epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    /// The number of forced reconfigurations up to this epoch.
    pub generation: u64,
    /// The epoch's hash.
    pub hash: EpochHash,
    /// The metadata voters that decide the next epoch.
    #[serde(deserialize_with = "bounded::list::<VOTERS_MAX, _, _>")]
    pub keepers: Vec<NodeId>,
    /// The next bucket number, which is higher than any used so far.
    pub next_bucket: u32,
    /// The feature level and its settings. They are here because the fields of [`View`] and
    /// [`Bucket`] are frozen in the client's API.
    #[serde(default, skip_serializing_if = "Features::is_base")]
    pub features: Features,
}

impl Tip {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The cluster's nodes, buckets and partition table as of one epoch.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's display name.
    pub name: String,
    /// The seed of the key hash.
    pub seed: u64,
    /// The epoch number. Later views have higher numbers.
    pub epoch: u64,
    /// The largest value that nodes accept, in bytes.
    pub value_bytes_max: u32,
    /// The nodes, sorted by id.
    pub members: Members,
    /// The partition table.
    pub table: Table,
    /// The buckets, sorted by number.
    pub buckets: Vec<Bucket>,
    /// The view's position in the metadata log. A view without voters belongs to no log.
    pub tip: Tip,
}

impl View {
    /// The id of the view's epoch.
    pub fn point(&self) -> EpochId {
        EpochId {
            generation: self.tip.generation,
            number: self.epoch,
            hash: self.tip.hash,
        }
    }

    /// The position of the view's epoch among all epochs. Requests and replies identify epochs by
    /// it.
    pub fn ordinal(&self) -> u64 {
        self.point().ordinal()
    }

    /// The bucket with this name.
    pub fn bucket_named(&self, name: &str) -> Option<&Bucket> {
        self.buckets.iter().find(|bucket| bucket.name == name)
    }

    /// The identity of the bucket with this name.
    pub fn bucket_id(&self, name: &str) -> Option<BucketId> {
        let (seed, number) = (self.seed, self.bucket_named(name)?.number);
        Some(BucketId { seed, number })
    }

    /// The bucket with this number.
    pub fn bucket(&self, number: u32) -> Option<&Bucket> {
        let at = self
            .buckets
            .binary_search_by_key(&number, |bucket| bucket.number)
            .ok()?;
        self.buckets.get(at)
    }

    /// Whether this number belongs to a deleted bucket.
    pub fn had_bucket(&self, number: u32) -> bool {
        !self.is_bucket_to_come(number) && self.bucket(number).is_none()
    }

    /// Whether this bucket number is still unassigned. Numbers only increase, so such a bucket can
    /// exist only in a later view.
    pub fn is_bucket_to_come(&self, number: u32) -> bool {
        let last = self.buckets.last().map_or(0, |bucket| bucket.number);
        number > last && number >= self.tip.next_bucket
    }

    /// The node with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(self.place(id)?)
    }

    /// The index in `members` of the node with this id.
    pub fn place(&self, id: NodeId) -> Option<usize> {
        self.members.ids().binary_search(&id).ok()
    }

    /// The position on the ring of a key in a bucket.
    pub fn hash(&self, bucket: u32, key: &[u8]) -> KeyHash {
        self.hasher(bucket).position(key)
    }

    /// Checks every invariant that other code relies on. Decoders call it, so a decoded view is
    /// valid.
    ///
    /// # Errors
    /// Describes the violated invariant and its location.
    pub fn validate(&self) -> Result<(), String> {
        self.validate_but_table()?;
        self.table.validate(self.epoch, &self.members)
    }

    /// Like [`View::validate`], for a view derived from a valid one in which only these partitions'
    /// preference lists changed. Checking every list of a large table is slow.
    ///
    /// # Errors
    /// Describes the violated invariant and its location.
    pub fn validate_changes(&self, partitions: impl Iterator<Item = u32>) -> Result<(), String> {
        self.validate_but_table()?;
        let Self { table, members, .. } = self;
        table.validate_changes(self.epoch, members, partitions)
    }

    fn validate_but_table(&self) -> Result<(), String> {
        if !(1..=crate::limits::VALUE_BYTES_MAX).contains(&(self.value_bytes_max as usize)) {
            return Err(format!(
                "the maximum value size of {} bytes is out of range",
                self.value_bytes_max
            ));
        }
        if self.epoch > EPOCH_NUMBER_MAX || self.tip.generation > GENERATION_MAX {
            let generation = self.tip.generation;
            let number = self.epoch;
            return Err(format!(
                "epoch {number} of generation {generation} is out of range; the limits are epoch \
                 {EPOCH_NUMBER_MAX} and generation {GENERATION_MAX}"
            ));
        }
        self.validate_members()?;
        if self.buckets.len() > BUCKETS_MAX {
            return Err(format!(
                "{} buckets exceed the limit of {BUCKETS_MAX}",
                self.buckets.len()
            ));
        }
        self.buckets.iter().try_for_each(Bucket::validate)?;
        if !self
            .buckets
            .windows(2)
            .all(|pair| pair[0].number < pair[1].number)
        {
            return Err("buckets are not sorted by number".into());
        }
        let names: BTreeSet<_> = self.buckets.iter().map(|b| &b.name).collect();
        if names.len() != self.buckets.len() {
            return Err("two buckets have the same name".into());
        }
        self.tip.features.validate(self)?;
        self.validate_tip()
    }

    fn validate_tip(&self) -> Result<(), String> {
        let Tip {
            keepers: voters,
            next_bucket,
            ..
        } = &self.tip;
        if voters.len() > VOTERS_MAX {
            return Err(format!("more than {VOTERS_MAX} metadata voters"));
        }
        let last = self.buckets.last().map_or(0, |bucket| bucket.number);
        let is_in_log = !voters.is_empty() || *next_bucket > 0;
        if is_in_log && *next_bucket <= last {
            return Err(format!(
                "the next bucket number is {next_bucket}, but number {last} is already in use"
            ));
        }
        Ok(())
    }

    fn validate_members(&self) -> Result<(), String> {
        if self.members.is_empty() || self.members.len() > MEMBERS_MAX {
            return Err(format!(
                "the view has {} nodes; expected 1 to {MEMBERS_MAX}",
                self.members.len()
            ));
        }
        for member in &self.members {
            let Member {
                id,
                address,
                zone,
                region,
                capacity,
                ..
            } = member;
            if address.is_empty()
                || [address, zone, region]
                    .iter()
                    .any(|s| s.len() > NAME_BYTES_MAX)
            {
                return Err(format!(
                    "node {id}: address must have 1 to {NAME_BYTES_MAX} bytes, zone and region at \
                     most {NAME_BYTES_MAX}"
                ));
            }
            if *capacity == 0 {
                return Err(format!("node {id}: capacity must be at least 1"));
            }
        }
        if !self.members.windows(2).all(|pair| pair[0].id < pair[1].id) {
            return Err("node ids are unsorted or duplicated".into());
        }
        if !self.members.ids_match() {
            return Err("a node's id was changed in place".into());
        }
        Ok(())
    }
}
