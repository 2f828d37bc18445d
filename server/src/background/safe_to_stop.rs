//! Checks whether this node can be stopped, from its own state and fresh replies from the peers
//! that share partitions with it. Earlier heartbeats are not enough, because the peer that matters
//! is the one that was stopped a moment ago.

use super::in_store;
use crate::clock;
use crate::metadata::reconcile;
use crate::peers;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::status::{STOP_REASONS_MAX, StopReason, StopReasonKind, StopReply};
use annulet_protocol::view::View;
use annulet_replica::hints::store::Tally;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::storage::StoreError;
use annulet_ring::rebalance::safe_to_stop::{self, Reason, StopInput, WriteBlock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// A result is reused for this long, so that frequent callers do not multiply requests to peers.
const FRESH: Duration = Duration::from_millis(500);

/// The most recent result and its time. It stays locked while peers are queried, so that concurrent
/// callers share one check.
#[derive(Debug, Default)]
pub(crate) struct Last(Mutex<Option<(Instant, StopReply)>>);

/// Whether this node can be stopped now.
///
/// # Errors
/// If the store cannot be read.
pub(crate) async fn ask(state: &Arc<State>) -> Result<StopReply, StoreError> {
    let mut last = state.background.stop.0.lock().await;
    if let Some((at, reply)) = &*last
        && clock::since(*at) < FRESH
    {
        return Ok(reply.clone());
    }
    let reply = look(state).await?;
    *last = Some((clock::now(), reply.clone()));
    Ok(reply)
}

async fn look(state: &Arc<State>) -> Result<StopReply, StoreError> {
    let stops = || StoreError::Failed("the node is shutting down".into());
    let asked = in_store(state, |state| {
        safe_to_stop::to_ask(&state.view(), state.node)
    });
    let asked = asked.await.ok_or_else(stops)?;
    let asked: Vec<_> = asked.into_iter().collect();
    let held = reconcile::held_by(state, asked.clone());
    let (mut peers, heartbeats) = tokio::join!(held, peers::heartbeats(state, asked));
    // A peer that sent no heartbeat is not known to accept writes.
    peers.retain(|node, _| heartbeats.iter().any(|heartbeat| heartbeat.node == *node));
    let hindered = hindered(state, &heartbeats);
    let lags = heartbeats.iter();
    let lags = lags.filter_map(|heartbeat| Some((heartbeat.node, heartbeat.repair_lag?)));
    let lags = lags.collect();
    let undecided = state.metadata.is_undecided().await;
    let looked = in_store(state, move |state| {
        let store = Plain(state.pipeline.engine());
        let view = state.view();
        let known = StopInput {
            view: &view,
            own: state.node,
            peers: &peers,
            hindered: &hindered,
            has_begun: state.metadata.has_begun(),
            hints: &Tally::of(&store)?.waiting,
            handing_over: RangeOwnership::load(&store)?.lost.len(),
            undecided,
            lags: &lags,
        };
        Ok(reply(state.node, &view, safe_to_stop::reasons(&known)))
    });
    looked.await.unwrap_or_else(|| Err(stops()))
}

pub(super) fn reply(node: NodeId, view: &View, reasons: Vec<Reason>) -> StopReply {
    let reasons = reasons
        .iter()
        .take(STOP_REASONS_MAX)
        .map(|reason| StopReason {
            kind: kind(reason),
            message: reason.describe(view),
        });
    StopReply {
        node,
        epoch: view.epoch,
        reasons: reasons.collect(),
    }
}

/// The nodes that refuse writes, among these peers and this node.
fn hindered(state: &State, heartbeats: &[Heartbeat]) -> BTreeMap<NodeId, WriteBlock> {
    let own = state.heartbeat(clock::now_ms(), state.node);
    let hindered = |heartbeat: &Heartbeat| Some((heartbeat.node, WriteBlock::of(heartbeat)?));
    heartbeats
        .iter()
        .chain([&own])
        .filter_map(hindered)
        .collect()
}

fn kind(reason: &Reason) -> StopReasonKind {
    match reason {
        Reason::Starting => StopReasonKind::Starting,
        Reason::Behind(_) => StopReasonKind::Behind,
        Reason::Quorum { .. } | Reason::Hindered(..) => StopReasonKind::Quorum,
        Reason::Voters { .. } => StopReasonKind::Keepers,
        Reason::Hints { .. } => StopReasonKind::Hints,
        Reason::RepairLag(..) => StopReasonKind::Unspread,
        Reason::HandingOver(_) => StopReasonKind::HandingOver,
        Reason::Undecided => StopReasonKind::Undecided,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Server;
    use crate::support::{Authority, NODE, alone};

    #[tokio::test]
    async fn node_with_a_skewed_clock_reports_blocked_writes() {
        let directory = tempfile::tempdir().unwrap();
        let config = alone(directory.path(), &Authority::new());
        let server = Server::bind(config).await.unwrap();
        let state = &server.state;
        assert_eq!(hindered(state, &[]), [].into());
        state.pipeline.clock().skew();
        let off = [(NODE, WriteBlock::Clock)].into();
        assert_eq!(hindered(state, &[]), off);
    }
}
