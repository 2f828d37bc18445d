//! Sends new epochs to peers. `annulet_ring::peers::gossip` decides to whom and how often.

use super::propose;
use crate::peers::link::Reuse;
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{EpochId, MetadataAnswer, MetadataQuestion, Offer};
use annulet_ring::peers::gossip::{self, FANOUT, Forwarding, PAUSE_MS};
use bytes::Bytes;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Sends an epoch that this node has proposed.
pub(super) fn announce(state: &Arc<State>, record: Bytes, settled: EpochId) {
    let view = state.view();
    let offer = Offer::new(vec![record], settled, settled);
    for node in gossip::announced_to(view.members.ids(), &view.tip.keepers, state.node) {
        let state = Arc::clone(state);
        let offer = offer.clone();
        tokio::spawn(async move { send(&state, node, offer, Reuse::Brief).await });
    }
}

/// Forwards each epoch that takes effect after this call, until the node stops.
pub(super) fn run(state: &Arc<State>) -> impl Future<Output = Vec<()>> {
    let forwarding = Forwarding::new(state.view().epoch);
    join_all((0..FANOUT).map(move |ring| forward(state, ring, forwarding)))
}

/// Forwards epochs to this node's successor in one cycle of the overlay.
async fn forward(state: &Arc<State>, ring: usize, mut forwarding: Forwarding) {
    let mut changes = state.metadata.changes();
    loop {
        let view = state.view();
        let newest = view.epoch;
        let overlay = state.peers.overlay(&view);
        let successor = gossip::successor(&overlay, &view, state.node, ring);
        // A large view must not stay in memory while this task waits.
        drop(view);
        match (forwarding.next(newest), successor) {
            (Some(after), Some(successor)) => {
                let holds = send_after(state, successor, after).await;
                forwarding.handle_reply(newest, holds);
                tokio::time::sleep(Duration::from_millis(PAUSE_MS)).await;
                continue;
            }
            (_, None) => forwarding = Forwarding::new(newest),
            (None, Some(_)) => {}
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Sends the epochs after this number. Returns the number of the peer's newest epoch.
async fn send_after(state: &Arc<State>, node: NodeId, number: u64) -> Option<u64> {
    let after = EpochId {
        number,
        ..EpochId::default()
    };
    let deltas = super::deltas(state, after).await.ok()?;
    let offer = Offer::new(deltas.records, deltas.newest, deltas.newest);
    send(state, node, offer, Reuse::Lasting).await
}

async fn send(state: &Arc<State>, node: NodeId, offer: Offer, reuse: Reuse) -> Option<u64> {
    match propose::ask_over(state, node, MetadataQuestion::Offer(offer), reuse).await {
        Ok(MetadataAnswer::Holds(newest)) => Some(newest.number),
        answer => {
            tracing::debug!(peer = %node, ?answer, "failed to send a new epoch to a peer");
            None
        }
    }
}
