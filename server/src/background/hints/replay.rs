//! Delivers hints to their target nodes.

use crate::background::request::ask;
use crate::background::{apply_background, in_store};
use crate::clock;
use crate::random;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_replica::hints::replay::{HintBatch, Replayer};
use annulet_replica::hints::store::Tally;
use annulet_replica::rules::Mutation;
use annulet_replica::storage::StoreError;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The most replicas that hints are delivered to at a time.
const REPLICAS_MAX: usize = 8;
/// A batch fails if no byte moves for this long.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of the reply to a batch.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Delivers hints until a batch panics or the runtime shuts down.
pub(crate) async fn run(state: &Arc<State>) {
    let every = Duration::from_millis(state.limits.deliver_ms);
    // Start with no batch in flight.
    *state.background.replayer() = Replayer::default();
    let mut in_flight = JoinSet::new();
    loop {
        tokio::time::sleep(every).await;
        while let Some(ended) = in_flight.try_join_next() {
            // The batch would stay in flight forever, and block that replica's hints.
            if ended.is_err() {
                return;
            }
        }
        let room = REPLICAS_MAX.saturating_sub(in_flight.len());
        let due = in_store(state, |state| {
            let tally = Tally::of(&Plain(state.pipeline.engine()))?;
            let due = state.background.replayer().due(&tally, clock::mono_ms());
            Ok::<_, StoreError>((due, tally))
        });
        let (due, tally) = match due.await {
            Some(Ok(due)) => due,
            Some(Err(error)) => {
                tracing::error!(%error, "failed to read hints");
                continue;
            }
            None => return,
        };
        state.metrics.record_hints(&tally);
        for target in due.into_iter().take(room) {
            if let Some(batch) = pack(state, target).await {
                let state = state.clone();
                in_flight.spawn(async move { deliver(&state, batch).await });
            }
        }
    }
}

/// Delivers batches to one replica until none is due. A batch counts as in flight from `pack` to
/// `store_outcome`.
async fn deliver(state: &Arc<State>, mut batch: HintBatch) {
    loop {
        let answers = match send(state, &batch).await {
            Ok(answers) => Some(answers),
            Err(why) => {
                tracing::debug!(owner = %batch.target, %why, "hint delivery failed");
                None
            }
        };
        let target = batch.target;
        store_outcome(state, &batch, answers.as_deref()).await;
        let more = in_store(state, move |state| {
            let tally = Tally::of(&Plain(state.pipeline.engine())).ok()?;
            let due = state.background.replayer().due(&tally, clock::mono_ms());
            due.contains(&target).then_some(())
        });
        let Some(Some(())) = more.await else { return };
        batch = match pack(state, target).await {
            Some(batch) => batch,
            None => return,
        };
    }
}

/// The next batch for a replica. `None` if one is in flight, or after a logged error.
async fn pack(state: &Arc<State>, target: NodeId) -> Option<HintBatch> {
    let packed = in_store(state, move |state| {
        let store = Plain(state.pipeline.engine());
        let view = &state.view();
        // Request handlers also take this lock, so it is not held during disk reads.
        let mut part = state.background.replayer().part(target)?;
        let packed = part.next_batch(&store, view, state.node, target);
        state.background.replayer().join(part);
        Some(packed)
    });
    match packed.await?? {
        Ok(batch) => Some(batch),
        Err(error) => {
            tracing::error!(owner = %target, %error, "failed to read the hints for a replica");
            None
        }
    }
}

/// Sends a batch, and returns one answer per hint.
async fn send(state: &State, batch: &HintBatch) -> Result<Vec<Answer>, String> {
    let items = batch.items.iter();
    let operations = items.map(|item| item.operation.clone()).collect();
    ask(
        state,
        batch.target,
        operations,
        BATCH_TIMEOUT,
        ANSWER_BYTES_MAX,
    )
    .await
}

/// Stores the outcome of a batch, and the changes that were found necessary while packing it.
async fn store_outcome(state: &State, batch: &HintBatch, answers: Option<&[Answer]>) {
    let metrics = &state.metrics;
    metrics.hints_corrupt.inc_by(batch.corrupt as u64);
    let taken = answers.unwrap_or_default().iter();
    let taken = taken
        .filter(|answer| matches!(answer, Answer::Written(_)))
        .count();
    metrics.hints_delivered.inc_by(taken as u64);
    let tasks = {
        let mut replayer = state.background.replayer();
        replayer.handle_answers(batch, answers, clock::mono_ms(), random::spread())
    };
    let own = batch.own.iter().cloned();
    let tasks = batch.tasks.iter().cloned().chain(tasks).map(Mutation::Task);
    apply_background(state, own.chain(tasks).collect()).await;
}
