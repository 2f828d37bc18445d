//! Delivers forwarding hints. `annulet_replica::hints::forward` makes the decisions.

use crate::background::request::ask;
use crate::background::{in_store, note};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_replica::hints::forward::{Outcome, Turn, queue};
use annulet_replica::rules::Mutation;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The most destinations that are served at a time.
const DESTINATIONS_MAX: usize = 16;
/// The queues may take this fraction of `limits.hint_bytes`, in addition to the other hints.
const LIMIT_DIVISOR: u64 = 4;
/// The time limit of a batch, which grows by a millisecond for every [`BYTES_PER_MS`].
const TIMEOUT: Duration = Duration::from_secs(3);
const BYTES_PER_MS: usize = 500;
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The longest pause between two updates of the metrics.
const METRICS_MS: u64 = 1_000;

/// Runs until a batch panics or the runtime ends.
pub(crate) async fn run(state: &Arc<State>) {
    let backlog = in_store(state, |state| {
        let incarnation = state.pipeline.replica().incarnation;
        queue::backlog(&Plain(state.pipeline.engine()), incarnation)
    });
    match backlog.await {
        Some(Ok(hints)) => state.pipeline.forwarder().handle_queued(&hints),
        Some(Err(error)) => tracing::error!(%error, "failed to read forwarding hints"),
        None => return,
    }
    let bytes_max = state.limits.hint_bytes / LIMIT_DIVISOR;
    let mut batches = JoinSet::new();
    loop {
        let pause_ms = {
            let (mut forwarder, now_ms) = (state.pipeline.forwarder(), clock::mono_ms());
            while batches.len() < DESTINATIONS_MAX
                && let Some(turn) = forwarder.next(bytes_max, now_ms)
            {
                batches.spawn(deliver(Arc::clone(state), turn));
            }
            let lag_ms = forwarder.lag_ms(state.pipeline.clock().now_ms());
            state.metrics.forwarding.note(forwarder.bytes(), lag_ms);
            let wake_ms = forwarder.next_wake_ms();
            let wake_ms = wake_ms.filter(|_| batches.len() < DESTINATIONS_MAX);
            wake_ms.map_or(METRICS_MS, |ms| ms.saturating_sub(now_ms).min(METRICS_MS))
        };
        tokio::select! {
            Some(ended) = batches.join_next() => {
                // Its destination would never be served again.
                if ended.is_err() {
                    return;
                }
            }
            () = state.pipeline.forwarding_queued() => {}
            () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
        }
    }
}

async fn deliver(state: Arc<State>, turn: Turn) {
    let batch = in_store(&state, |state| {
        turn.read(&Plain(state.pipeline.engine()), &state.view())
    });
    let Some(batch) = batch.await else { return };
    if let Some(error) = &batch.error {
        tracing::error!(%error, "failed to read the records to forward");
    }
    let timeout = TIMEOUT + Duration::from_millis((batch.bytes / BYTES_PER_MS) as u64);
    let send = async |(node, operations): (NodeId, Vec<Operation>)| {
        let answers = ask(&state, node, operations, (timeout, ANSWER_BYTES_MAX)).await;
        let failed = |why: &String| tracing::debug!(%node, why, "forwarding failed");
        answers.inspect_err(failed).unwrap_or_default()
    };
    let requests: Vec<_> = batch.requests.iter().cloned().map(&send).collect();
    let replies = join_all(requests).await;
    let metrics = &state.metrics.forwarding;
    metrics.dropped.inc_by(batch.dropped);
    let outcome = Outcome::of(batch, &replies);
    metrics.delivered.inc_by(outcome.delivered);
    note(&state, Vec::from_iter(outcome.task().map(Mutation::Task))).await;
    state
        .pipeline
        .forwarder()
        .finish(&outcome, clock::mono_ms());
}
