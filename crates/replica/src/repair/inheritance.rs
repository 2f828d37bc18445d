//! A future replica inherits the marks of a moving range before it serves or streams the range.
//!
//! Without the `closed` mark it would accept a late write whose tombstone the others have purged.
//! It asks a majority of the current replicas, whose marks no longer change under a joint
//! configuration. That majority overlaps the one it streams from, so its floor covers every
//! tombstone that the stream lacks.
//!
//! Records that it kept from an earlier assignment may have been deleted and purged since, so it
//! first discards those at or below `closed`. The stream brings back the ones that are live. A
//! discarded record that the others may not have seen becomes a hint for them.
//!
//! It also inherits the [`former`] replicas that purging waits for.

use super::former;
use super::maintenance::{Maintenance, MarkChange, range_state_in};
use super::marks::{Marks, RangeMarks};
use crate::rebalance::ownership::OwnershipChange;
use crate::rebalance::stream::{is_lost, is_next_replica};
use crate::rules::Replica;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::{FormerReplica, RepairAnswer, RepairQuestion};
use annulet_protocol::repair::{RANGES_MAX, RangeId, RangeState, Ranges};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::is_enough_to_copy;
use annulet_ring::rebalance::sources;
use std::collections::{BTreeMap, BTreeSet};

/// One attempt to inherit the marks of all ranges that lack them.
#[derive(Clone, Debug)]
pub struct Inheritance {
    partitions: u32,
    ranges: Vec<Heir>,
    formers: BTreeSet<FormerReplica>,
}

#[derive(Clone, Debug)]
struct Heir {
    range: RangeId,
    replicas: ReplicaSet,
    /// The floor from an earlier assignment.
    floor: Stamp,
    /// This node's region, if the move is local to it.
    local: Option<usize>,
    states: BTreeMap<NodeId, RangeState>,
}

impl Heir {
    fn is_source(&self, node: NodeId) -> bool {
        let mut lists = self.replicas.regions.iter();
        lists.any(|list| list.nodes.contains(&node))
    }

    fn is_answered(&self, is_lost: impl Fn(NodeId) -> bool) -> bool {
        let has = |node| self.states.contains_key(&node);
        let is_enough = |nodes: &[NodeId]| is_enough_to_copy(nodes, usize::MAX, has, &is_lost);
        let lists = || self.replicas.regions.iter();
        let all: Vec<_> = lists().flat_map(|list| &list.nodes).copied().collect();
        let mut needed = lists().filter(|list| self.local.is_none_or(|own| own == list.region));
        needed.all(|list| is_enough(&list.nodes)) && (self.local.is_none() || is_enough(&all))
    }
}

impl Inheritance {
    /// The ranges that await their marks. `None`: there are none.
    pub fn of(replica: &Replica, view: &View, marks: &RangeMarks) -> Option<Self> {
        let joint = view.table.joint.iter();
        let joint = joint.filter(|joint| is_next_replica(view, replica.node, joint));
        let ranges = joint.flat_map(|joint| {
            let buckets = view.buckets.iter();
            buckets.map(|bucket| RangeId::from((bucket.number, joint.partition)))
        });
        let heir = |range: RangeId| {
            let (range_state, replicas) = range_state_in(view, marks, replica.node, range)?;
            let joint = view.table.joint(range.partition);
            let is_local = joint.is_some_and(|joint| sources::is_local(view, joint));
            (range_state.awaits_marks && replica.inherits_marks()).then(|| Heir {
                range,
                local: replicas.region_of(replica.node).filter(|_| is_local),
                replicas,
                floor: range_state.marks.floor,
                states: BTreeMap::new(),
            })
        };
        let ranges: Vec<_> = ranges.filter_map(heir).collect();
        let partitions = view.table.partitions;
        (!ranges.is_empty()).then_some(Self {
            partitions,
            ranges,
            formers: BTreeSet::new(),
        })
    }

    /// The token ranges that must not be streamed yet.
    pub fn pending(&self) -> Vec<OwnershipChange> {
        let mut partitions: Vec<_> = self.ranges.iter().map(|h| h.range.partition).collect();
        partitions.dedup();
        let whole = |partition| {
            let (from, until) = KeyHash::token_range(partition, self.partitions);
            OwnershipChange {
                until,
                ..OwnershipChange::at(from)
            }
        };
        partitions.into_iter().map(whole).collect()
    }

    /// The operations to send to each current replica.
    pub fn questions(&self) -> Vec<(NodeId, Vec<Operation>)> {
        /// The most questions in one request. The rest follows in the next attempt.
        const QUESTIONS_MAX: usize = 32;
        let mut asked = BTreeMap::<NodeId, Vec<RangeId>>::new();
        for heir in &self.ranges {
            for node in heir.replicas.all().filter(|node| heir.is_source(*node)) {
                asked.entry(node).or_default().push(heir.range);
            }
        }
        let question = |ranges: &[RangeId]| {
            Operation::Repair(RepairQuestion::Ranges(Ranges {
                partitions: self.partitions,
                ranges: ranges.to_vec(),
            }))
        };
        let questions = |(node, ranges): (NodeId, Vec<RangeId>)| {
            let chunks = ranges.chunks(RANGES_MAX).take(QUESTIONS_MAX);
            (node, chunks.map(question).collect())
        };
        asked.into_iter().map(questions).collect()
    }

    /// Handles one replica's answers.
    pub fn take(&mut self, node: NodeId, answers: &[Answer]) {
        let mut heirs = self.ranges.iter_mut().filter(|heir| heir.is_source(node));
        for answer in answers {
            let asked = heirs.by_ref().take(RANGES_MAX);
            let states = match answer {
                Answer::Repair(RepairAnswer::States(states)) => {
                    self.formers.extend(&states.formers);
                    &states.states[..]
                }
                _ => &[],
            };
            for (at, heir) in asked.enumerate() {
                let state = states.get(at).copied().flatten();
                let state = state.filter(|state| !state.recovering);
                heir.states.extend(state.map(|state| (node, state)));
            }
        }
    }

    /// Whether a majority has answered for every range, so that the others need not be awaited.
    pub fn is_answered(&self) -> bool {
        self.ranges.iter().all(|heir| heir.is_answered(|_| false))
    }

    /// The changes for the ranges with enough answers. Replicas whose loss was accepted are not
    /// needed.
    pub fn end(self, replica: &Replica, view: &View) -> Option<Maintenance> {
        let answered = self.ranges.iter();
        let answered = answered.filter(|heir| heir.is_answered(|node| is_lost(view, node)));
        let change = |heir: &Heir| {
            let marks @ Marks { closed, .. } = inherited_marks(heir.states.values());
            let discards = closed > heir.floor && !fault!(replica, OldRecordsKept);
            MarkChange {
                range: heir.range,
                lists_epoch: heir.replicas.epoch,
                discard: discards.then_some(closed),
                marks: Marks {
                    inherited: heir.replicas.epoch,
                    // The stream, which starts now, brings anything that a crash lost.
                    recovered: true,
                    ..marks
                },
            }
        };
        let changes: Vec<_> = answered.map(change).collect();
        let notes = self.formers.iter().map(former::put).collect();
        (!changes.is_empty()).then(|| Maintenance::note_and_mark(self.partitions, notes, changes))
    }
}

/// The marks that follow from the states of a majority of the current replicas.
///
/// `closed` is their lowest. Each of them has the writes up to there, so the stream brings them. A
/// higher mark could shut out a write that only a former replica has. The lowest suffices, because
/// no replica has merged a timestamp that another has not closed.
pub fn inherited_marks<'a>(states: impl Iterator<Item = &'a RangeState> + Clone) -> Marks {
    let of = |mark: fn(&RangeState) -> Stamp| states.clone().map(mark);
    let floor = of(|state| state.floor).max().unwrap_or_default();
    let closed = of(|state| state.closed).min().unwrap_or_default();
    Marks {
        closed: of(|state| state.merged).fold(closed, Stamp::max),
        merged: of(|state| state.merged)
            .min()
            .unwrap_or_default()
            .max(floor),
        floor,
        ..Marks::default()
    }
}
