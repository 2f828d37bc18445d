//! Erasures: nodes remove every trace of a bucket that was deleted, or that has left their region,
//! from their files.
//!
//! A view has at most one erasure for each bucket, and one for all deleted buckets. A finished one
//! stays only if some node could not confirm it.

use crate::bounded;
use crate::ids::NodeId;
use crate::limits::{NAME_BYTES_MAX, REGIONS_MAX};
use crate::regions::{check_names, includes};
use crate::survey::NAMED_MAX;
use crate::view::{Member, View};
use serde::{Deserialize, Serialize};

/// The erasure of a bucket from the files of some regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Erasure {
    /// The number of the bucket that has left these regions. `None` stands for all deleted buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<u32>,
    /// The regions whose nodes take part, sorted. Empty means all.
    #[serde(deserialize_with = "bounded::list::<REGIONS_MAX, _, _>")]
    pub regions: Vec<String>,
    /// The epoch that started it.
    pub epoch: u64,
    /// Every node that is still a member has confirmed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_finished: bool,
    /// The nodes that were removed before it finished. Their disks may still hold the data.
    #[serde(default, skip_serializing_if = "RemovedNodes::is_empty")]
    pub unconfirmed: RemovedNodes,
}

/// Some former members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemovedNodes {
    /// The first 64 of them.
    #[serde(deserialize_with = "bounded::list::<NAMED_MAX, _, _>")]
    pub named: Vec<RemovedNode>,
    /// The number of further ones.
    pub more: u32,
}

/// A former member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemovedNode {
    /// Its id.
    pub id: NodeId,
    /// Its last `host:port`.
    pub address: String,
    /// Its region.
    pub region: String,
}

/// Starts the erasure of all buckets that have been deleted so far, in a command or a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseDeleted {}

/// Finishes an erasure, in an epoch record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erased {
    /// The epoch that started it.
    pub epoch: u64,
}

/// How far a node has cleaned up after bucket moves and deletions. Both numbers only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cleanup {
    /// The [epoch](crate::bucket_move::BucketMove::epoch) of the last bucket move of which it has
    /// nothing left to hand off. It may be 0 again for a moment after a restart.
    pub drained: u64,
    /// It has finished its part in all erasures that were started up to this epoch.
    pub erased: u64,
}

impl Cleanup {
    pub(crate) fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

impl Erasure {
    /// Whether it is unfinished, and a node of this region takes part.
    pub fn is_due_in(&self, region: &str) -> bool {
        !self.is_finished && includes(&self.regions, region)
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        check_names(&self.regions)?;
        self.unconfirmed.validate()
    }
}

impl RemovedNodes {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.more == 0
    }

    /// Adds a member, unless it is named already.
    #[doc(hidden)]
    pub fn add(&mut self, member: &Member) {
        self.add_node(RemovedNode {
            id: member.id,
            address: member.address.clone(),
            region: member.region.clone(),
        });
    }

    /// Adds the nodes of `other`.
    #[doc(hidden)]
    pub fn merge(&mut self, other: Self) {
        self.more = self.more.saturating_add(other.more);
        other.named.into_iter().for_each(|node| self.add_node(node));
    }

    fn add_node(&mut self, node: RemovedNode) {
        if self.named.iter().any(|named| named.id == node.id) {
            return;
        }
        if self.named.len() < NAMED_MAX {
            self.named.push(node);
        } else {
            self.more = self.more.saturating_add(1);
        }
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        let mut names = self.named.iter().flat_map(|n| [&n.address, &n.region]);
        if self.named.len() > NAMED_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
            return Err("a list of removed nodes exceeds its limits".into());
        }
        Ok(())
    }
}

impl View {
    /// The last erasure of the bucket with this number, or with `None` that of the deleted buckets.
    /// There is none once all nodes have confirmed it.
    pub fn erasure_of(&self, bucket: Option<u32>) -> Option<&Erasure> {
        let erasures = self.erasures();
        let at = erasures.binary_search_by_key(&bucket, |erasure| erasure.bucket);
        erasures.get(at.ok()?)
    }

    /// The unfinished erasures in which a member takes part.
    #[doc(hidden)]
    pub fn erasures_on(&self, node: NodeId) -> impl Iterator<Item = &Erasure> {
        let member = self.member(node);
        let is_due = move |one: &&Erasure| member.is_some_and(|m| one.is_due_in(&m.region));
        self.erasures().iter().filter(is_due)
    }

    /// Whether a node must remove all that it has of a bucket: it was deleted, or is being erased
    /// from the node's region.
    #[doc(hidden)]
    pub fn is_unwanted(&self, bucket: u32, node: NodeId) -> bool {
        let erasure = self.erasure_of(Some(bucket)).zip(self.member(node));
        let is_due = erasure.is_some_and(|(erasure, member)| erasure.is_due_in(&member.region));
        self.had_bucket(bucket) || is_due && !self.may_store(bucket, node)
    }
}
