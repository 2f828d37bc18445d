//! A strong read for a read-only client. This node drives the client's own coordinator, over its
//! connections to the other replicas.

use super::unreachable;
use crate::background::request::ask_one;
use crate::http::State;
use crate::{clock, random};
use annulet_coordinator::client::{Call, Core, Home, Now};
use annulet_coordinator::strong::{StrongDone, StrongOperation, Task};
use annulet_coordinator::{Attempt, Coordinator, Effect, Outgoing, Response, SendFailure};
use annulet_protocol::codec;
use annulet_protocol::delegate::{Settle, Settled};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::{Answer, Load, Refusal, RefusalKind};
use annulet_ring::quorum::Side;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

pub(super) async fn run(
    state: &Arc<State>,
    asked: Settle,
    deadline: Instant,
) -> Result<Answer, Refusal> {
    // A clock that is ahead would expire the key early, for every client.
    if !state.pipeline.trusts_clock() || !state.pipeline.clock().time().was_confirmed() {
        let why = "this node's clock is skewed or unconfirmed, so it cannot settle the key";
        return Err(Refusal::new(RefusalKind::SkewedClock, why));
    }
    let left = deadline.saturating_duration_since(clock::now());
    let operation = with_core(state, |core, now| begin(core, now, asked, left))??;
    let StrongDone { head, value, .. } = drive(state, operation).await?;
    Ok(Answer::Settled(Box::new(Settled { head, value })))
}

fn begin(
    core: &mut Core,
    now: Now,
    asked: Settle,
    left: Duration,
) -> Result<StrongOperation, Refusal> {
    let view = Arc::clone(core.view());
    let Some(bucket) = view.bucket(asked.bucket) else {
        let why = format!("bucket number {} does not exist", asked.bucket);
        return Err(Refusal::new(RefusalKind::UnknownBucket, why));
    };
    let call = Call {
        bucket: &bucket.name,
        key: asked.key,
        level: None,
        timeout_ms: (left.as_millis() as u64).max(1),
    };
    let start = core.begin(now, Side::Read, call);
    let start = start.map_err(|error| Refusal::new(RefusalKind::TooLarge, error.message()))?;
    let read = Task::Read {
        head_only: asked.head_only,
        stale: false,
    };
    let operation = StrongOperation::new(start, read);
    operation.map_err(|error| Refusal::new(RefusalKind::WrongMode, error.message()))
}

/// Runs the read to its result. It does not follow a change of the key's replicas: the read then
/// fails, and the client asks again.
async fn drive(state: &Arc<State>, mut read: StrongOperation) -> Result<StrongDone, Refusal> {
    let mut sent = JoinSet::new();
    let mut effects = with_core(state, |core, now| read.start(core, now))?;
    loop {
        for effect in effects {
            match effect {
                Effect::Send(outgoing) => drop(sent.spawn(send(Arc::clone(state), outgoing))),
                Effect::Cancel(..) | Effect::NeedView(_) => {}
                Effect::Complete(result) => {
                    // The slowest replica still gets its accept.
                    sent.detach_all();
                    return result.map_err(|error| unreachable(error.message().to_owned()));
                }
            }
        }
        let wake_ms = read.next_wake_ms();
        let wake_ms = wake_ms.ok_or_else(|| unreachable("the read ended early".into()))?;
        let wake = state.upkeep.delegate.started + Duration::from_millis(wake_ms);
        effects = tokio::select! {
            Some(Ok((from, response))) = sent.join_next() => with_core(state, |core, now| {
                match &response {
                    Ok(_) => core.peers.note_answer(from.0, now.mono_ms, Load::default()),
                    Err(_) => core.note_failure(from.0),
                }
                read.handle_response(core, now, from, None, response)
            })?,
            () = tokio::time::sleep_until(wake.into()) => {
                with_core(state, |core, now| read.handle_timer(core, now))?
            }
        };
    }
}

async fn send(state: Arc<State>, outgoing: Outgoing) -> ((NodeId, Attempt), Response) {
    let time = Duration::from_millis(outgoing.budget_ms.into());
    let bytes_max = codec::request_bytes_max(state.view().value_bytes_max as usize);
    let question = (outgoing.epoch, outgoing.operation);
    let answer = ask_one(&state, outgoing.node, question, (time, bytes_max)).await;
    let from = (outgoing.node, outgoing.attempt);
    (from, answer.map_err(SendFailure::Unanswered))
}

/// Runs one step with the node's client state, which has the view in effect.
fn with_core<T>(state: &State, step: impl FnOnce(&mut Core, Now) -> T) -> Result<T, Refusal> {
    let delegate = &state.upkeep.delegate;
    // A coordinator never leaves the core half written.
    let mut slot = delegate.core.lock().unwrap_or_else(PoisonError::into_inner);
    let core = match &mut *slot {
        Some(core) => core,
        empty => {
            let id = random::bytes().map_err(|error| unreachable(error.to_string()))?;
            empty.insert(Core::new(Incarnation(id), state.view(), Home::default()))
        }
    };
    core.install(state.view());
    let now = Now {
        mono_ms: clock::since(delegate.started).as_millis() as u64,
        wall_ms: state.pipeline.clock().now_ms(),
    };
    Ok(step(core, now))
}
