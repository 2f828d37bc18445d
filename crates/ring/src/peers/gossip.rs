//! Spreads epochs from peer to peer.
//!
//! In a small cluster, the proposer sends a new epoch to every node. In a large one it sends it to
//! the voters, and every node forwards each epoch that takes effect to [`FANOUT`] successors. A
//! node that is missed fetches the epoch after its next heartbeat.

use super::overlay::{Overlay, SMALL_MAX};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;

/// The number of successors to which a node forwards epochs.
pub const FANOUT: usize = 4;
/// The pause between two messages to one successor, in milliseconds. The epochs of that time share
/// the next message.
pub const PAUSE_MS: u64 = 250;
/// The attempts to forward an epoch, after which it is left to the heartbeats.
const ATTEMPTS_MAX: u32 = 5;
/// The number of neighbors that a node asks for an epoch that it lacks.
const ASKED: usize = 3;

/// The progress of forwarding to one successor. Epochs are given by number.
#[derive(Clone, Copy, Debug)]
pub struct Forwarding {
    /// The newest epoch that the successor is taken to have.
    has: u64,
    failures: u32,
}

impl Forwarding {
    /// Forwards the epochs after this one.
    pub fn new(epoch: u64) -> Self {
        Self {
            has: epoch,
            failures: 0,
        }
    }

    /// The epoch whose successors are to be sent by a node that is at `newest`, if any.
    pub fn next(&self, newest: u64) -> Option<u64> {
        (self.has < newest).then_some(self.has)
    }

    /// Takes the outcome of sending the epochs up to `sent`: the successor's newest epoch, or
    /// `None` after a failure.
    pub fn handle_reply(&mut self, sent: u64, holds: Option<u64>) {
        let has = holds.map_or(self.has, |holds| holds.min(sent));
        self.failures = if has > self.has { 0 } else { self.failures + 1 };
        self.has = has;
        if self.failures >= ATTEMPTS_MAX {
            *self = Self::new(sent);
        }
    }
}

/// The nodes to which the proposer of an epoch sends it.
pub fn announced_to(members: &[NodeId], voters: &[NodeId], own: NodeId) -> Vec<NodeId> {
    let all = if members.len() <= SMALL_MAX {
        members
    } else {
        voters
    };
    all.iter().copied().filter(|node| *node != own).collect()
}

/// One of the [`FANOUT`] nodes to which a node forwards epochs. A small cluster needs that only
/// with three or more regions, where the proposer may reach a region only through another. Each
/// node then gets them from one node of each other region.
pub fn successor(overlay: &Overlay, view: &View, own: NodeId, ring: usize) -> Option<NodeId> {
    if view.members.len() > SMALL_MAX || view.table.regions.len() < 3 {
        return overlay.successor(own, ring);
    }
    let nodes_in = |region: &str| {
        let members = view.members.iter().filter(|m| m.region == region);
        members.map(|member| member.id).collect::<Vec<_>>()
    };
    let home = &view.member(own)?.region;
    let near = nodes_in(home);
    let index = near.iter().position(|node| *node == own)?;
    let others = view.table.regions.iter().filter(|t| t.region != *home);
    let share = |region| nodes_in(region).into_iter().skip(index).step_by(near.len());
    others.flat_map(|table| share(&table.region)).nth(ring)
}

/// Whether a node may ask the voters for epochs. In a large cluster, that would overload them.
pub fn asks_voters(members: &[NodeId], voters: &[NodeId], own: NodeId) -> bool {
    members.len() <= SMALL_MAX || voters.contains(&own)
}

/// The nodes to ask for an epoch that a request needs. `random` is any random number.
pub fn sources(overlay: &Overlay, voters: &[NodeId], own: NodeId, random: u64) -> Vec<NodeId> {
    let mut sources = Vec::new();
    if asks_voters(overlay.members(), voters, own) {
        sources.extend(voters.iter().filter(|voter| **voter != own));
    }
    // The voters that this node knows may be the ones that were lost.
    let mut others = overlay.successors(own);
    others.retain(|node| !sources.contains(node));
    let first = random % others.len().max(1) as u64;
    others.rotate_left(first as usize);
    sources.extend(others.into_iter().take(ASKED));
    sources
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::overlay::tests::overlay;

    #[test]
    fn in_three_small_regions_each_node_gets_epochs_from_both_others() {
        let region = |node: NodeId| ["ap", "eu", "us"][node.0 as usize % 3];
        let member = |id| annulet_protocol::view::Member {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: region(NodeId(id)).into(),
            state: annulet_protocol::view::MemberState::Active,
        };
        let plan = crate::cluster::Plan {
            cluster: Default::default(),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 2,
            list_length: 3,
            members: (1..=10).map(member).collect(),
            buckets: Vec::new(),
        };
        let view = plan.view().unwrap();
        let nodes = view.members.ids();
        let mut reached = std::collections::BTreeSet::new();
        for (node, ring) in nodes
            .iter()
            .flat_map(|n| (0..FANOUT).map(|ring| (*n, ring)))
        {
            let next = successor(&Overlay::new(nodes), &view, node, ring);
            reached.extend(next.map(|next| (region(node), next)));
        }
        assert_eq!(reached.len(), 2 * nodes.len());
    }

    #[test]
    fn a_successor_that_is_behind_gets_the_earlier_epochs_too() {
        let mut forwarding = Forwarding::new(7);
        assert_eq!((forwarding.next(7), forwarding.next(8)), (None, Some(7)));
        forwarding.handle_reply(8, Some(3));
        assert_eq!(forwarding.next(8), Some(3));
        forwarding.handle_reply(8, Some(9));
        assert_eq!((forwarding.next(8), forwarding.next(9)), (None, Some(8)));
    }

    #[test]
    fn forwarding_without_progress_ends() {
        for holds in [None, Some(7), Some(2)] {
            let mut forwarding = Forwarding::new(7);
            for _ in 0..ATTEMPTS_MAX {
                assert!(forwarding.next(8).is_some());
                forwarding.handle_reply(8, holds);
            }
            assert_eq!(forwarding.next(8), None, "{holds:?}");
        }
    }

    #[test]
    fn only_in_a_small_cluster_do_all_nodes_ask_the_voters() {
        let voters = [1, 2, 3, 4, 5].map(NodeId);
        assert!(sources(&overlay(9), &voters, NodeId(9), 0).starts_with(&voters));
        let large = overlay(5_000);
        let others = large.members()[5..].iter();
        let asked = others.flat_map(|node| sources(&large, &voters, *node, node.0));
        assert!(asked.filter(|node| voters.contains(node)).count() <= 5 * 8);
        assert_eq!(
            announced_to(large.members(), &voters, NodeId(1)),
            voters[1..]
        );
        assert_eq!(
            announced_to(overlay(9).members(), &voters, NodeId(1)).len(),
            8
        );
    }
}
