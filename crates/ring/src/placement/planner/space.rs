//! Keeps moves within the disk space of the nodes that receive them.
//!
//! The planned table ignores disks. A move that does not fit waits, unless it replaces a lost
//! replica: that one goes to another node, and the table is balanced once there is space again.

use std::collections::HashMap;

use super::{Move, NodeStatus, RegionPlan};
use crate::rebalance::sources::CopyRules;

/// What a node with little disk space can still receive, the least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// Not even the writes that it has missed, so a move in which it stays may never finish.
    Stalled,
    /// Nothing, so the moves to it are aborted.
    Exhausted,
    /// This many partitions, including those that are moving to it.
    Partitions(u8),
}

impl Room {
    /// The most moves that the node may receive at a time.
    pub fn moves_max(self) -> usize {
        match self {
            Self::Stalled | Self::Exhausted => 0,
            Self::Partitions(count) => count.into(),
        }
    }
}

/// The moves that each node with limited room is receiving.
#[derive(Debug, Default)]
pub(super) struct Intake(HashMap<u32, usize>);

impl Intake {
    /// Counts a move if its receivers have room for it, and returns whether they have.
    pub(super) fn admit(&mut self, receivers: &[u32], status: &impl Fn(u32) -> NodeStatus) -> bool {
        let has_room = |node: &u32| {
            let count = self.0.get(node).copied().unwrap_or(0);
            let room = status(*node).room();
            room.is_none_or(|room| count < room.moves_max())
        };
        let is_admitted = receivers.iter().all(has_room);
        if is_admitted {
            self.count(receivers);
        }
        is_admitted
    }

    /// Counts a move that is in progress.
    pub(super) fn count(&mut self, receivers: &[u32]) {
        for node in receivers {
            *self.0.entry(*node).or_default() += 1;
        }
    }
}

/// If a move would rebuild a lost replica on a node without room, puts another node of the region
/// in its place. Returns whether it did.
pub(super) fn redirect<Z: PartialEq>(
    one: &mut Move,
    have: &[u32],
    plan: &RegionPlan,
    rules: &CopyRules<'_>,
    status: &impl Fn(u32) -> NodeStatus,
    zone: &impl Fn(u32) -> Z,
) -> bool {
    let has_room = |node: u32| status(node).room().is_none_or(|room| room.moves_max() > 0);
    let is_stuck = |(goes, comes): (&u32, &u32)| {
        goes != comes
            && status(*goes).is_lost()
            && !has_room(*comes)
            && rules.receives(&one.region, have, &one.next, comes)
    };
    let Some(at) = have.iter().zip(&one.next).position(is_stuck) else {
        return false;
    };
    let in_zone_of = |node: u32, list: &[u32]| {
        let beside = list.iter().filter(|other| zone(**other) == zone(node));
        beside.count()
    };
    let want = plan.list(one.partition);
    let zone_limit = want.iter().map(|node| in_zone_of(*node, want)).max();
    let mut others = have.to_vec();
    others.remove(at);
    // The planned lists name each node in proportion to its share.
    let start = one.partition as usize * plan.length;
    let nodes = plan.replicas[start..].iter().chain(&plan.replicas[..start]);
    let eligible = nodes.take(SEARCHED_MAX).filter(|node| {
        status(**node).answers()
            && has_room(**node)
            && !have.contains(node)
            && Some(in_zone_of(**node, &others)) < zone_limit
    });
    let best = eligible.min_by_key(|node| status(**node) != NodeStatus::Stays);
    best.map(|node| one.next[at] = *node).is_some()
}

/// The most entries of the planned table that are searched for another receiver.
const SEARCHED_MAX: usize = 4_096;
