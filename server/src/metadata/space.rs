//! The controller's warnings about disk space: the nodes that take no more partitions, and those
//! whose data could not be rebuilt. `annulet_ring::rebalance::projection` makes the estimates.

use super::reconcile::is_controller;
use crate::peers::survey;
use crate::state::State;
use annulet_protocol::findings::Problem;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::MetadataAnswer;
use annulet_protocol::sync::Mutex;
use annulet_ring::rebalance::projection::{Disks, Projector};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The nodes that the latest checks have found, for the summary.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    without_room: Mutex<BTreeSet<NodeId>>,
    /// Those that will have no room before the rebalance ends.
    overfilled: Mutex<BTreeSet<NodeId>>,
    unrebuildable: Mutex<BTreeSet<NodeId>>,
}

impl Shortages {
    pub(crate) fn all(&self) -> Vec<(NodeId, Problem)> {
        let full = &*self.without_room.lock() | &self.overfilled.lock();
        let full = full.into_iter().map(|node| (node, Problem::NoRoom));
        let unrebuildable = self.unrebuildable.lock().clone().into_iter();
        full.chain(unrebuildable.map(|node| (node, Problem::CannotRebuild)))
            .collect()
    }
}

/// Replaces a set of nodes, and returns those that are new in it.
fn replace(set: &Mutex<BTreeSet<NodeId>>, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut set = set.lock();
    let new = &nodes - &set;
    *set = nodes;
    new
}

/// Records the nodes to which the controller moves no partitions.
pub(super) fn set_without_room(state: &State, nodes: Vec<NodeId>) {
    state.metrics.disk.without_room.set(nodes.len() as i64);
    let new = replace(
        &state.metadata.shortages.without_room,
        BTreeSet::from_iter(nodes),
    );
    if let Some(node) = new.first() {
        tracing::warn!(
            %node,
            address = address(state, *node),
            count = new.len(),
            "moving no partitions to a node whose disk is nearly full; free space or add nodes"
        );
    }
}

/// Checks at intervals that the largest nodes could be rebuilt, until this node stops.
pub(super) async fn run(state: &Arc<State>) {
    loop {
        let nodes = state.view().members.len() as u64;
        let pause_ms = state.limits.hello_ms.saturating_mul(ROUNDS) + nodes * NODE_MS;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let view = state.view();
        let (mut overfilled, mut found) = Default::default();
        if is_controller(state, &view) {
            let disks = disks(state).await;
            let checking = move || {
                let projector = Projector::new(&view, &disks);
                (projector.overfilled(&disks), projector.unrebuildable())
            };
            (overfilled, found) = (tokio::task::spawn_blocking(checking).await).unwrap_or_default();
        }
        let missing_bytes = found.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        let gauge = &state.metrics.disk.rebuild_shortfall;
        gauge.set(i64::try_from(missing_bytes).unwrap_or(i64::MAX));
        let nodes = found.into_iter().map(|(node, _)| node).collect();
        let shortages = &state.metadata.shortages;
        *shortages.overfilled.lock() = overfilled.iter().map(|one| one.node).collect();
        if let Some(node) = replace(&shortages.unrebuildable, nodes).first() {
            tracing::warn!(
                %node,
                address = address(state, *node),
                missing_bytes,
                "the other disks could not take the data of a node if it died; add capacity"
            );
        }
    }
}

/// Asks every member for its disk.
pub(super) async fn disks(state: &Arc<State>) -> Disks {
    let reports = survey::copies(state, state.view().members.ids().to_vec()).await;
    let disks = reports
        .into_iter()
        .filter_map(|(node, answer)| match answer {
            MetadataAnswer::Copied(report) => Some((node, report.disk?)),
            _ => None,
        });
    disks.collect()
}

fn address(state: &State, node: NodeId) -> Option<String> {
    Some(state.view().member(node)?.address.clone())
}

/// The pause between two checks: this many heartbeat intervals, and this long for each node.
const ROUNDS: u64 = 12;
const NODE_MS: u64 = 50;
