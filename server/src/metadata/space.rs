//! The controller's warnings about disk space: the nodes that take no more partitions, and those
//! whose data could not be rebuilt. `annulet_ring::rebalance::projection` makes the estimates.

use super::reconcile::is_controller;
use crate::peers::survey;
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::MetadataAnswer;
use annulet_protocol::survey::Problem;
use annulet_ring::rebalance::projection::{Disks, Projector};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The nodes that the latest checks have found, for the summary.
#[derive(Debug, Default)]
pub(crate) struct Shortages(Mutex<Vec<(NodeId, Problem)>>);

impl Shortages {
    pub(crate) fn all(&self) -> Vec<(NodeId, Problem)> {
        self.lock().clone()
    }

    /// Sets the nodes that have a problem, and returns those for which it is new.
    fn replace(&self, problem: Problem, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let mut all = self.lock();
        let before = all.extract_if(.., |(_, kind)| *kind == problem);
        let before: std::collections::BTreeSet<_> = before.map(|(node, _)| node).collect();
        all.extend(nodes.iter().map(|node| (*node, problem)));
        nodes.into_iter().filter(|n| !before.contains(n)).collect()
    }

    /// A panic cannot leave the list inconsistent, so a poisoned lock is still usable.
    fn lock(&self) -> MutexGuard<'_, Vec<(NodeId, Problem)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records the nodes to which the controller moves no partitions.
pub(super) fn set_without_room(state: &State, nodes: Vec<NodeId>) {
    state.metrics.disk.without_room.set(nodes.len() as i64);
    let new = state.metadata.shortages.replace(Problem::NoRoom, nodes);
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
        let mut found = Vec::new();
        if is_controller(state, &view) {
            let disks = disks(state).await;
            let checking = move || Projector::new(&view, &disks).unrebuildable();
            found = (tokio::task::spawn_blocking(checking).await).unwrap_or_default();
        }
        let missing_bytes = found.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        let gauge = &state.metrics.disk.rebuild_shortfall;
        gauge.set(i64::try_from(missing_bytes).unwrap_or(i64::MAX));
        let nodes = found.into_iter().map(|(node, _)| node).collect();
        let shortages = &state.metadata.shortages;
        if let Some(node) = shortages.replace(Problem::CannotRebuild, nodes).first() {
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
