//! For each peer: since when it has been reachable, and how far this node may be behind it.

use super::{Findings, Local, Scope};
use crate::repair::maintenance::range_state_in;
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::RangeId;
use annulet_protocol::repair::status::RepairLag;
use std::collections::BTreeMap;

/// The nodes that share a range with this one. All times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

#[derive(Debug, Default)]
struct Peer {
    first_tried_ms: u64,
    reachable_since_ms: Option<u64>,
    /// The start of the last cycle in which the peer answered throughout.
    pulled_ms: Option<u64>,
    /// The ranges that failed in that cycle, and when each was last pulled.
    unpulled: BTreeMap<RangeId, Option<u64>>,
}

impl Peer {
    fn pulled_ms(&self, range: RangeId) -> Option<u64> {
        self.unpulled.get(&range).copied().unwrap_or(self.pulled_ms)
    }
}

impl Peers {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    /// Since when a peer has answered in every cycle.
    pub(super) fn reachable_since_ms(&self, peer: NodeId) -> Option<u64> {
        self.0.get(&peer)?.reachable_since_ms
    }

    /// When a range was last pulled from a peer.
    pub(super) fn pulled_ms(&self, peer: NodeId, range: RangeId) -> Option<u64> {
        self.0.get(&peer)?.pulled_ms(range)
    }

    /// Adds the peers that no cycle has tried yet, so that their lag counts from the start.
    pub(super) fn expect<S>(&mut self, scope: Scope, local: &Local<'_, S>) {
        let view = local.context.view;
        let node = local.replica.node;
        let ranges = local.current_ranges();
        let replicas =
            ranges.filter_map(|(range, _)| range_state_in(view, local.context.marks, node, range));
        for (_, replicas) in replicas {
            for peer in scope.peers(node, &replicas).into_iter().flatten() {
                self.0.entry(peer).or_insert_with(|| Peer {
                    first_tried_ms: local.mono_ms,
                    ..Peer::default()
                });
            }
        }
    }

    pub(super) fn end_cycle(&mut self, findings: &Findings) {
        let mut before = std::mem::take(&mut self.0);
        let peers = findings.unpulled.iter();
        for (node, unpulled) in peers.filter(|(node, _)| !findings.outdated.contains(node)) {
            let mut peer = before.remove(node).unwrap_or_else(|| Peer {
                first_tried_ms: findings.began_ms,
                ..Peer::default()
            });
            if findings.silent.contains(node) {
                peer.reachable_since_ms = None;
            } else {
                let since = |range: &RangeId| (*range, peer.pulled_ms(*range));
                peer.unpulled = unpulled.iter().map(since).collect();
                peer.pulled_ms = Some(findings.began_ms);
                peer.reachable_since_ms.get_or_insert(findings.began_ms);
            }
            self.0.insert(*node, peer);
        }
    }

    /// The lag behind each peer.
    pub(super) fn lags(&self, mono_ms: u64) -> impl Iterator<Item = RepairLag> {
        self.0.iter().map(move |(node, peer)| {
            let oldest = peer
                .unpulled
                .values()
                .fold(peer.pulled_ms, |a, b| a.min(*b));
            let mut lag = RepairLag::default();
            lag.peer = *node;
            lag.lag_ms = mono_ms.saturating_sub(oldest.unwrap_or(peer.first_tried_ms));
            lag.compared = oldest.is_some();
            lag
        })
    }
}
