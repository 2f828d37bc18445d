//! Finds the moving partitions that have lost a replica. Their pages have priority.
//!
//! A view does not tell a dead node from one that is decommissioned while it runs. Senders and
//! receivers therefore each probe the leaving replicas of their own moves. The result affects the
//! order and the rate of pages. Receivers also probe slow and failing sources, and do not wait for
//! an unreachable one that no majority needs.

use super::stream::{current_replicas, is_next_replica};
use crate::fair::Priority;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::collections::{BTreeMap, BTreeSet};

/// The pause between two probes, in milliseconds.
pub const PROBE_EVERY_MS: u64 = 1_000;

/// One node's knowledge of the rebuilds that it takes part in.
#[derive(Clone, Debug, Default)]
pub struct Rebuilds {
    /// The leaving replicas of each moving token range, by its first position.
    leaving: BTreeMap<KeyHash, Vec<NodeId>>,
    /// The nodes that did not answer their last probe.
    dead: BTreeSet<NodeId>,
}

impl Rebuilds {
    /// Takes a new view.
    pub fn follow(&mut self, view: &View, own: NodeId) {
        let leaves = |node: &NodeId| view.member(*node).is_some_and(|m| m.state.is_to_go());
        self.dead.retain(|node| view.member(*node).is_some());
        self.leaving.clear();
        for joint in &view.table.joint {
            let replicas = current_replicas(view, joint.partition);
            if replicas.contains(&own) || is_next_replica(view, own, joint) {
                let (from, _) = KeyHash::token_range(joint.partition, view.table.partitions);
                let others = replicas.into_iter().filter(|node| *node != own);
                self.leaving.insert(from, others.filter(leaves).collect());
            }
        }
    }

    /// The leaving replicas.
    pub fn suspects(&self) -> Vec<NodeId> {
        let nodes: BTreeSet<_> = self.leaving.values().flatten().copied().collect();
        nodes.into_iter().collect()
    }

    /// Takes the result of a probe.
    pub fn handle_probe(&mut self, node: NodeId, has_answered: bool) {
        if has_answered {
            self.dead.remove(&node);
        } else {
            self.dead.insert(node);
        }
    }

    /// Whether a node did not answer its last probe.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.dead.contains(&node)
    }

    /// The priority of the moving token range that begins at `from`.
    pub fn priority(&self, from: KeyHash) -> Priority {
        let mut leaving = self.leaving.get(&from).into_iter().flatten();
        if leaving.any(|node| self.is_dead(*node)) {
            Priority::Rebuild
        } else {
            Priority::Normal
        }
    }
}
