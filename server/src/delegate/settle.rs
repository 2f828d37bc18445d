//! Strong reads that this node coordinates, with the client's own coordinator: for a read-only
//! client, and to replace expired values by tombstones.

use super::unreachable;
use crate::peers::request::ask_under;
use crate::state::State;
use crate::{clock, random};
use annulet_coordinator::client::{Call, Core, Home, Now};
use annulet_coordinator::strong::{StrongDone, StrongOperation, Task};
use annulet_coordinator::{Attempt, Coordinator, Effect, Outgoing, Response, SendFailure};
use annulet_protocol::codec;
use annulet_protocol::delegate::{Settle, Settled};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::message::{Answer, Load, Operation, Refusal, RefusalKind};
use annulet_protocol::sync::Mutex;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The most expired keys whose rounds share requests, and the time that they have.
const EXPIRED_AT_ONCE: usize = 128;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(3);

type Outcome = Result<StrongDone, Refusal>;
/// The responses of one node, each with the index of its read.
type Responses = Vec<(usize, (NodeId, Attempt), Response)>;

/// A client's state on this node, and the time by which it judges expiry.
struct Reader<'a> {
    state: &'a Arc<State>,
    core: &'a Mutex<Option<Core>>,
    wall_ms: fn(&State) -> u64,
}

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
    let reader = Reader {
        state,
        core: &state.delegate.core,
        wall_ms: |state| state.pipeline.clock().now_ms(),
    };
    let left = deadline.saturating_duration_since(clock::now());
    let read = reader.with_core(|core, now| begin(core, now, asked, left))??;
    let outcome = reader.drive(vec![read]).await?.pop();
    let StrongDone { head, value, .. } = outcome.ok_or_else(ended_early)??;
    Ok(Answer::Settled(Box::new(Settled { head, value })))
}

/// Reads the strong keys under these storage keys, which replaces their expired values by
/// tombstones. The next pass of the sweep retries after a failure.
///
/// This replica may have missed a renewal. The read finds it, and judges it by safe time.
pub(crate) async fn expire(state: &Arc<State>, keys: &[Bytes]) {
    for keys in keys.chunks(EXPIRED_AT_ONCE) {
        let reader = Reader {
            state,
            core: &Mutex::default(),
            wall_ms: |state| state.pipeline.clock().safe_ms().saturating_sub(SKEW_MS_MAX),
        };
        let read = |storage_key: &Bytes| {
            let (_, bucket, key) = parse_storage_key(storage_key)?;
            let asked = Settle {
                bucket,
                key: storage_key.slice_ref(key),
                head_only: true,
            };
            let read = reader.with_core(|core, now| begin(core, now, asked, EXPIRY_TIMEOUT));
            read.ok()?.ok()
        };
        let outcomes = reader.drive(keys.iter().filter_map(read).collect()).await;
        if !outcomes.is_ok_and(|outcomes| outcomes.iter().any(Result::is_ok)) {
            return tracing::debug!("expired strong values cannot be removed without a quorum");
        }
    }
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

impl Reader<'_> {
    /// Runs the reads, and returns their outcomes in any order. It does not follow a change of a
    /// key's replicas: that read then fails.
    async fn drive(&self, reads: Vec<StrongOperation>) -> Result<Vec<Outcome>, Refusal> {
        let mut reads: BTreeMap<_, _> = reads.into_iter().enumerate().collect();
        let mut sent = JoinSet::new();
        let mut outcomes = Vec::new();
        let mut effects = Vec::new();
        self.with_core(|core, now| {
            effects.extend(
                reads
                    .iter_mut()
                    .map(|(at, read)| (*at, read.start(core, now))),
            );
        })?;
        loop {
            let mut outgoing = Vec::new();
            for (at, effects) in effects.drain(..) {
                for effect in effects {
                    match effect {
                        Effect::Send(message) => outgoing.push((at, message)),
                        Effect::Cancel(..) | Effect::NeedView(_) => {}
                        Effect::Complete(result) => {
                            reads.remove(&at);
                            outcomes.push(result.map_err(|e| unreachable(e.message().into())));
                        }
                    }
                }
            }
            self.send_all(outgoing, &mut sent);
            if reads.is_empty() {
                // The slowest replica still gets its accepts.
                sent.detach_all();
                return Ok(outcomes);
            }
            let wake_ms = reads.values().filter_map(Coordinator::next_wake_ms).min();
            let wake = Duration::from_millis(wake_ms.ok_or_else(ended_early)?);
            let wake = self.state.delegate.started + wake;
            tokio::select! {
                Some(Ok(responses)) = sent.join_next() => self.with_core(|core, now| {
                    for (at, from, response) in responses {
                        match &response {
                            Ok(_) => core.peers.record_answer(from.0, now.mono_ms, Load::default()),
                            Err(_) => core.record_failure(from.0),
                        }
                        if let Some(read) = reads.get_mut(&at) {
                            let more = read.handle_response(core, now, from, None, response);
                            effects.push((at, more));
                        }
                    }
                })?,
                () = tokio::time::sleep_until(wake.into()) => self.with_core(|core, now| {
                    for (at, read) in &mut reads {
                        if read.next_wake_ms().is_some_and(|ms| ms <= now.mono_ms) {
                            effects.push((*at, read.handle_timer(core, now)));
                        }
                    }
                })?,
            }
        }
    }

    /// Sends one request to each node, and one for each message that may be large or held back.
    fn send_all(&self, outgoing: Vec<(usize, Outgoing)>, sent: &mut JoinSet<Responses>) {
        let mut requests = BTreeMap::<_, Vec<_>>::new();
        for (number, (at, message)) in outgoing.into_iter().enumerate() {
            let is_small = match &message.operation {
                Operation::ReadRegister(read) => read.value_bytes_max.is_some(),
                Operation::Accept(accept) => accept.value.is_empty(),
                operation => matches!(operation, Operation::Prepare(_)),
            };
            let request = (message.node, message.epoch, (!is_small).then_some(number));
            requests.entry(request).or_default().push((at, message));
        }
        for ((node, epoch, _), messages) in requests {
            sent.spawn(send(Arc::clone(self.state), node, epoch, messages));
        }
    }

    /// Runs one step with the client state, which has the view in effect.
    fn with_core<T>(&self, step: impl FnOnce(&mut Core, Now) -> T) -> Result<T, Refusal> {
        let state = self.state;
        // A coordinator never leaves the core half written.
        let mut slot = self.core.lock();
        let core = match &mut *slot {
            Some(core) => core,
            empty => {
                let id = random::bytes().map_err(|error| unreachable(error.to_string()))?;
                let core = empty.insert(Core::new(Incarnation(id), state.view(), Home::default()));
                // It records no latencies.
                core.sends_probes = false;
                core
            }
        };
        core.install(state.view());
        let now = Now::new(
            clock::since(state.delegate.started).as_millis() as u64,
            (self.wall_ms)(state),
        );
        Ok(step(core, now))
    }
}

async fn send(
    state: Arc<State>,
    node: NodeId,
    epoch: u64,
    messages: Vec<(usize, Outgoing)>,
) -> Responses {
    let budget_ms = messages.iter().map(|(_, message)| message.budget_ms).max();
    let time = Duration::from_millis(budget_ms.unwrap_or(0).into());
    let bytes_max = codec::request_bytes_max(state.view().value_bytes_max as usize);
    let split = |(at, message): (usize, Outgoing)| ((at, message.attempt), message.operation);
    let (attempts, operations): (Vec<_>, _) = messages.into_iter().map(split).unzip();
    let responses = match ask_under(&state, node, epoch, operations, (time, bytes_max)).await {
        Ok(answers) => answers.into_iter().map(Ok).collect(),
        Err(why) => vec![Err(SendFailure::Unanswered(why)); attempts.len()],
    };
    let join = |((at, attempt), response)| (at, (node, attempt), response);
    attempts.into_iter().zip(responses).map(join).collect()
}

fn ended_early() -> Refusal {
    unreachable("the read ended early".into())
}
