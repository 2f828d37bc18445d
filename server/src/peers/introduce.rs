//! The first heartbeats after startup, in which a peer may report that this node's store was lost
//! or rolled back. [`may_answer`] decides how many peers must reply before this node serves.

use super::{HEARTBEAT_TIMEOUT, Peer, duplicate, exchange_heartbeat, incarnation, peers_at_start};
use crate::clock;
use crate::pipeline::Failed;
use crate::state::State;
use annulet_replica::metadata::incarnation::{HeartbeatRound, ages_at_start, may_answer};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The pause before a heartbeat is retried, and between two checks of the elapsed time.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest wait for the addresses of the peers.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(12);
/// The longest wait for peers to learn the store's new age.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns once this node may serve. Never returns if it must not.
pub(crate) async fn run(state: &Arc<State>) {
    if introduce(state).await.is_err() || state.metadata.ended().is_some() {
        std::future::pending::<()>().await;
    }
}

async fn introduce(state: &Arc<State>) -> Result<(), Failed> {
    // A heartbeat cannot wait for a slow name server.
    let _ = timeout(LOOKUPS_TIMEOUT, super::warm(state, &peers_at_start(state))).await;
    let ages = if state.known.is_new() {
        wait(state).await;
        true
    } else {
        // Heartbeats continue, so a peer that detects a rollback later still stops this node.
        let (checked, heartbeats) = tokio::join!(duplicate::check(state), round(state));
        checked?;
        duplicate::check_sought(state).await?;
        heartbeats.is_some_and(ages_at_start) && state.peers.own_address.is_reached()
    };
    if ages {
        // Age the store before serving, because older snapshots lack all later writes.
        incarnation::age(state).await?;
        // Tell the peers first, because such a snapshot may be restored a moment later.
        let _ = timeout(ANNOUNCE_TIMEOUT, super::round(state, peers_at_start(state))).await;
    }
    Ok(())
}

/// Waits until enough peers confirm that this node had no earlier store.
async fn wait(state: &Arc<State>) {
    let mut notified = false;
    while round(state).await.is_none() {
        if !notified {
            tracing::info!(
                "this node has no data yet, and will serve once half of the other nodes have \
                 answered it; start them too"
            );
            notified = true;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Sends one round of heartbeats. Returns its counts if this node may now serve.
async fn round(state: &Arc<State>) -> Option<HeartbeatRound> {
    let peers = peers_at_start(state);
    let is_new = state.known.is_new();
    let began = clock::now();
    let mut heartbeats = HeartbeatRound {
        others: peers.len(),
        answered: 0,
        awaited: peers.len(),
    };
    let mut under_way = JoinSet::new();
    for peer in peers {
        let state = Arc::clone(state);
        under_way.spawn(async move { answers(&state, &peer, is_new).await });
    }
    loop {
        let waited_ms = clock::since(began).as_millis() as u64;
        let may = may_answer(is_new, heartbeats, waited_ms);
        if may || heartbeats.awaited == 0 {
            return (may && state.metadata.ended().is_none()).then_some(heartbeats);
        }
        if let Ok(answer) = timeout(RETRY_DELAY, under_way.join_next()).await {
            heartbeats.awaited -= 1;
            heartbeats.answered += usize::from(matches!(answer, Some(Ok(true))));
        }
    }
}

/// Sends a heartbeat, and returns whether the peer answered. A node with data retries until it
/// does, because its peers may start later. A node without data starts another round instead.
async fn answers(state: &Arc<State>, peer: &Peer, is_new: bool) -> bool {
    loop {
        let exchanged = timeout(HEARTBEAT_TIMEOUT, exchange_heartbeat(state, peer)).await;
        let answered = exchanged.is_ok_and(|exchanged| exchanged.is_ok());
        if answered || is_new || state.metadata.ended().is_some() {
            return answered;
        }
        sleep(RETRY_DELAY).await;
    }
}
