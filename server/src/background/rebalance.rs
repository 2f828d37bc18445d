//! A node's part in a rebalance. It clears each token range that it gains and streams it from the
//! current replicas. It drains each range that it loses and then drops it.

pub(crate) mod throttle;

use super::request::ask;
use super::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_replica::rebalance::drain::{Drain, Ended, Round};
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::rules::Mutation;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The polling interval while there is nothing to do.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same for a comparison.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of the reply to a comparison.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The most drain errors that are remembered, so that each is logged once.
const LOGGED_MAX: usize = 10_000;

/// Drains the ranges that this node has lost, until it stops.
pub(super) async fn hand_over(state: &Arc<State>) {
    let mut drain_state = Drain::default();
    let mut logged = HashSet::new();
    loop {
        let looked = in_store(state, move |state| {
            let store = Plain(state.pipeline.engine());
            let view = &state.view();
            // A removed node keeps its data for the operator.
            if view.member(state.node).is_none() {
                return (drain_state, Ok(None));
            }
            let round = RangeOwnership::load(&store).and_then(|noted| {
                drain_state.round(&store, view, state.node, &noted, clock::now_ms())
            });
            (drain_state, round)
        });
        let round;
        (drain_state, round) = match looked.await {
            Some(looked) => looked,
            None => return,
        };
        match round {
            Ok(Some(round)) => {
                let Some(ended) = compare(state, round).await else {
                    return;
                };
                log_corruption(state, &mut logged, &ended);
                let tasks = drain_state.handle_end(ended, clock::now_ms());
                apply_background(state, tasks.into_iter().map(Mutation::Task).collect()).await;
            }
            Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::error!(%error, "failed to read a token range that is being drained");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Logs the data that cannot be drained, once per range and cause. The drain retries every few
/// seconds while any of it may be readable.
fn log_corruption(state: &State, logged: &mut HashSet<String>, ended: &Ended) {
    let mut is_new = |what: String| {
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        logged.insert(what)
    };
    for key in ended.corrupt() {
        if !is_new(format!("{key:?}")) {
            continue;
        }
        state.metrics.corrupt.inc();
        tracing::error!(
            ?key,
            "cannot drain a corrupt record: it stays on this node, and the new replicas keep the \
             version from the other replicas. Check this node's disk"
        );
    }
    if let Some(((from, until), error)) = ended.unreadable()
        && is_new(format!("{from:?} {error}"))
    {
        state.metrics.corrupt.inc();
        tracing::error!(
            ?from,
            ?until,
            %error,
            "cannot read or drain part of the store. Corrupt data stays on this node, and the new \
             replicas keep the version from the other replicas; other read errors are retried. \
             Check this node's disk"
        );
    }
}

/// Compares records with their replicas, and sends those that are missing. `None`: the runtime is
/// shutting down.
pub(super) async fn compare(state: &Arc<State>, mut round: Round) -> Option<Ended> {
    loop {
        let mut asked = JoinSet::new();
        for (source, operations) in round.questions() {
            let state = state.clone();
            asked.spawn(async move {
                let answers = ask(
                    &state,
                    source,
                    operations,
                    COMPARE_TIMEOUT,
                    ANSWER_BYTES_MAX,
                )
                .await;
                (source, answers)
            });
        }
        for (source, answers) in asked.join_all().await {
            match answers {
                Ok(answers) => round.take(source, &answers),
                Err(why) => {
                    tracing::debug!(owner = %source, %why, "failed to drain records to a replica")
                }
            }
        }
        let ended = in_store(state, move |state| {
            round.end(&Plain(state.pipeline.engine()), &state.view())
        });
        match ended.await? {
            Ok(next) => round = next,
            Err(ended) => return Some(ended),
        }
    }
}
