//! Reports a slow or busy disk, write stalls and background errors in the log and the metrics, and
//! restores the ballast once a full disk has space again.

use super::in_store;
use crate::state::State;
use crate::storage::{Health, Stall};
use annulet_protocol::message::DiskState;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Samples the engine's health until the node stops.
pub(super) async fn run(state: Arc<State>) {
    let state = &state;
    let mut last = Health::default();
    let mut waited = VecDeque::from([0.0; BOUND_SAMPLES]);
    let mut last_disk = DiskState::Full;
    while let Some((health, disk)) = in_store(state, move |state| sample(state, last_disk)).await {
        last_disk = disk;
        state.metrics.record_health(health, EVERY);
        log_changes(last, health);
        last = health;
        report_slow_disk(state);
        report_disk_bound(state, &mut waited);
        tokio::time::sleep(EVERY).await;
    }
}

fn sample(state: &State, last_disk: DiskState) -> (Health, DiskState) {
    let disk = state.pipeline.disk().state();
    if disk != last_disk {
        state.pipeline.disk().take_ballast();
    }
    (state.pipeline.engine().health(), disk)
}

/// A node is bound by its disk if its reads wait for longer than all of its cores could compute.
/// `waited` has the earlier totals of the waiting time, oldest first.
fn report_disk_bound(state: &State, waited: &mut VecDeque<f64>) {
    let total = state.metrics.disk.wait_seconds.get();
    let recent = total - waited.pop_front().unwrap_or(total);
    waited.push_back(total);
    let waiting_reads = recent / (EVERY.as_secs_f64() * BOUND_SAMPLES as f64);
    let is_bound = waiting_reads > state.limits.reader_threads as f64;
    state.metrics.disk.bound.set(is_bound.into());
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
/// The samples over which the waiting reads are averaged.
const BOUND_SAMPLES: usize = 10;
