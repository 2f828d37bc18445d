//! Projects the bytes on each node's disk after a change: a rebalance, a bucket move or a restore.
//!
//! A node's data is taken to be proportional to its partition replicas. The projection needs only
//! the planner's quotas, not its lists, so it is cheap enough to repeat for many changes.

use super::plan::members::Candidates;
use super::plan::{self, RebalancePlanError, RingChange};
use crate::placement::layout::Layout;
use crate::placement::planner::{self, TableSpec};
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::RegionTable;
use annulet_protocol::view::{MemberState, View};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The disks that nodes have reported.
pub type Disks = BTreeMap<NodeId, DiskSpace>;

/// One node's disk, and what a change would do to it. The sizes are estimates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSpace {
    /// The node.
    pub node: NodeId,
    /// Its disk now.
    pub disk: DiskSpace,
    /// The bytes by which its data grows.
    pub added_bytes: u64,
    /// The bytes by which its data shrinks.
    pub freed_bytes: u64,
    /// The bytes that this kind of change may add before it stops.
    pub room_bytes: u64,
}

/// Where a change stops filling a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Once the disk counts as filling up. That suits data that is safe where it is.
    Soft,
    /// Shortly before the node would refuse clients.
    Hard,
}

/// The present data of a cluster, from which changes are projected.
#[derive(Debug)]
pub struct Projector<'a> {
    view: &'a View,
    disks: &'a Disks,
    /// The partition replicas of each member.
    held: Vec<u32>,
    regions: BTreeMap<&'a str, RegionData>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RegionData {
    /// The length of its lists.
    length: usize,
    /// The highest replication factor of its buckets.
    replicas: usize,
    /// The size of one copy of its data.
    bytes: f64,
}

/// The nodes after a change.
#[derive(Clone, Debug)]
pub struct Projection<'a> {
    nodes: Vec<Node<'a>>,
}

#[derive(Clone, Debug)]
struct Node<'a> {
    id: NodeId,
    disk: DiskSpace,
    region: &'a str,
    /// The zone, if lost replicas can only be rebuilt within it.
    closed_zone: Option<&'a str>,
    before: Share,
    after: Share,
    growth_bytes: f64,
    /// The most that it could take beyond its share, because a list names a node only once.
    extra_bytes_max: f64,
}

/// A node's part of the lists of its region.
#[derive(Clone, Copy, Debug)]
struct Share {
    /// The fraction of the lists that name it.
    lists: f64,
    length: usize,
}

impl NodeSpace {
    /// Whether the disk can take the added bytes.
    pub fn fits(&self) -> bool {
        self.added_bytes <= self.room_bytes
    }

    /// The bytes in use on the disk afterwards, including other files. They can exceed its size.
    pub fn used_bytes_after(&self) -> u64 {
        let used = self.disk.total_bytes.saturating_sub(self.disk.free_bytes);
        let used = used.saturating_add(self.added_bytes);
        used.saturating_sub(self.freed_bytes)
    }
}

impl Limit {
    /// The limit of the rebalance after these changes. It is hard if replicas are missing: the
    /// lists grow, or a node that leaves has not reported its disk, and so is presumably dead.
    pub fn of(view: &View, changes: &[RingChange], disks: &Disks) -> Self {
        let is_missing = view.members.iter().any(|member| {
            let leaves = member.state.is_to_go() || changes.contains(&RingChange::Leave(member.id));
            leaves && !disks.contains_key(&member.id)
        });
        let lengths = view.table.regions.iter().map(|table| table.length.into());
        if is_missing || plan::list_length(view, changes).ok() > lengths.max() {
            Self::Hard
        } else {
            Self::Soft
        }
    }

    fn room_bytes(self, disk: &DiskSpace) -> u64 {
        match self {
            Self::Soft => disk.headroom_bytes().min(disk.spare_bytes),
            Self::Hard => disk.headroom_bytes(),
        }
    }
}

impl<'a> Projector<'a> {
    /// Nodes that are not in `disks` are taken to hold as much as the others, and to have space.
    pub fn new(view: &'a View, disks: &'a Disks) -> Self {
        let held = held(view);
        let layouts = Layout::all(view);
        let mut reported = BTreeMap::<&str, (f64, f64)>::new();
        for (member, held) in view.members.iter().zip(&held) {
            if let Some(disk) = disks.get(&member.id).filter(|_| *held > 0) {
                let (bytes, lists) = reported.entry(&member.region).or_default();
                *bytes += disk.stored_bytes as f64;
                *lists += f64::from(*held) / f64::from(view.table.partitions);
            }
        }
        let region = |table: &'a RegionTable| {
            let here = layouts.iter().filter(|layout| layout.covers(&table.region));
            let replicas = here.map(|layout| layout.replicas).max().unwrap_or(0).into();
            let length = usize::from(table.length);
            let (bytes, lists) = reported.get(&*table.region).copied().unwrap_or_default();
            let copies = Share { lists, length }.copies(replicas);
            let bytes = if copies > 0.0 { bytes / copies } else { 0.0 };
            let data = RegionData {
                length,
                replicas,
                bytes,
            };
            (table.region.as_str(), data)
        };
        Self {
            view,
            disks,
            regions: view.table.regions.iter().map(region).collect(),
            held,
        }
    }

    /// The nodes after these changes and any pending moves.
    ///
    /// # Errors
    /// [`RebalancePlanError`] if the changes are invalid.
    pub fn after(&self, changes: &[RingChange]) -> Result<Projection<'a>, RebalancePlanError> {
        let view = self.view;
        let candidates = Candidates::after(view, changes)?;
        let list_length = plan::list_length(view, changes)?;
        let partitions = view.table.partitions;
        let spec = TableSpec {
            partitions,
            list_length,
        };
        let members = candidates.to_plan();
        let mut held = self.held.clone();
        held.resize(members.len(), 0);
        let quotas = planner::quotas(&members, &held, &spec)?;
        let mut staying = BTreeMap::<&str, (usize, BTreeSet<&str>)>::new();
        for member in members.iter().flatten() {
            let (nodes, zones) = staying.entry(&member.region).or_default();
            *nodes += 1;
            zones.insert(&member.zone);
        }
        let share = |replicas: u32, length| Share {
            lists: f64::from(replicas) / f64::from(partitions),
            length,
        };
        let nodes = view.members.iter().enumerate().filter_map(|(at, member)| {
            let region = member.region.as_str();
            let data = self.regions.get(region).copied().unwrap_or_default();
            let staying = staying.get(region);
            let (nodes, zones) = staying.map_or((0, 0), |(nodes, zones)| (*nodes, zones.len()));
            let before = share(held[at], data.length);
            let after = share(quotas[at], list_length.min(nodes));
            let bytes = |share: Share| data.bytes * share.copies(data.replicas);
            let most = if members[at].is_some() { 1.0 } else { 0.0 };
            Some(Node {
                id: member.id,
                disk: *self.disks.get(&member.id)?,
                region,
                closed_zone: (zones <= list_length).then_some(&member.zone),
                before,
                after,
                growth_bytes: bytes(after) - bytes(before),
                extra_bytes_max: bytes(Share {
                    lists: most,
                    ..after
                }) - bytes(after),
            })
        });
        let nodes = nodes.collect();
        Ok(Projection { nodes })
    }

    /// The nodes that cannot take the data that is due to them. `disks` are the projector's.
    pub fn overfilled(&self, disks: &Disks) -> Vec<NodeSpace> {
        let limit = Limit::of(self.view, &[], disks);
        let mut nodes = self
            .after(&[])
            .map(|now| now.nodes(limit))
            .unwrap_or_default();
        nodes.retain(|node| !node.fits());
        nodes
    }

    /// Those of the largest nodes whose data could not be rebuilt if they died now, each with the
    /// bytes that would find no space. Where replicas cannot leave their zone, each zone has a
    /// largest node.
    pub fn unrebuildable(&self) -> Vec<(NodeId, u64)> {
        let Ok(now) = self.after(&[]) else {
            return Vec::new();
        };
        let is_active = |node: &&Node<'_>| {
            let member = self.view.member(node.id);
            member.is_some_and(|member| member.state == MemberState::Active)
        };
        let mut nodes: Vec<_> = now.nodes.iter().filter(is_active).collect();
        // Of equal nodes, the one with the most free space is the greatest loss.
        nodes.sort_by_key(|node| {
            let capacity = self.view.member(node.id).map(|member| member.capacity);
            (node.pool(), Reverse((capacity, node.disk.headroom_bytes())))
        });
        nodes.dedup_by_key(|node| node.pool());
        let lost = nodes.into_iter().filter_map(|node| {
            let after = self.after(&[RingChange::Leave(node.id)]).ok()?;
            let missing = after.missing_bytes(node.id, Limit::Hard);
            (missing > 0).then_some((node.id, missing))
        });
        lost.collect()
    }
}

impl Projection<'_> {
    /// Moves a bucket between two layouts. One copy of it has `bytes`. A bucket that is new has no
    /// layout to move from.
    pub fn add_bucket(&mut self, from: Option<Layout<'_>>, to: Layout<'_>, bytes: u64) {
        for node in &mut self.nodes {
            let copies = |layout: Layout<'_>| {
                let covers = usize::from(layout.covers(node.region));
                node.after.copies(usize::from(layout.replicas) * covers)
            };
            node.growth_bytes += bytes as f64 * (copies(to) - from.map_or(0.0, copies));
        }
    }

    /// Leaves out the pending moves, so that only the buckets that are added later count.
    #[must_use]
    pub fn without_moves(mut self) -> Self {
        for node in &mut self.nodes {
            node.growth_bytes = 0.0;
            if node.before.lists > node.after.lists {
                node.after = node.before;
            }
        }
        self
    }

    /// Each node that has reported its disk, sorted by id.
    pub fn nodes(&self, limit: Limit) -> Vec<NodeSpace> {
        let space = |node: &Node<'_>| NodeSpace {
            node: node.id,
            disk: node.disk,
            // A negative number becomes 0.
            added_bytes: node.growth_bytes as u64,
            freed_bytes: -node.growth_bytes as u64,
            room_bytes: limit.room_bytes(&node.disk),
        };
        self.nodes.iter().map(space).collect()
    }

    /// The bytes that find no space in the rebuild of a dead node. A rebuild passes over a node
    /// that has no room, so the free space of the others counts as far as the zones allow.
    pub fn missing_bytes(&self, dead: NodeId, limit: Limit) -> u64 {
        let Some(dead) = self.nodes.iter().find(|node| node.id == dead) else {
            return 0;
        };
        let mut pools = BTreeMap::<_, f64>::new();
        for node in self.nodes.iter().filter(|node| node.region == dead.region) {
            let left = limit.room_bytes(&node.disk) as f64 - node.growth_bytes.max(0.0);
            *pools.entry(node.pool()).or_default() += left.min(node.extra_bytes_max);
        }
        // A zone that keeps other nodes takes the data itself.
        let stays = |node: &Node<'_>| node.pool() == dead.pool() && node.after.lists > 0.0;
        if self.nodes.iter().any(stays) && dead.closed_zone.is_some() {
            pools.retain(|pool, _| *pool == dead.pool());
        }
        pools.values().map(|left| -left as u64).sum()
    }
}

impl<'a> Node<'a> {
    /// Nodes with the same pool can stand in for each other.
    fn pool(&self) -> (&'a str, Option<&'a str>) {
        (self.region, self.closed_zone)
    }
}

impl Share {
    /// The node's part of a bucket with this replication factor, in copies of the bucket. Every
    /// prefix of the lists is balanced.
    fn copies(self, replicas: usize) -> f64 {
        self.lists * replicas.min(self.length) as f64 / self.length.max(1) as f64
    }
}

/// The partition replicas of each member, without the moves in progress.
pub(super) fn held(view: &View) -> Vec<u32> {
    let mut held = vec![0; view.members.len()];
    for index in view.table.regions.iter().flat_map(RegionTable::places) {
        if let Some(held) = held.get_mut(index as usize) {
            *held += 1;
        }
    }
    held
}

#[cfg(test)]
mod tests;
