//! Restores corrupt records from the other replicas.

use crate::background::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Read};
use annulet_replica::repair::corruption::{CorruptionRepair, Inquiry};
use annulet_replica::rules::Mutation;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The interval between checks for corrupt records.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between rereads of records that stay corrupt. It is long, because failed reads are
/// logged.
const REREAD_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout of a read from another replica.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Repairs corrupt records until the node stops.
pub(crate) async fn run(state: &Arc<State>) {
    if state.limits.damage_wait_ms < annulet_protocol::limits::BUDGET_MS_MAX.into() {
        tracing::warn!(
            "`limits.damage_wait_ms` is below the longest client timeout of 10 minutes; with a \
             longer timeout than this setting, the last write of a corrupt record can be lost"
        );
    }
    let mut repair = CorruptionRepair::new(state.limits.damage_wait_ms);
    let start = clock::now();
    let now_ms = || clock::since(start).as_millis() as u64;
    let mut looked = start;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for key in state.pipeline.take_corrupt() {
            if repair.record(key.clone(), now_ms()) {
                state.pipeline.ranges().fingerprints.record_corrupt(&key);
                state.metrics.corrupt.inc();
                let wait_ms = repair.wait_ms;
                tracing::error!(
                    ?key,
                    wait_ms,
                    "a stored record is corrupt: it is not served, and will be repaired from the \
                     other replicas after a delay. Check this node's disk"
                );
            }
        }
        let view = &state.view();
        // Retries that become due during this loop wait for the next pass and its view.
        let began_ms = now_ms();
        while let Some(inquiry) = repair.due(view, state.node, began_ms) {
            let answers = ask(state, &inquiry).await;
            match repair.handle_answers(view, state.node, &inquiry, answers) {
                Some(task) => {
                    apply_background(state, vec![Mutation::Task(task)]).await;
                    state.metrics.restored.inc();
                    tracing::info!(key = ?inquiry.key, "repaired a corrupt record");
                }
                None => tracing::warn!(
                    key = ?inquiry.key,
                    "too few replicas replied to repair a corrupt record; will retry"
                ),
            }
        }
        if clock::since(looked) >= REREAD_INTERVAL {
            looked = clock::now();
            let looking = in_store(state, move |state| {
                repair.look_again(&Plain(state.pipeline.engine()));
                repair
            });
            repair = match looking.await {
                Some(repair) => repair,
                None => return,
            };
        }
        state.metrics.corrupt_waiting.set(repair.count() as i64);
    }
}

/// Reads the record from the other replicas, and omits those that fail.
async fn ask(state: &Arc<State>, inquiry: &Inquiry) -> Vec<(NodeId, Answer)> {
    let mut asked = JoinSet::new();
    for replica in inquiry.replicas.iter().copied() {
        let state = state.clone();
        let read = inquiry.read.clone();
        asked.spawn(async move {
            match ask_one(&state, replica, read).await {
                Ok(answer) => Some((replica, answer)),
                Err(why) => {
                    tracing::debug!(
                        owner = %replica, %why,
                        "failed to read a replica's copy for repair"
                    );
                    None
                }
            }
        });
    }
    let said = asked.join_all().await;
    said.into_iter().flatten().collect()
}

async fn ask_one(state: &State, replica: NodeId, read: Read) -> Result<Answer, String> {
    let most = request_bytes_max(state.view().value_bytes_max as usize);
    let operations = vec![Operation::Read(read)];
    let mut answers =
        crate::background::request::ask(state, replica, operations, READ_TIMEOUT, most).await?;
    answers.pop().ok_or_else(|| "the reply is empty".into())
}
