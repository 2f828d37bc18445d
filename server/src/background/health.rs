//! Reports a slow disk, write stalls and background errors in the log and the metrics.

use super::in_store;
use crate::state::State;
use crate::storage::{Health, Stall};
use std::sync::Arc;
use std::time::Duration;

/// Samples the engine's health until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let mut last = Health::default();
    while let Some(health) = in_store(state, |state| state.pipeline.engine().health()).await {
        state.metrics.note_health(health, EVERY);
        log_changes(last, health);
        last = health;
        report_slow_disk(state);
        tokio::time::sleep(EVERY).await;
    }
}

fn report_slow_disk(state: &State) {
    let latency = state.pipeline.slow_sync();
    let was_slow = state.metrics.disk_slow.set(latency.is_some().into()) == 1;
    match latency {
        Some(latency) if !was_slow => tracing::warn!(
            ?latency,
            "slow disk: syncs of the write-ahead log take over a second; check the disk, or \
             replace the node"
        ),
        None if was_slow => tracing::info!("syncs of the write-ahead log are fast again"),
        Some(_) | None => {}
    }
}

fn log_changes(last: Health, health: Health) {
    if health.background_errors > last.background_errors {
        tracing::error!(
            errors = health.background_errors,
            "a RocksDB flush or compaction failed; check the disk, and see `store/LOG` in the data \
             directory for the cause"
        );
    }
    match health.stall {
        stall if stall == last.stall => {}
        Stall::None => tracing::info!("the write stall has ended"),
        Stall::Delayed => {
            tracing::warn!("write stall: RocksDB is delaying writes until compaction catches up");
        }
        Stall::Stopped => {
            tracing::warn!("write stall: RocksDB has stopped writes until compaction catches up");
        }
    }
}

const EVERY: Duration = Duration::from_secs(1);
