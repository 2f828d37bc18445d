//! Sends a background task's operations to another node, or runs them on this one.

use crate::clock;
use crate::peers::link::Reuse;
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Request};
use std::time::Duration;

/// Sends operations to a replica. `limits` has the timeout and the reply's size limit.
///
/// # Errors
/// If the request fails, or the reply does not match it.
pub(super) async fn ask(
    state: &State,
    owner: NodeId,
    operations: Vec<Operation>,
    limits: (Duration, usize),
) -> Result<Vec<Answer>, String> {
    let epoch = state.view().ordinal();
    ask_under(state, owner, (epoch, operations), limits).await
}

/// Sends one operation, whose replicas were chosen in this epoch.
pub(super) async fn ask_one(
    state: &State,
    owner: NodeId,
    (epoch, operation): (u64, Operation),
    limits: (Duration, usize),
) -> Result<Answer, String> {
    let mut answers = ask_under(state, owner, (epoch, vec![operation]), limits).await?;
    answers.pop().ok_or_else(|| "no answer".into())
}

/// Sends operations whose replicas were chosen in this epoch.
pub(super) async fn ask_under(
    state: &State,
    owner: NodeId,
    (epoch, operations): (u64, Vec<Operation>),
    (time, answer_bytes_max): (Duration, usize),
) -> Result<Vec<Answer>, String> {
    if operations.is_empty() {
        return Ok(Vec::new());
    }
    if owner == state.node {
        return answer(state, epoch, operations, time).await;
    }
    let count = operations.len();
    let view = &state.view();
    let request = Request {
        cluster: view.cluster,
        epoch,
        budget_ms: time.as_millis() as u32,
        operations,
    };
    let message = ("/v1/ops", codec::encode(&request));
    let (limits, sent_bytes) = ((time, answer_bytes_max), message.1.len());
    let body = state
        .links
        .post(view, owner, message, limits, Reuse::Brief)
        .await?;
    if matches!(request.operations[0], Operation::Repair(_)) {
        let bytes = sent_bytes + body.len();
        state.metrics.repair.bytes.inc_by(bytes as u64);
    }
    let reply = codec::decode_reply(&body).map_err(|error| error.to_string())?;
    if reply.node != owner || reply.results.len() != count {
        return Err(format!("unexpected reply from node {}", reply.node));
    }
    Ok(reply.results)
}

/// Runs the operations locally, because this node may be unable to reach its own advertised
/// address.
async fn answer(
    state: &State,
    epoch: u64,
    operations: Vec<Operation>,
    time: Duration,
) -> Result<Vec<Answer>, String> {
    let now = clock::now();
    let answered = state.pipeline.answer(epoch, operations, now, now + time);
    match answered.await {
        Ok(answered) => Ok(answered.answers),
        Err(Failed) => Err("the store failed".into()),
    }
}
