//! Fetches the purge marks of the ranges that are moving to this node.

use super::anti_entropy::{QUICK_ANSWER, maintain};
use crate::background::in_store;
use crate::background::request::ask_urgently;
use crate::state::State;
use annulet_protocol::limits::PAGE_BYTES_MAX;
use annulet_replica::repair::inheritance::Inheritance;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause after too few replicas answered.
const RETRY: Duration = Duration::from_millis(200);

/// The ranges that await their marks.
pub(in crate::background) fn pending(state: &State) -> Option<Inheritance> {
    let marks = state.pipeline.ranges().marks();
    Inheritance::of(state.pipeline.replica(), &state.view(), &marks)
}

/// Runs until the store fails.
pub(crate) async fn run(state: &Arc<State>) {
    let mut views = state.pipeline.view_changes();
    while let Some(inheritance) = in_store(state, pending).await {
        let Some(inheritance) = inheritance else {
            match views.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        match inherit(state, inheritance).await {
            Some(true) => {}
            Some(false) => drop(tokio::time::timeout(RETRY, views.changed()).await),
            None => return,
        }
    }
}

/// One attempt. Returns whether it succeeded for every range.
async fn inherit(state: &Arc<State>, mut inheritance: Inheritance) -> Option<bool> {
    let mut asked = JoinSet::new();
    for (peer, operations) in inheritance.questions() {
        let state = Arc::clone(state);
        // The range refuses calls until the answers are here.
        let limits = (QUICK_ANSWER, 2 * operations.len() * PAGE_BYTES_MAX as usize);
        asked.spawn(async move { (peer, ask_urgently(&state, peer, operations, limits).await) });
    }
    while !inheritance.is_answered()
        && let Some(answered) = asked.join_next().await
    {
        let (peer, answers) = answered.ok()?;
        let answers =
            answers.inspect_err(|why| tracing::debug!(%peer, %why, "failed to get marks"));
        inheritance.take(peer, &answers.unwrap_or_default());
    }
    // Cancelling the other requests would reset their streams.
    asked.detach_all();
    let mut succeeded = inheritance.is_answered();
    let mut work = inheritance.end(state.pipeline.replica(), &state.view());
    while let Some(step) = work {
        let progress = maintain(state, step).await?;
        succeeded &= progress.unreadable.is_empty();
        work = progress.rest;
    }
    state.background.inherited.notify_one();
    Some(succeeded)
}
