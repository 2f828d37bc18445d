//! Sends operations to another node, or runs them on this one.

use crate::clock;
use crate::peers::link::{Call, Reuse};
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Request};
use annulet_protocol::route::Endpoint;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::time::Duration;

/// Sends one operation, whose replicas were chosen in this epoch.
pub(crate) async fn ask_one(
    state: &State,
    replica: NodeId,
    epoch: u64,
    operation: Operation,
    limits: (Duration, usize),
) -> Result<Answer, String> {
    let mut answers = ask_under(state, replica, epoch, vec![operation], limits).await?;
    answers.pop().ok_or_else(|| "no answer".into())
}

/// Sends operations whose replicas were chosen in this epoch. Unlike a transfer, it must end within
/// the time in `limits`.
pub(crate) async fn ask_under(
    state: &State,
    replica: NodeId,
    epoch: u64,
    operations: Vec<Operation>,
    limits: (Duration, usize),
) -> Result<Vec<Answer>, String> {
    if operations.is_empty() || replica == state.node {
        return answer_locally(state, epoch, operations, limits.0).await;
    }
    let view = &state.view();
    let count = operations.len();
    let message = codec::encode(&request(view, replica, epoch, operations, limits.0));
    let message = Bytes::from(message);
    let call = Call {
        method: Endpoint::Ops.method(),
        path: Endpoint::Ops.path(),
        body: &mut || message.clone(),
        limits,
        reuse: Reuse::Brief,
    };
    let address = state.links.address(view, replica)?;
    let body = state.links.call(view.cluster, &address, call);
    answers(&body.await?, replica, count)
}

pub(crate) fn request(
    view: &View,
    to: NodeId,
    epoch: u64,
    operations: Vec<Operation>,
    budget: Duration,
) -> Request {
    Request {
        cluster: view.cluster,
        epoch,
        budget_ms: budget.as_millis() as u32,
        bulk: false,
        to: Some(to),
        groups: false,
        operations,
    }
}

pub(crate) fn answers(
    body: &bytes::Bytes,
    replica: NodeId,
    count: usize,
) -> Result<Vec<Answer>, String> {
    let reply = codec::decode_reply(body).map_err(|error| error.to_string())?;
    if reply.node != replica || reply.results.len() != count {
        return Err(format!("unexpected reply from node {}", reply.node));
    }
    Ok(reply.results)
}

/// Runs the operations locally, because this node may be unable to reach its own advertised
/// address.
pub(crate) async fn answer_locally(
    state: &State,
    epoch: u64,
    operations: Vec<Operation>,
    time: Duration,
) -> Result<Vec<Answer>, String> {
    if operations.is_empty() {
        return Ok(Vec::new());
    }
    let now = clock::now();
    let answered = state
        .pipeline
        .answer(epoch, None, operations, now, now + time);
    match answered.await {
        Ok(answered) => Ok(answered.answers),
        Err(Failed) => Err("the store failed".into()),
    }
}
