//! Delivers forwarding hints. `annulet_replica::hints::forward` makes the decisions.

use crate::background::request::ask;
use crate::background::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::status::RegionBacklog;
use annulet_replica::hints::forward::{ForwardRequest, Outcome, Turn, queue};
use annulet_replica::rules::Mutation;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The most batches that are read from the store at a time.
const READS_MAX: usize = 16;
/// The queues may take this fraction of `limits.hint_bytes`, in addition to the other hints.
const LIMIT_DIVISOR: u64 = 4;
/// A request fails if no byte moves for this long.
const STALL: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The longest pause between two checks whether the queues are full.
const PAUSE_MS_MAX: u64 = 1_000;

/// Runs until a task panics or the runtime ends.
pub(crate) async fn run(state: &Arc<State>) {
    let backlog = in_store(state, |state| {
        let incarnation = state.pipeline.replica().incarnation;
        queue::backlog(&Plain(state.pipeline.engine()), incarnation)
    });
    match backlog.await {
        Some(Ok(hints)) => state.pipeline.forwarder().handle_backlog(&hints),
        Some(Err(error)) => tracing::error!(%error, "failed to read forwarding hints"),
        None => return,
    }
    let bytes_max = state.limits.hint_bytes / LIMIT_DIVISOR;
    let mut reads = JoinSet::new();
    let mut requests = JoinSet::new();
    loop {
        let pause_ms = {
            let mut forwarder = state.pipeline.forwarder();
            let now_ms = clock::mono_ms();
            while reads.len() < READS_MAX
                && let Some(turn) = forwarder.next(bytes_max, now_ms)
            {
                reads.spawn(read(Arc::clone(state), turn));
            }
            let wake_ms = forwarder.next_wake_ms().filter(|_| reads.len() < READS_MAX);
            wake_ms.map_or(u64::MAX, |ms| ms.saturating_sub(now_ms))
        };
        // After a panic, its destination would never be served again.
        tokio::select! {
            Some(read) = reads.join_next() => {
                let Ok(Some(batch)) = read else { return };
                for request in batch {
                    requests.spawn(deliver(Arc::clone(state), request));
                }
            }
            Some(ended) = requests.join_next() => {
                if ended.is_err() {
                    return;
                }
            }
            () = state.pipeline.forwarding_queued() => {}
            () = tokio::time::sleep(Duration::from_millis(pause_ms.min(PAUSE_MS_MAX))) => {}
        }
    }
}

/// What this node has yet to forward to each other region. Empty while that is unknown.
pub(crate) fn backlogs(state: &State) -> Vec<RegionBacklog> {
    let view = state.view();
    let now_ms = state.pipeline.clock().now_ms();
    let backlogs = state
        .pipeline
        .forwarder()
        .backlogs(&view, state.node, now_ms);
    backlogs.unwrap_or_default()
}

/// Updates the gauges for a scrape.
pub(crate) fn sample_metrics(state: &State) {
    let hint_bytes = state.pipeline.forwarder().bytes();
    state
        .metrics
        .forwarding
        .update(hint_bytes, &backlogs(state));
}

async fn read(state: Arc<State>, turn: Turn) -> Option<Vec<ForwardRequest>> {
    let batch = in_store(&state, |state| {
        turn.read(&Plain(state.pipeline.engine()), &state.view())
    });
    let batch = batch.await?;
    if let Some(error) = &batch.error {
        tracing::error!(%error, "failed to read the records to forward");
    }
    Some(state.pipeline.forwarder().start(batch, clock::mono_ms()))
}

async fn deliver(state: Arc<State>, request: ForwardRequest) {
    let mut answers = Vec::new();
    if let Some(node) = request.target {
        let operations = request.operations.clone();
        match ask(&state, node, operations, STALL, ANSWER_BYTES_MAX).await {
            Ok(all) => answers = all,
            Err(why) => tracing::debug!(%node, why, "forwarding failed"),
        }
    }
    let outcome = Outcome::of(request, &answers);
    let metrics = &state.metrics.forwarding;
    metrics.delivered.inc_by(outcome.delivered());
    metrics.dropped.inc_by(outcome.dropped());
    apply_background(&state, Vec::from_iter(outcome.task().map(Mutation::Task))).await;
    state.pipeline.forwarder().finish(outcome, clock::mono_ms());
}
