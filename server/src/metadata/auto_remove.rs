//! Decommissions dead nodes while this node is the controller.
//! `annulet_ring::rebalance::auto_remove` makes the decisions.

use super::propose::{self, NotMade};
use super::space;
use crate::peers::survey;
use crate::state::State;
use crate::{clock, random};
use annulet_protocol::auto_remove::{Hold, Removal};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::survey::NodeGroup;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_ring::metadata::{Rejection, propose_removals};
use annulet_ring::rebalance::auto_remove::{AutoRemover, interval_ms};
use annulet_ring::rebalance::controller::{EVERY_MS, leads};
use annulet_ring::rebalance::projection::Disks;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

/// The unreachable nodes that the latest check left alone, sorted by id.
#[derive(Debug, Default)]
pub(crate) struct Holds(Mutex<Vec<(NodeId, Hold)>>);

impl Holds {
    pub(crate) fn groups(&self) -> Vec<NodeGroup<Hold>> {
        NodeGroup::all(self.lock().iter().copied())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(NodeId, Hold)>> {
        self.0.lock()
    }
}

/// Runs until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let started = clock::now();
    let mut remover = AutoRemover::default();
    // When the next check is due, if this node is the controller.
    let mut due: Option<Instant> = None;
    let mut reported = state.view().auto_remove().removals.clone();
    loop {
        tokio::time::sleep(Duration::from_millis(EVERY_MS)).await;
        // First, because the epoch of a removal may make this node a voter.
        report(state, &mut reported, due.is_some());
        let Some(interval) = interval(state) else {
            remover = AutoRemover::default();
            due = None;
            publish(state, Vec::new());
            continue;
        };
        if due.is_some_and(|at| clock::now() < at) {
            continue;
        }
        due = Some(clock::now() + interval);
        let checked = check(state, &mut remover, started).await;
        report(state, &mut reported, true);
        match checked {
            Ok(false) => {}
            Ok(true) => due = Some(clock::now()),
            Err(NotMade::Rejection(why)) => {
                tracing::warn!(%why, "an automatic removal was rejected; checking again later");
            }
            Err(NotMade::Unavailable { why, .. }) => {
                tracing::warn!(why, "an automatic removal cannot be decided now");
            }
            Err(NotMade::Failed) => return,
        }
    }
}

/// The pause between two checks. `None`: automatic removal is off, or another node runs it.
fn interval(state: &State) -> Option<Duration> {
    let view = state.view();
    let after_ms = view.auto_remove().after_ms?;
    let is_controller = leads(&view, state.node, |node| state.peers.is_in_touch(node));
    is_controller.then(|| Duration::from_millis(interval_ms(after_ms)))
}

/// Surveys the cluster and removes the nodes that are due. Returns whether more of them are.
async fn check(
    state: &Arc<State>,
    remover: &mut AutoRemover,
    started: Instant,
) -> Result<bool, NotMade> {
    let summary = survey::summary(state).await;
    let now_ms = clock::since(started).as_millis() as u64;
    let disks = if summary.unreachable.is_empty() {
        Disks::new()
    } else {
        space::disks(state).await
    };
    let view = state.view();
    let decision = remover.decide(&view, &state.peers.overlay(&view), &summary, &disks, now_ms);
    publish(state, decision.held);
    if decision.removed.is_empty() {
        return Ok(false);
    }
    let change = ChangeId(random::bytes().map_err(|_| NotMade::Failed)?);
    let removed = &decision.removed;
    let at_ms = state.pipeline.clock().now_ms();
    // Moves may make epochs meanwhile, but a new exemption or member voids the decision.
    let own = |now: &View| {
        if now.members != view.members || now.auto_remove() != view.auto_remove() {
            return Err(Rejection::Conflict("the cluster has changed".into()));
        }
        propose_removals(now, change, removed, &summary.unreachable, at_ms)
    };
    propose::make(state, change, own).await?;
    Ok(decision.has_more)
}

/// Logs and counts the removals that are new in the view. Another node may have completed one that
/// this node proposed, so the result of the proposal is not enough.
fn report(state: &State, known: &mut Vec<Removal>, is_controller: bool) {
    let view = state.view();
    let removals = &view.auto_remove().removals;
    for removal in removals
        .iter()
        .filter(|one| is_controller && !known.contains(one))
    {
        state.metrics.auto_removals.inc();
        tracing::warn!(
            node = %removal.node,
            address = removal.address,
            silent_seconds = removal.silent_ms / 1_000,
            "decommissioning a dead node automatically; its replicas are rebuilt on other nodes"
        );
    }
    known.clone_from(removals);
}

/// Shows the holds in the status, and logs those that are new.
fn publish(state: &State, held: Vec<(NodeId, Hold)>) {
    let refused = held.iter().filter(|(_, hold)| hold.is_refusal()).count();
    state.metrics.auto_remove_refused.set(refused as i64);
    let mut known = state.metadata.holds.lock();
    let new = held.iter().filter(|one| known.binary_search(one).is_err());
    for group in NodeGroup::all(new.copied()) {
        let nodes: Vec<_> = group.nodes.iter().map(ToString::to_string).collect();
        let count = group.count;
        let nodes = nodes.join(",");
        let why = group.kind.describe();
        if group.kind.is_refusal() {
            tracing::warn!(count, nodes, why, "refusing to remove unreachable nodes");
        } else {
            tracing::info!(count, nodes, why, "not removing unreachable nodes for now");
        }
    }
    *known = held;
}
