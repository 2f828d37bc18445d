//! Background replication of the `siblings` writes that this node coordinated.

use crate::background::request::ask;
use crate::background::{apply_background, in_store};
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_replica::repair::siblings::{Round, SiblingRepair};
use annulet_replica::rules::{Mutation, Task};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause between two rounds, unless the last one left more work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a request to a replica.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a reply, which has one short answer per record.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Replicates pending writes until the node stops.
pub(crate) async fn run(state: &Arc<State>) {
    let mut repair = SiblingRepair::new(state.limits.spread_after_ms);
    let mut more = false;
    loop {
        if !std::mem::take(&mut more) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let looked = in_store(state, move |state| {
            let store = Plain(state.pipeline.engine());
            let view = &state.view();
            let confirmed = |note: &mut _| state.pipeline.confirmed().take_from(note);
            let round = repair.round(
                &store,
                view,
                state.node,
                state.pipeline.clock().now_ms(),
                confirmed,
            );
            (repair, round)
        });
        let round;
        (repair, round) = match looked.await {
            Some(looked) => looked,
            None => return,
        };
        match round {
            Ok((round, tasks)) => {
                store_outcome(state, tasks).await;
                more = work(state, &mut repair, round).await;
            }
            Err(error) => {
                tracing::error!(%error, "failed to read the records that await background \
                                         replication")
            }
        }
    }
}

/// Compares records with their replicas, and sends those that are missing. Returns whether to start
/// the next round at once.
async fn work(state: &Arc<State>, repair: &mut SiblingRepair, mut round: Round) -> bool {
    while !round.is_empty() {
        for (replica, answers) in ask_all(state, &round).await {
            round.take(replica, &answers);
        }
        repair.handle_answers(&round, state.pipeline.clock().now_ms());
        let (tasks, next) = round.end();
        store_outcome(state, tasks).await;
        round = next;
    }
    round.has_more()
}

/// Sends a round's requests, and omits the replicas that fail.
async fn ask_all(state: &Arc<State>, round: &Round) -> Vec<(NodeId, Vec<Answer>)> {
    let mut asked = JoinSet::new();
    for (replica, operations) in round.questions() {
        let sent = matches!(operations.first(), Some(Operation::Merge(_)));
        let count = operations.len() as u64;
        let state = state.clone();
        asked.spawn(async move {
            match ask(
                &state,
                replica,
                operations,
                REQUEST_TIMEOUT,
                ANSWER_BYTES_MAX,
            )
            .await
            {
                Ok(answers) => {
                    state
                        .metrics
                        .background_replications
                        .inc_by(if sent { count } else { 0 });
                    Some((replica, answers))
                }
                Err(why) => {
                    tracing::debug!(
                        owner = %replica, %why,
                        "background replication to a replica failed"
                    );
                    None
                }
            }
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

async fn store_outcome(state: &State, tasks: Vec<Task>) {
    apply_background(state, tasks.into_iter().map(Mutation::Task).collect()).await;
}
