//! Compares this node's clock with its peers' clocks, and stores its safe time. The rules are in
//! `annulet_protocol::time::node`.

use super::{peers_at_start, round};
use crate::state::State;
use crate::{clock, metadata};
use annulet_protocol::time::node::NodeTime;
use annulet_replica::storage::safe_time;
use std::sync::Arc;
use std::time::Duration;

/// How often the wall clock is checked for a step.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// The most extra rounds of heartbeats after a start or a step, while the clocks disagree.
const EXTRA_ROUNDS_MAX: u32 = 8;
/// Safe time is stored whenever it has moved by this many milliseconds.
const SAVE_MS: u64 = 5_000;

/// Asks the peers at once after a step, and stores safe time, until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let cluster = state.pipeline.clock();
    let mut extra_rounds = 0;
    let mut saved_ms = 0;
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        let has_stepped = cluster.update(|clock, now| clock.has_stepped(now));
        if has_stepped {
            extra_rounds = 0;
        }
        let time = cluster.time();
        let is_in_doubt = !time.is_confirmed || time.is_skewed();
        if has_stepped || is_in_doubt && extra_rounds < EXTRA_ROUNDS_MAX {
            extra_rounds += 1;
            round(state, peers_at_start(state)).await;
        }
        let safe_ms = cluster.time().stored_safe_ms(clock::read());
        if let Some(safe_ms) = safe_ms.filter(|ms| ms.abs_diff(saved_ms) >= SAVE_MS) {
            saved_ms = safe_ms;
            // The node stops by itself if the write fails.
            let _ = metadata::write_change(state, safe_time::save(safe_ms)).await;
        }
    }
}

/// Compares the clocks after a round of heartbeats.
pub(super) fn evaluate(state: &State) {
    let view = state.view();
    let peers = if view.members.ids() == [state.node] {
        0
    } else {
        let successors = state.peers.overlay(&view).successors(state.node);
        successors.len().max(1)
    };
    state.pipeline.clock().update(|clock, now| {
        let before = clock.time();
        clock.evaluate(peers, now);
        report(state, before, clock.time());
    });
}

fn report(state: &State, before: NodeTime, time: NodeTime) {
    let metrics = &state.metrics;
    let now = clock::read();
    let safe_ms = time.reported_safe_ms(now);
    let lag_ms = safe_ms.map_or(0, |safe_ms| time.now_ms(now) - safe_ms);
    metrics.safe_time_lag_seconds.set((lag_ms / 1_000) as i64);
    metrics.clock_offset_ms.set(time.skew_ms.unwrap_or(0));
    metrics.clock_trusted.set(i64::from(!time.is_skewed()));
    match (before.is_skewed(), time.is_skewed()) {
        (false, true) => tracing::error!(
            offset_ms = time.skew_ms,
            "this node's clock is skewed from its peers' clocks; rejecting client writes until it \
             is corrected"
        ),
        (true, false) => tracing::info!("this node's clock agrees with its peers' clocks again"),
        (true, true) | (false, false) => {}
    }
}
