//! Chooses the partitions that switch to the layout of a [moving bucket].
//!
//! Moves of lists go first. A layout move takes what they leave of the limits, none starts during a
//! rebuild, and one that would delay a rebuild, wait for an unreachable node or overfill a disk is
//! aborted. The partition then needs only its current replicas again.
//!
//! No partition switches while the target has [too few nodes](hold). A partition whose replicas are
//! all marked as lost cannot be rebuilt where it is, so it switches without them.
//!
//! [moving bucket]: annulet_protocol::bucket_move

use super::reconcile::{Missing, list_length, node_status};
use super::sources::{Sources, named_lists};
use crate::metadata::moves::{active_nodes, hold};
use crate::placement::layout::Layout;
use crate::placement::planner::Limits;
use crate::placement::replicas::{Nodes, layout_lists};
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::ListChange;
use annulet_protocol::view::{MemberState, View};
use std::collections::{BTreeMap, BTreeSet};

/// The layout moves that can start now, beside the list changes in `opened`.
pub(super) fn open(
    view: &View,
    opened: &[ListChange],
    missing: Missing<'_>,
    limits: Limits,
) -> Vec<ListChange> {
    let (Some(moving), Some(switch)) = (view.bucket_move(), Switch::of(view)) else {
        return Vec::new();
    };
    let joint = view.table.joint.iter().map(|joint| joint.partition);
    let busy: BTreeSet<_> = joint.chain(opened.iter().map(|c| c.partition())).collect();
    if hold(view).is_some() || busy.iter().any(|at| switch.awaits_rebuild(*at, missing)) {
        return Vec::new();
    }
    let mut loads = BTreeMap::<NodeId, usize>::new();
    for partition in busy.iter().filter(|at| view.switching(**at).is_some()) {
        for node in switch.nodes(*partition) {
            *loads.entry(node).or_default() += 1;
        }
    }
    let lengths = switch.lengths();
    let can_open = |partition: &u32| {
        let nodes = switch.nodes(*partition);
        let has_room = |node: &NodeId| loads.get(node).is_none_or(|load| *load < limits.arriving);
        let has_space = |node: NodeId| {
            let load = loads.get(&node).copied().unwrap_or(0);
            !missing.fills_up(node) && missing.room(node).is_none_or(|r| load < r.moves_max())
        };
        let can_open = nodes.iter().all(has_room)
            && switch.is_filled(*partition, &lengths)
            && switch.receivers(*partition).all(has_space)
            && switch.can_finish(*partition, |node| missing.is_silent(node))
            && !switch.awaits_rebuild(*partition, missing);
        for node in nodes.into_iter().filter(|_| can_open) {
            *loads.entry(node).or_default() += 1;
        }
        can_open
    };
    let partitions = 0..view.table.partitions;
    let pending = partitions.filter(|at| moving.is_pending(*at) && !busy.contains(at));
    let room = limits.total.saturating_sub(busy.len());
    let opened = pending.filter(can_open).take(room);
    opened.map(ListChange::Switching).collect()
}

/// Whether the layout move of a partition must be aborted.
pub(super) fn must_yield(view: &View, partition: u32, missing: Missing<'_>) -> bool {
    let Some(switch) = Switch::of(view) else {
        return true;
    };
    // Beside a node that has long been down, a recovering or silent one may not return soon either.
    let has_lost = switch.nodes(partition).iter().any(|n| missing.is_lost(*n));
    let is_down = |node| missing.is_lost(node) || has_lost && missing.is_silent(node);
    switch.awaits_rebuild(partition, missing)
        || !switch.can_finish(partition, is_down)
        || (switch.receivers(partition)).any(|node| missing.is_exhausted(node))
}

/// The current and next replicas of the moving bucket in a partition that has yet to switch.
pub(super) fn participants(view: &View, partition: u32) -> Nodes {
    let nodes = Switch::of(view).map(|switch| switch.nodes(partition));
    nodes.unwrap_or_default()
}

/// The direction in which the partitions switch.
struct Switch<'a> {
    view: &'a View,
    from: Layout<'a>,
    to: Layout<'a>,
}

impl<'a> Switch<'a> {
    fn of(view: &'a View) -> Option<Self> {
        let bucket = view.bucket(view.bucket_move()?.target.number)?;
        let [from, to] = Layout::ends(view, bucket);
        Some(Self { view, from, to })
    }

    fn replicas(&self, layout: Layout<'_>, partition: u32) -> Nodes {
        let lists = layout_lists(self.view, layout, partition);
        lists.into_iter().flatten().collect()
    }

    /// The distinct nodes of both layouts.
    fn nodes(&self, partition: u32) -> Nodes {
        let mut nodes = self.replicas(self.from, partition);
        nodes.extend(self.replicas(self.to, partition));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Whether a partition has lost a replica, and its rebuild goes first.
    fn awaits_rebuild(&self, partition: u32, missing: Missing<'_>) -> bool {
        let tables = self.view.table.regions.iter();
        let mut replicas = tables.flat_map(|table| table.list(partition));
        replicas.any(|index| node_status(self.view, missing, index).is_lost())
            && !self.is_stranded(partition)
    }

    /// Whether a partition has yet to switch, and the loss of all its replicas was accepted.
    fn is_stranded(&self, partition: u32) -> bool {
        let is_lost = |node: &NodeId| {
            let member = self.view.member(*node);
            member.is_some_and(|member| member.state == MemberState::Lost)
        };
        let moving = self.view.bucket_move();
        moving.is_some_and(|moving| moving.is_pending(partition))
            && self.replicas(self.from, partition).iter().all(is_lost)
    }

    /// The number of next replicas in each region that has active nodes, once its lists are filled.
    fn lengths(&self) -> BTreeMap<&'a str, usize> {
        let most = list_length(self.view).min(self.to.replicas.into());
        let nodes = active_nodes(self.view, self.to).into_iter();
        nodes
            .map(|(region, nodes)| (region, most.min(nodes)))
            .collect()
    }

    fn is_filled(&self, partition: u32, lengths: &BTreeMap<&str, usize>) -> bool {
        let is_filled = |(region, length): (&&str, &usize)| {
            let mut tables = self.view.table.regions.iter();
            tables.any(|table| table.region == *region && table.list(partition).count() >= *length)
        };
        !lengths.is_empty() && lengths.iter().all(is_filled)
    }

    /// The next replicas that are not current ones.
    fn receivers(&self, partition: u32) -> impl Iterator<Item = NodeId> {
        let current = self.replicas(self.from, partition);
        let next = self.replicas(self.to, partition).into_iter();
        next.filter(move |node| !current.contains(node))
    }

    /// Whether all next replicas stay and answer, and can read a majority of each region.
    fn can_finish(&self, partition: u32, is_down: impl Fn(NodeId) -> bool) -> bool {
        let is_up = |node| !is_down(node);
        let stays = |node: &NodeId| {
            let member = self.view.member(*node);
            is_up(*node) && member.is_some_and(|member| member.state == MemberState::Active)
        };
        let lists = named_lists(self.view, partition);
        self.replicas(self.to, partition).iter().all(stays)
            && (self.is_stranded(partition)
                || Sources::EachRegion.are_enough(self.from, &lists, is_up, |_| false))
    }
}
