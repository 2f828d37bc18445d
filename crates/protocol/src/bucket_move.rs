//! The move of a bucket to another *layout*: other home regions, or another number of replicas.
//!
//! One bucket moves at a time, and each partition *switches* on its own. It does so in a *layout
//! move*: a [`Joint`] whose next list equals the current one, in which the bucket needs quorums of
//! both layouts. The bucket's own settings change only in the last epoch, once all partitions have
//! switched and all nodes have drained.

use crate::bounded;
use crate::bucket::Bucket;
use crate::erasure::RemovedNodes;
use crate::limits::REGIONS_MAX;
use crate::placement::{Joint, Table};
use crate::regions::check_names;
use crate::view::View;
use serde::{Deserialize, Serialize};

/// The state of the bucket move that is in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketMove {
    /// The bucket, and the layout that was requested.
    pub target: BucketLayout,
    /// The epoch that started, cancelled or resumed the move.
    pub epoch: u64,
    /// The partitions are returning to the bucket's own layout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    /// The nodes that were removed meanwhile from a region that only one of the layouts has.
    #[serde(default, skip_serializing_if = "RemovedNodes::is_empty")]
    pub removed: RemovedNodes,
    /// One bit per partition, lowest first, which is set if it has the target layout.
    #[serde(with = "serde_bytes")]
    switched: Vec<u8>,
}

/// A layout for a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLayout {
    /// The bucket's number.
    pub number: u32,
    /// The replication factor in each region.
    pub replicas: u8,
    /// The home regions, sorted. Empty means every region.
    #[serde(deserialize_with = "bounded::list::<REGIONS_MAX, _, _>")]
    pub regions: Vec<String>,
}

/// Starts a bucket's move, or resumes one that is being cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveBucket {
    /// The bucket's name.
    pub name: String,
    /// Its number, so that a bucket that was recreated meanwhile is not affected.
    pub number: u32,
    /// The new replication factor, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The new home regions, or [`CURRENT`](crate::regions::CURRENT) or
    /// [`ALL`](crate::regions::ALL). Empty if they do not change.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REGIONS_MAX, _, _>"
    )]
    pub regions: Vec<String>,
}

/// Cancels a bucket's move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelMove {
    /// The bucket's name.
    pub name: String,
    /// Its number, so that a bucket that was recreated meanwhile is not affected.
    pub number: u32,
}

impl BucketMove {
    /// A move in which no partition has switched yet.
    #[doc(hidden)]
    pub fn new(target: BucketLayout, epoch: u64, partitions: u32) -> Self {
        Self {
            target,
            epoch,
            is_cancelled: false,
            removed: RemovedNodes::default(),
            switched: vec![0; partitions.div_ceil(8) as usize],
        }
    }

    /// Whether a partition has the target layout, and not the bucket's own.
    #[inline]
    pub fn has_switched(&self, partition: u32) -> bool {
        let byte = self.switched.get(partition as usize / 8);
        byte.is_some_and(|byte| byte >> (partition % 8) & 1 == 1)
    }

    /// Whether a partition has yet to switch, or to switch back after a cancellation.
    pub fn is_pending(&self, partition: u32) -> bool {
        self.has_switched(partition) == self.is_cancelled
    }

    /// The number of [pending](Self::is_pending) partitions, out of `partitions`.
    pub fn pending(&self, partitions: u32) -> u32 {
        let switched: u32 = self.switched.iter().map(|byte| byte.count_ones()).sum();
        if self.is_cancelled {
            switched
        } else {
            partitions.saturating_sub(switched)
        }
    }

    /// Gives a partition the other layout. Only epochs and tests call it.
    #[doc(hidden)]
    pub fn switch(&mut self, partition: u32) {
        if let Some(byte) = self.switched.get_mut(partition as usize / 8) {
            *byte ^= 1 << (partition % 8);
        }
    }

    /// Follows a doubling to this number of partitions. Only epochs and tests call it.
    #[doc(hidden)]
    pub fn halve(&mut self, partitions: u32) {
        let before = self.clone();
        self.switched = vec![0; partitions.div_ceil(8) as usize];
        for partition in (0..partitions).filter(|half| before.has_switched(half / 2)) {
            self.switch(partition);
        }
    }

    pub(crate) fn validate(&self, view: &View) -> Result<(), String> {
        let BucketLayout {
            number,
            replicas,
            regions,
        } = &self.target;
        let missing = || format!("bucket number {number} is moving but does not exist");
        let moved = Bucket {
            replicas: *replicas,
            ..view.bucket(*number).ok_or_else(missing)?.clone()
        };
        moved.validate()?;
        check_names(regions)?;
        self.removed.validate()?;
        let partitions = view.table.partitions;
        let has_excess = (partitions..8).any(|partition| self.has_switched(partition));
        if self.switched.len() != partitions.div_ceil(8) as usize || has_excess {
            return Err(format!("a bucket move must have {partitions} partitions"));
        }
        Ok(())
    }
}

impl View {
    /// The move of the bucket with this number, if that is the one that is moving.
    #[inline]
    pub fn move_of(&self, bucket: u32) -> Option<&BucketMove> {
        let moving = self.bucket_move();
        moving.filter(|moving| moving.target.number == bucket)
    }

    /// The moving bucket, if a partition is joint in order to switch its layout.
    #[doc(hidden)]
    pub fn switching(&self, partition: u32) -> Option<&Bucket> {
        let number = self.bucket_move()?.target.number;
        let joint = self.table.joint(partition)?;
        self.bucket(number)
            .filter(|_| keeps_list(&self.table, joint))
    }
}

fn keeps_list(table: &Table, joint: &Joint) -> bool {
    let lists = table.regions.iter().find(|t| t.region == joint.region);
    let next = joint.next.iter().map(|index| *index as usize);
    lists.is_some_and(|lists| lists.list(joint.partition).eq(next))
}
