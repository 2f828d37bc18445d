//! Runs a node's background [workers](annulet_replica::workers), which make the decisions. This
//! module supplies timers, threads and connections.
//!
//! # Layout
//! - this file: starting the workers, access to the store, and the node's status
//! - `driver`: runs a worker; `actions`: carries out its actions; `notices`: logs and counts them
//! - `transfer`: bulk requests to peers, and their limit between regions; `slots`: their number
//! - [`quarantine`], [`repair`]: their reports, and an operator's requests
//! - `health`: write stalls and background errors of the store; [`space`]: compaction
//! - `safe_to_stop`: whether this node can be stopped; `prepare_stop`: orders simultaneous stops

mod actions;
mod driver;
mod health;
mod notices;
pub(crate) mod prepare_stop;
pub(crate) mod quarantine;
pub(crate) mod repair;
pub(crate) mod safe_to_stop;
mod slots;
pub(crate) mod space;
mod transfer;

use crate::config::Limits;
use crate::log;
use crate::metadata::reconcile;
use crate::state::State;
use crate::storage::Stall;
use crate::storage::wrap::Plain;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::hints::{HintsReport, HintsWaiting, ListedHint, QUARANTINED_LISTED_MAX};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::status::{
    CORRUPT_MAX, NodeHealth, Readiness, RegionBacklog, StatusReply, StatusReport,
};
use annulet_protocol::survey::NAMED_MAX;
use annulet_protocol::view::MemberState;
use annulet_replica::fair::Flow;
use annulet_replica::hints::store::{self, StoredHint, Tally};
use annulet_replica::rebalance::throttle;
use annulet_replica::repair::anti_entropy::Timing;
use annulet_replica::rules::Mutation;
use annulet_replica::size_limit::expiry::ROUTINE_PASS_MS;
use annulet_replica::storage::{Store, StoreError};
use annulet_replica::workers::{self, Kind, Settings};
use annulet_ring::health::{Facts, of_node};
use bytes::Bytes;
use driver::Tasks;
use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

/// The most pages in the write stage, which would refuse all 16 of a rebuild or a remote region.
const PAGES_WRITTEN_MAX: usize = 8;
/// The backoff after the write stage was full.
const FULL_BACKOFF: Duration = Duration::from_secs(1);

/// The backoff of a stream while this node's disk is full.
const DISK_FULL_BACKOFF_MS: u64 = 10_000;
/// The forwarding queues may take this fraction of `limits.hint_bytes`, beside the other hints.
const FORWARDING_DIVISOR: u64 = 4;
/// A longer forwarding lag is reported as a problem.
const FORWARDING_LAG_MS: u64 = 10_000;

/// The state that the background tasks share with the rest of the server.
#[derive(Debug)]
pub(crate) struct Background {
    settings: Settings,
    /// By kind of worker.
    wakes: [Notify; Kind::ALL.len()],
    wan_limit: transfer::WanLimit,
    slots: slots::Slots,
    /// Limits the pages being written, so that they do not fill the write stage.
    written: Semaphore,
    /// Held while quarantined hints are read.
    listing: Arc<tokio::sync::Mutex<()>>,
    /// Held during a requested compaction, so that further requests take no thread.
    compacting: Arc<tokio::sync::Mutex<()>>,
    /// The cached result of the last safe-to-stop check.
    pub(crate) stop: safe_to_stop::Last,
    pub(crate) stop_intent: prepare_stop::Intent,
}

impl Background {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            settings: settings(limits),
            wakes: Default::default(),
            wan_limit: transfer::WanLimit::new(limits.wan_bytes_per_second),
            slots: slots::Slots::default(),
            written: Semaphore::new(PAGES_WRITTEN_MAX),
            listing: Arc::default(),
            compacting: Arc::default(),
            stop: safe_to_stop::Last::default(),
            stop_intent: prepare_stop::Intent::default(),
        }
    }

    /// Tells a worker that there may be new work.
    pub(crate) fn wake(&self, kind: Kind) {
        self.wakes[kind as usize].notify_one();
    }
}

/// Runs all tasks until one of them panics or returns, and gives its name. The server must then
/// stop, because it would look healthy without the task.
pub(crate) async fn run(state: Arc<State>) -> &'static str {
    let state = &state;
    if state.limits.damage_wait_ms < BUDGET_MS_MAX.into() {
        tracing::warn!(
            "`limits.damage_wait_ms` is below the longest client timeout of 10 minutes; with a \
             longer timeout than this setting, the last write of a corrupt record can be lost"
        );
    }
    // Separate tasks, so that a busy one does not starve the others.
    let mut tasks = JoinSet::new();
    let workers = Kind::ALL.iter().map(|&kind| {
        let task = workers::start(kind, Tasks(state));
        let compaction = || driver::task(state, space::Compaction::new(state));
        (kind.name(), task.unwrap_or_else(compaction))
    });
    let all = workers.chain([("health", health::run(Arc::clone(state)).boxed())]);
    for (name, task) in all {
        tasks.spawn(AssertUnwindSafe(task).catch_unwind().map(move |_| name));
    }
    let ended = tasks.join_next().await;
    ended.and_then(Result::ok).unwrap_or("background")
}

fn settings(limits: &Limits) -> Settings {
    Settings {
        timing: Timing {
            interval_ms: limits.repair_ms,
            ..Timing::default()
        },
        sweep_ms: limits.sweep_ms,
        expired_kept_ms: limits.expired_kept_ms,
        search_ms: ROUTINE_PASS_MS,
        deliver_ms: limits.deliver_ms,
        forwarding_bytes_max: limits.hint_bytes / FORWARDING_DIVISOR,
        corruption_wait_ms: limits.damage_wait_ms,
        disk_full_ms: DISK_FULL_BACKOFF_MS,
        moves: throttle::Limits {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            bytes_per_second_min: limits.copy_bytes_per_second_min,
            rebuild_bytes_per_second_min: limits.rebuild_bytes_per_second_min,
        },
        max_bytes: None,
    }
}

/// Applies background writes, retrying while the write stage is full. A store failure is ignored
/// here, because it stops the node.
async fn apply_background(state: &State, mutations: Vec<Mutation>) {
    let Some(flow) = mutations.first().map(Flow::of_write) else {
        return;
    };
    while let Ok(None) = state
        .pipeline
        .apply_background(flow, mutations.clone())
        .await
    {
        tokio::time::sleep(FULL_BACKOFF).await;
    }
}

/// Runs `work` on a blocking thread. `None`: the runtime is shutting down. A panic in `work`
/// propagates to the caller.
pub(crate) async fn in_store<T: Send + 'static>(
    state: &Arc<State>,
    work: impl FnOnce(&State) -> T + Send + 'static,
) -> Option<T> {
    let state = state.clone();
    match tokio::task::spawn_blocking(move || work(&state)).await {
        Ok(done) => Some(done),
        Err(error) => resume_unwind(error.try_into_panic().ok()?),
    }
}

/// Updates the gauges for a scrape.
pub(crate) fn sample_metrics(state: &State) {
    let metrics = &state.metrics;
    let report = repair::published(state);
    metrics.repair.update(&report);
    state.meters.sample(&report.purge_delays);
    let hint_bytes = state.pipeline.forwarder().bytes();
    metrics
        .forwarding
        .update(hint_bytes, &forwarding_backlogs(state));
    let workers = state.workers().statuses(crate::clock::mono_ms());
    metrics.workers.update(workers);
}

/// What this node has yet to forward to each other region. Empty while that is unknown.
fn forwarding_backlogs(state: &State) -> Vec<RegionBacklog> {
    let now_ms = state.pipeline.clock().now_ms();
    let view = state.view();
    let backlogs = state
        .pipeline
        .forwarder()
        .backlogs(&view, state.node, now_ms);
    backlogs.unwrap_or_default()
}

/// This node's status report.
///
/// # Errors
/// If the node is shutting down.
pub(crate) async fn status(state: &Arc<State>) -> Result<StatusReply, StoreError> {
    let report = in_store(state, |state| {
        let view = state.view();
        let rate = state.workers().rate_meter.lock().rate();
        let streamer = state.workers().streamer.lock();
        let corrupt = streamer.corrupt(&view, state.node).into_iter();
        let report = StatusReport {
            node: state.node,
            epoch: view.epoch,
            stored_bytes: state.stored_bytes(),
            copies: streamer.states(&view, state.node),
            copied_bytes_per_second: rate.bytes,
            copied_ppm_per_second: rate.copied_ppm,
            damaged: corrupt.take(CORRUPT_MAX).collect(),
        };
        drop(streamer);
        let health = Some(node_health(state, report.damaged.clone()));
        StatusReply { report, health }
    });
    let ends = || StoreError::Failed("the node is shutting down".into());
    report.await.ok_or_else(ends)
}

fn node_health(state: &State, corrupt_sources: Vec<NodeId>) -> NodeHealth {
    let store = state.pipeline.engine().health();
    let mut health = NodeHealth::default();
    health.writes_delayed = store.stall == Stall::Delayed;
    health.writes_stopped = store.stall == Stall::Stopped;
    health.background_errors = store.background_errors;
    health.reclaim_suspended = store.reclaim_suspended;
    let slow_sync = state.pipeline.slow_sync();
    health.slow_sync_ms = slow_sync.map_or(0, |latency| latency.as_millis() as u64);
    health.forwarding = forwarding_backlogs(state);
    let lags_ms = health.forwarding.iter().map(|backlog| backlog.lag_ms);
    health.forwarding_lag_ms = lags_ms
        .filter(|ms| *ms > FORWARDING_LAG_MS)
        .max()
        .unwrap_or(0);
    let view = state.view();
    health.is_controller = reconcile::is_controller(state, &view);
    if health.is_controller {
        let is_awaited = |node: &NodeId| {
            let member = view.member(*node);
            member.is_some_and(|member| member.state != MemberState::Lost)
        };
        let unreachable = state.peers.unreachable().into_iter().filter(is_awaited);
        health.unreachable = unreachable.take(NAMED_MAX).collect();
    }
    health.certificate_expires_at_ms = state
        .links
        .tls()
        .expiry()
        .imminent_ms(crate::clock::now_ms());
    health.disk = state.disk_space();
    health.lost_peers = state.peers.lost().into_iter().take(NAMED_MAX).collect();
    health.log_lines_dropped = log::DROPPED.get();
    // Hint delivery logs the error if the counts are unreadable.
    let tally = Tally::of(&Plain(state.pipeline.engine()));
    health.quarantined_hints = tally.map_or(0, |tally| tally.quarantined);
    let readiness = Some(state.readiness()).filter(|readiness| !readiness.is_ready());
    let one_way_peers = state.peers.heartbeats().one_way_peers();
    let facts = Facts {
        now_ms: crate::clock::now_ms(),
        not_ready: readiness.and_then(Readiness::reason).map(str::to_owned),
        disk: Some(state.pipeline.disk().state()),
        has_clock_skew: !state.pipeline.trusts_clock(),
        corrupt_records: state.metrics.corrupt_waiting.get().unsigned_abs(),
        full_quotas: state.meters.full_quotas(),
        one_way_peers,
        corrupt_sources,
        repair: repair::current(state),
    };
    health.findings = Some(of_node(&view, &health, &facts));
    health
}

/// The report on this node's hints.
///
/// # Errors
/// If the store cannot be read.
pub(crate) async fn report(state: &Arc<State>) -> Result<HintsReport, StoreError> {
    let turn = Arc::clone(&state.background.listing).lock_owned().await;
    let report = in_store(state, move |state| {
        // The lock stays held even if the caller is cancelled.
        let _turn = turn;
        let store = Plain(state.pipeline.engine());
        let tally = Tally::of(&store)?;
        let quarantined_listed = list_quarantined(&store)?;
        let waiting = tally.waiting.iter();
        Ok(HintsReport {
            node: state.node,
            bytes: tally.bytes,
            bytes_max: state.limits.hint_bytes,
            waiting: waiting
                .map(|(replica, count)| HintsWaiting {
                    owner: *replica,
                    count: *count,
                })
                .collect(),
            aside: tally.quarantined,
            aside_listed: quarantined_listed,
        })
    });
    let ends = || Err(StoreError::Failed("the node is shutting down".into()));
    report.await.unwrap_or_else(ends)
}

/// The first quarantined hints.
fn list_quarantined(store: &impl Store) -> Result<Vec<ListedHint>, StoreError> {
    let keys = store::quarantined_keys(store, QUARANTINED_LISTED_MAX)?;
    let listed = keys.iter().filter_map(|key| {
        // One at a time, because each may be as large as a record.
        let kept = store::read(store, std::slice::from_ref(key)).pop()?;
        quarantined(key, kept.ok()??)
    });
    Ok(listed.collect())
}

fn quarantined(key: &Bytes, kept: StoredHint) -> Option<ListedHint> {
    let (_, bucket, name) = parse_storage_key(key)?;
    Some(ListedHint {
        bucket,
        key: Bytes::copy_from_slice(name),
        version: kept.record.version(),
        owners: kept.targets,
        since_ms: kept.since_ms,
    })
}

#[cfg(test)]
mod tests;
