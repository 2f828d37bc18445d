//! Lists and discards quarantined hints for an operator.

use crate::background::in_store;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::hints::quarantine::{QuarantineReply, QuarantineRequest};
use annulet_protocol::message::Answer;
use annulet_replica::fair::Flow;
use annulet_replica::hints::quarantine::operator;
use annulet_replica::rules::Mutation;
use annulet_replica::storage::StoreError;
use std::sync::Arc;

/// Carries out an operator's request. A crash may undo a discard, which loses nothing.
pub(crate) async fn answer(
    state: &Arc<State>,
    request: QuarantineRequest,
) -> Result<QuarantineReply, StoreError> {
    let QuarantineRequest {
        discard,
        list_after,
        ..
    } = request;
    let requested = discard.len();
    let (tasks, changed) = read(state, move |store| operator::discard(store, &discard)).await?;
    if !tasks.is_empty() {
        let mutations = tasks.into_iter().map(Mutation::Task).collect();
        let answers = state
            .pipeline
            .apply_background(Flow::Maintenance, mutations)
            .await
            .ok()
            .flatten();
        let is_written = |answer: &Answer| matches!(answer, Answer::Written(_));
        if !answers.is_some_and(|answers| answers.iter().all(is_written)) {
            return Err(StoreError::Busy(
                "this node cannot discard hints now".into(),
            ));
        }
        tracing::warn!(
            requested,
            changed,
            "dropped quarantined hints for an operator"
        );
    }
    let page = match list_after {
        Some(after) => read(state, |store| operator::page(store, after)).await?,
        None => QuarantineReply::default(),
    };
    Ok(QuarantineReply { changed, ..page })
}

/// Reads hints for one request at a time, because a single hint can be large.
async fn read<T: Send + 'static>(
    state: &Arc<State>,
    work: impl FnOnce(&Plain<'_>) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let turn = Arc::clone(&state.background.listing).lock_owned().await;
    let done = in_store(state, move |state| {
        let _turn = turn;
        work(&Plain(state.pipeline.engine()))
    });
    let stopping = || Err(StoreError::Busy("this node is shutting down".into()));
    done.await.unwrap_or_else(stopping)
}
