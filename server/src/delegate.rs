//! The writes that a node makes in place of a read-only client: read repair, and the Paxos round of
//! a strong read. See [`annulet_protocol::delegate`].

mod pull;
pub(crate) mod settle;

use crate::clock;
use crate::state::State;
use annulet_coordinator::client::Core;
use annulet_protocol::limits::VALUE_BYTES_MAX;
use annulet_protocol::message::{Answer, Operation, Refusal, RefusalKind};
use annulet_protocol::sync::Mutex;
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

/// The most delegated operations that a node runs at a time. Each can hold a whole record.
const RUNNING_MAX: usize = 16;
/// The most of them that belong to one request.
const RUNNING_PER_REQUEST_MAX: usize = 8;

/// The state that all delegated operations of a node share.
#[derive(Debug)]
pub(crate) struct Delegate {
    permits: Semaphore,
    /// Created for the first strong read.
    core: Mutex<Option<Core>>,
    started: Instant,
}

impl Delegate {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(RUNNING_MAX),
            core: Mutex::default(),
            started: clock::now(),
        }
    }
}

/// Whether [`answer`] runs this operation, instead of the pipeline.
pub(crate) fn is_delegated(operation: &Operation) -> bool {
    matches!(operation, Operation::Pull(_) | Operation::Settle(_))
}

/// Runs the delegated operations of a request with this epoch, and answers them in order.
pub(crate) async fn answer(
    state: &Arc<State>,
    epoch: u64,
    operations: Vec<Operation>,
    deadline: Instant,
) -> Vec<Answer> {
    let answers = stream::iter(operations).map(|operation| run(state, epoch, operation, deadline));
    let mut bytes = 0;
    let bounded = answers.buffered(RUNNING_PER_REQUEST_MAX).map(|answer| {
        if let Answer::Settled(settled) = &answer {
            bytes += settled.value.as_ref().map_or(0, |value| value.len());
            if bytes > VALUE_BYTES_MAX {
                let why = "the requested values do not fit in one reply";
                return Answer::Refused(Refusal::new(RefusalKind::Overloaded, why));
            }
        }
        answer
    });
    bounded.collect().await
}

async fn run(state: &Arc<State>, epoch: u64, operation: Operation, deadline: Instant) -> Answer {
    let permit = timeout_at(deadline.into(), state.delegate.permits.acquire()).await;
    let Ok(Ok(_permit)) = permit else {
        let why = "too many repairs for read-only clients are running";
        return Answer::Refused(Refusal::new(RefusalKind::Overloaded, why));
    };
    let answered = match operation {
        Operation::Pull(asked) => pull::run(state, epoch, asked, deadline).await,
        Operation::Settle(asked) => settle::run(state, asked, deadline).await,
        _ => Err(Refusal::new(RefusalKind::Unsupported, "unknown operation")),
    };
    answered.unwrap_or_else(Answer::Refused)
}

fn unreachable(why: String) -> Refusal {
    Refusal::new(RefusalKind::Unreachable, why)
}
