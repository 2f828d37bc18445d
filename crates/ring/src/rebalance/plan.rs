//! A dry run of a rebalance: what would move if the nodes were changed.
//!
//! It computes the table that the cluster would reach by itself (see [`reconcile`]), by planning
//! for the changed nodes and comparing the result with the current preference lists. The cluster
//! replans repeatedly while partitions move, so the real rebalance may copy a few more replicas.
//!
//! # Layout
//! - this file: the inputs and the result
//! - `members`: the set of nodes after the changes
//! - `tally`: the differences between two tables

pub(super) mod members;
mod tally;
#[cfg(test)]
mod tests;

use crate::metadata;
use crate::placement::planner::{self, PlanError, TableSpec};
use crate::rebalance::projection::NodeSpace;
use crate::rebalance::reconcile;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use members::Candidates;
use std::collections::BTreeMap;
use tally::Tally;

/// A hypothetical change to the cluster, as input to a [`RebalancePlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingChange {
    /// Decommission this node.
    Leave(NodeId),
    /// Set this node's capacity, which must be at least 1.
    Capacity(NodeId, u32),
    /// Move this node to a zone.
    Zone(NodeId, String),
    /// Add a node.
    Join(JoiningNode),
    /// Set the maximum replication factor: the number of replicas per partition in each region that
    /// has enough nodes. If it is given several times, the last one applies.
    ListLength(u8),
}

/// A node that would join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoiningNode {
    /// The node's share of the data relative to the other nodes, at least 1.
    pub capacity: u32,
    /// The node's failure domain.
    pub zone: String,
    /// The node's region.
    pub region: String,
}

/// Identifies a node in a [`RebalancePlan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PlanNode {
    /// An existing node.
    Member(NodeId),
    /// A joining node, by its zero-based index among the [`RingChange::Join`] changes.
    Newcomer(usize),
}

/// The result of a dry run of a rebalance: what would move, and the resulting placement.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// The epoch that the plan starts from.
    pub epoch: u64,
    /// The current number of partitions.
    pub partitions_before: u32,
    /// The number of partitions after the rebalance. It grows with the number of nodes.
    pub partitions: u32,
    /// The number of partitions that are already moving.
    pub under_way: usize,
    /// The total number of partition replicas after the rebalance.
    pub replicas: u64,
    /// The number of partition replicas to stream to nodes that do not hold them yet.
    pub moving: u64,
    /// The estimated bytes to stream, or `None` if no node reported its data size.
    pub moving_bytes: Option<u64>,
    /// The number of partition replicas dropped without replacement, because lists get shorter.
    pub dropped: u64,
    /// The number of preference lists in which only the order changes. Earlier nodes are contacted
    /// first, and hold the buckets with fewer replicas.
    pub reordered: u64,
    /// The moving replicas, by source and destination.
    pub transfers: Vec<Transfer>,
    /// Every node, including the joining ones.
    pub members: Vec<MemberPlan>,
    /// The nodes whose capacity would be partly unusable, and why.
    pub idle: Vec<UnusableCapacity>,
    /// How replicas are spread over zones, for each region.
    pub zones: Vec<RegionZones>,
    /// The projected disk use of each node that reports its disk, sorted by id. A plan from
    /// [`RebalancePlan::of`] has none.
    pub space: Vec<NodeSpace>,
}

/// Partition replicas that would move from one node to another.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Transfer {
    /// The node that is replaced in the preference lists, or `None` if the lists get longer. The
    /// data itself is streamed from all current replicas.
    pub from: Option<PlanNode>,
    /// The node that receives the replicas.
    pub to: PlanNode,
    /// The number of partition replicas.
    pub replicas: u64,
    /// Their estimated size in bytes, if nodes reported their data sizes.
    pub bytes: Option<u64>,
}

/// One node before and after the planned rebalance.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberPlan {
    /// The node.
    pub holder: PlanNode,
    /// Its current capacity, or `None` if it is joining.
    pub capacity_before: Option<u32>,
    /// Its planned capacity, or `None` if it is leaving.
    pub capacity: Option<u32>,
    /// Its planned zone, or its current zone if it is leaving.
    pub zone: String,
    /// Its region.
    pub region: String,
    /// The partition replicas that it holds now, counted as if the ring already had
    /// [`RebalancePlan::partitions`] partitions.
    pub replicas_before: u64,
    /// The partition replicas that it holds after the rebalance.
    pub replicas: u64,
    /// Its current fraction of the region's data, from 0 to 1.
    pub share_before: f64,
    /// Its fraction of the region's data after the rebalance.
    pub share: f64,
}

/// The part of a node's capacity that placement cannot use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnusableCapacity {
    /// The affected node.
    pub holder: PlanNode,
    /// The fraction of its capacity still unused when all other nodes are full, in parts per
    /// million.
    pub ppm: u32,
    /// The limit that leaves the capacity unused.
    pub cause: UnusableCause,
}

/// Why part of a node's capacity is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnusableCause {
    /// The node is already in every preference list, and a list contains a node only once.
    InEveryList,
    /// The node's zone already appears in every preference list as often as zone placement allows.
    ZoneInEveryList,
}

/// How the replicas of one region are spread over its zones.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionZones {
    /// The region's name.
    pub region: String,
    /// The number of zones after the rebalance.
    pub zones: usize,
    /// The length of the preference lists after the rebalance.
    pub owners: usize,
    /// The number of preference lists that now have two replicas in one zone.
    pub shared_before: u64,
    /// The number of such lists after the rebalance. At 0, each replica of a partition is in a
    /// different zone.
    pub shared: u64,
}

/// Why a rebalance cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebalancePlanError {
    /// The node is not a member of the cluster.
    #[error("node {0} is not a member of the cluster")]
    NoMember(NodeId),
    /// Two changes to the same node contradict each other.
    #[error("two changes to node {0} contradict each other")]
    Contradiction(NodeId),
    /// A capacity is 0.
    #[error("capacity must be at least 1; decommission a node that should hold no data")]
    NoCapacity,
    /// No node would be left to hold data.
    #[error("no node would be left to hold data")]
    NobodyLeft,
    /// The maximum replication factor is too high or too low.
    #[error("{0}")]
    ListLength(String),
    /// A node cannot join in its region, or a bucket would lose its last region.
    #[error("{0}")]
    Regions(String),
    /// The planner cannot build a table for these nodes.
    #[error(transparent)]
    Plan(PlanError),
}

impl From<PlanError> for RebalancePlanError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::NoCandidates => Self::NobodyLeft,
            PlanError::NoCapacity(_) => Self::NoCapacity,
            error => Self::Plan(error),
        }
    }
}

impl RebalancePlan {
    /// Plans the rebalance that would follow `changes`. With no changes, it reports what has yet to
    /// move. `stored` is the data size in bytes that each node reports.
    ///
    /// # Errors
    /// [`RebalancePlanError`] if the changes are invalid or no table can be built.
    pub fn of(
        view: &View,
        changes: &[RingChange],
        stored: &BTreeMap<NodeId, u64>,
    ) -> Result<Self, RebalancePlanError> {
        let candidates = Candidates::after(view, changes)?;
        let checked = candidates.check_regions(view);
        checked.map_err(RebalancePlanError::Regions)?;
        let length = list_length(view, changes)?;
        let spec = TableSpec {
            partitions: planner::partitions_for(candidates.staying(), length)
                .max(view.table.partitions),
            list_length: length,
        };
        let present: Vec<_> = view.table.regions.iter().map(reconcile::present).collect();
        let under_way = reconcile::under_way(view);
        let then = present.iter().map(|lists| lists.after(&under_way));
        let then: Vec<_> = then.collect();
        let wanted = planner::rebalance(&then, &candidates.to_plan(), &spec)?;
        let tally = Tally::of(&candidates, stored, &present, &wanted, spec.partitions);
        Ok(Self {
            epoch: view.epoch,
            partitions_before: view.table.partitions,
            partitions: spec.partitions,
            under_way: under_way.len(),
            replicas: wanted.iter().map(|plan| plan.replicas.len() as u64).sum(),
            moving: tally.moving,
            moving_bytes: tally.moving_bytes(),
            dropped: tally.dropped,
            reordered: tally.reordered,
            transfers: tally.transfers(&candidates),
            members: tally.members(&candidates),
            idle: tally.idle(&candidates, &wanted, spec.partitions),
            zones: tally.zones(&candidates, &wanted),
            space: Vec::new(),
        })
    }

    /// Returns whether no partition is moving and the plan changes nothing.
    #[must_use]
    pub fn is_still(&self) -> bool {
        self.under_way == 0
            && self.partitions == self.partitions_before
            && self.moving + self.dropped + self.reordered == 0
    }
}

/// The length of the preference lists after the changes.
pub(super) fn list_length(
    view: &View,
    changes: &[RingChange],
) -> Result<usize, RebalancePlanError> {
    let mut lengths = changes.iter().filter_map(|change| match change {
        RingChange::ListLength(length) => Some(*length),
        RingChange::Leave(_)
        | RingChange::Capacity(..)
        | RingChange::Zone(..)
        | RingChange::Join(_) => None,
    });
    let Some(length) = lengths.next_back() else {
        return Ok(reconcile::list_length(view));
    };
    metadata::check_length(view, length).map_err(RebalancePlanError::ListLength)?;
    Ok(usize::from(length))
}
