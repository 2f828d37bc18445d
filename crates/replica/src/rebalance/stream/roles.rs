//! The part that a node has in the move of a partition: source, next replica, or neither.

use crate::repair::marks::RangeMarks;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{MemberState, View};
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::{
    Lists, Nodes, ReplicaSet, current_lists, next_lists, source_lists,
};
use annulet_ring::rebalance::sources::{self, named_lists};

/// Whether an operator has accepted the loss of a node, so that nothing waits for its data.
pub(crate) fn is_lost(view: &View, node: NodeId) -> bool {
    let member = view.member(node);
    member.is_some_and(|member| member.state == MemberState::Lost)
}

/// The current replicas of a partition, or of the bucket whose layout it is switching.
pub(crate) fn current_replicas(view: &View, partition: u32) -> Nodes {
    source_lists(view, partition)
        .into_iter()
        .flatten()
        .collect()
}

/// Whether a node is in the next preference lists of a joint partition.
pub(crate) fn is_next_replica(view: &View, own: NodeId, joint: &Joint) -> bool {
    next_lists(view, joint)
        .iter()
        .any(|list| list.contains(&own))
}

/// Whether a node takes part in the move of a joint partition.
pub(super) fn is_streaming(view: &View, own: NodeId, joint: &Joint) -> bool {
    is_next_replica(view, own, joint)
        && (is_in(view, own, &joint.region) || !sources::is_local(view, joint))
}

pub(super) fn is_in(view: &View, node: NodeId, region: &str) -> bool {
    view.member(node)
        .is_some_and(|member| member.region == region)
}

/// The layouts in which a node is a next replica of a partition, each with whether it is new there.
pub(super) fn layouts<'a>(view: &'a View, own: NodeId, joint: &Joint) -> Vec<(Layout<'a>, bool)> {
    if let Some(bucket) = view.switching(joint.partition) {
        let is_new = !current_replicas(view, joint.partition).contains(&own);
        return vec![(Layout::at(view, bucket, joint.partition), is_new)];
    }
    let current = current_lists(view, joint.partition);
    let next = next_lists(view, joint);
    let holds = |layout: &Layout<'_>, lists: &[Nodes]| {
        let mut regions = view.table.regions.iter().zip(lists);
        regions.any(|(table, list)| layout.prefix(&table.region, list).contains(&own))
    };
    let layouts = Layout::all_at(view, joint.partition).into_iter();
    let layouts = layouts.filter(|layout| holds(layout, &next));
    layouts
        .map(|layout| (layout, !holds(&layout, &current)))
        .collect()
}

/// The current replicas in all regions, for each layout to which a node is new.
pub(super) fn majorities(view: &View, own: NodeId, joint: &Joint) -> Vec<Nodes> {
    let lists = named_lists(view, joint.partition);
    let replicas = |(layout, _): (Layout<'_>, bool)| {
        let prefixes = lists
            .iter()
            .map(|(region, list)| layout.prefix(region, list));
        prefixes.flatten().copied().collect()
    };
    let new = layouts(view, own, joint).into_iter();
    new.filter(|(_, is_new)| *is_new).map(replicas).collect()
}

/// Whether a node may lack acknowledged writes of a bucket that is moving at this position, and is
/// one of its current replicas. It then counts towards no majority of a stream, not even its own.
pub(crate) fn is_unrecovered_source(
    view: &View,
    marks: &RangeMarks,
    own: NodeId,
    at: KeyHash,
) -> bool {
    unrecovered(view, marks, at).any(|(current, _)| nodes(&current).any(|node| node == own))
}

/// Whether a node may lack acknowledged writes of a bucket that is moving at this position, and
/// will have no other replica to recover them from.
pub(super) fn is_unrecovered_successor(
    view: &View,
    marks: &RangeMarks,
    own: NodeId,
    at: KeyHash,
) -> bool {
    unrecovered(view, marks, at).any(|(_, next)| nodes(&next).eq([own]))
}

/// The current and next replicas of each bucket that is moving at a position, and that has a loss
/// to recover from.
fn unrecovered<'a>(
    view: &'a View,
    marks: &'a RangeMarks,
    at: KeyHash,
) -> impl Iterator<Item = (Lists, Lists)> + 'a {
    view.buckets.iter().filter_map(move |bucket| {
        marks.loss_in(bucket, marks.at(bucket.number, at))?;
        let replicas = ReplicaSet::of(view, bucket, at);
        Some((replicas.regions, *replicas.next?))
    })
}

fn nodes(lists: &Lists) -> impl Iterator<Item = NodeId> + '_ {
    lists.iter().flat_map(|list| &list.nodes).copied()
}
