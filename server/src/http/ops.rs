//! The data endpoint, `POST /v1/ops`.

use super::body::{self, Arriving, Timeout};
use super::respond::{self, Refused, Response, Rest, held, overloaded, refusal};
use super::{Connection, screen};
use crate::access::Scope;
use crate::budget::Budget;
use crate::clock;
use crate::delegate;
use crate::metadata::{features, follow};
use crate::pipeline::{Answered, Failed};
use crate::state::State;
use annulet_protocol::batch;
use annulet_protocol::codec::{self, Pieces};
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::limits::{REQUEST_OVERHEAD_BYTES, VALUE_BYTES_MAX};
use annulet_protocol::message::{
    self, Answer, FailureKind, Operation, Refusal, RefusalKind, Reply,
};
use annulet_replica::fair::Flow;
use annulet_replica::storage::layout::INLINE_VALUE_BYTES_MAX;
use bytes::Bytes;
use http::{Request, StatusCode};
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The size limit of a reply with more than one answer.
const REPLY_BYTES_MAX: usize = VALUE_BYTES_MAX + 8 * REQUEST_OVERHEAD_BYTES;
/// An allowance for a reply's header. A buffer that is slightly too short doubles, and its whole
/// capacity counts against the memory budget.
const REPLY_HEAD_BYTES: usize = 512;
/// The retry delay for reads that did not fit in a reply.
const RETRY_MS: u32 = 50;

/// Whether a request streams or compares token ranges.
fn is_between_nodes(operations: &[Operation]) -> bool {
    let mut operations = operations.iter();
    operations
        .any(|operation| matches!(operation, Operation::StreamRange(_) | Operation::Repair(_)))
}

fn is_held_back(operations: &[Operation]) -> bool {
    matches!(operations, [Operation::Queue(_)]) || is_between_nodes(operations)
}

/// Only peers may request pages.
fn refuse_pages(operations: &[Operation]) -> Result<(), Refused> {
    if !is_between_nodes(operations) {
        return Ok(());
    }
    let why = "streaming or comparing a token range requires role peer";
    let status = StatusCode::FORBIDDEN;
    let kind = FailureKind::Unauthorized;
    Err(refusal(status, kind, why))
}

/// The approximate encoded size of an answer.
fn answer_bytes(answer: &Answer) -> usize {
    const HEAD_BYTES: usize = 200;
    const NAMES_BYTES: usize = 32;
    match answer {
        Answer::Found(record) => HEAD_BYTES + record.value.len(),
        Answer::Siblings(found) => NAMES_BYTES + found.record.len(),
        Answer::DotAssigned(assigned) => NAMES_BYTES + assigned.record.len(),
        Answer::Promise(_) => HEAD_BYTES + answer.value_bytes(),
        Answer::Page(page) => {
            let bytes = |value: &Bytes| NAMES_BYTES + value.len();
            let values = page.entries.iter().filter_map(|entry| entry.value.as_ref());
            let reads = page.reads.as_ref();
            let reads = reads.map_or(0, |reads| reads.keys.size() + reads.found.answers.len());
            HEAD_BYTES + values.map(bytes).sum::<usize>() + reads
        }
        Answer::Settled(settled) => HEAD_BYTES + settled.value.as_ref().map_or(0, Bytes::len),
        Answer::Copied(page) => HEAD_BYTES + page.bytes(),
        Answer::Repair(answer) => HEAD_BYTES + answer.bytes(),
        Answer::Written(_) | Answer::Absent(_) | Answer::Accepted(_) => NAMES_BYTES,
        _ => HEAD_BYTES,
    }
}

/// Whether an answer may be replaced by a retryable refusal. A promise to a prepare may not, and it
/// carries only short values.
fn is_read(answer: &Answer) -> bool {
    match answer {
        Answer::Found(_) | Answer::Siblings(_) | Answer::Page(_) | Answer::Settled(_) => true,
        Answer::Promise(_) => answer.value_bytes() > INLINE_VALUE_BYTES_MAX,
        _ => false,
    }
}

/// Replaces the reads that do not fit in the reply by retryable refusals. Returns the reply's
/// approximate size.
fn shorten(answers: &mut [Answer]) -> usize {
    let mut bytes = 0;
    let mut refused = 0;
    for answer in answers {
        let more = answer_bytes(answer);
        if is_read(answer) && bytes > 0 && bytes + more > REPLY_BYTES_MAX {
            let why = "the requested values do not fit in one reply";
            *answer = Answer::Refused(Refusal {
                retry_after_ms: Some(RETRY_MS),
                ..Refusal::new(RefusalKind::Overloaded, why)
            });
            refused += answer_bytes(answer);
        } else {
            bytes += more;
        }
    }
    REPLY_HEAD_BYTES + bytes + refused
}

pub(super) async fn answer(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let Connection { state, shared, .. } = connection;
    let caller = &*connection.origin.caller;
    let arrived = clock::now();
    let is_peer = super::is_peer(caller);
    let view = state.view();
    let value_bytes_max = view.value_bytes_max as usize;
    let most = codec::request_bytes_max(value_bytes_max);
    let memory = Arc::clone(&request.body().memory);
    let timeout = if is_peer {
        Timeout::EachPiece
    } else {
        Timeout::Whole
    };
    let (body, _share) = body::receive(state, request, most, timeout).await?;
    // A peer's budget leaves out the time on the link.
    let arrived = if is_peer { clock::now() } else { arrived };
    let mut request = codec::sharing(&body, |body| codec::decode_request(body, value_bytes_max))?;
    let received = body.len();
    // Free the body before the pipeline runs.
    drop(body);
    let folds = batch::unfold(&mut request.operations);
    if !is_peer {
        refuse_pages(&request.operations)?;
    }
    if request.cluster != view.cluster {
        return Err(respond::wrong_cluster(request.cluster, view.cluster));
    }
    // In a cluster that was founded again, the sender's bucket numbers name other buckets.
    if request.to.is_some_and(|to| to != state.node) {
        let pieces = Pieces::encode(&reply(state, Vec::new(), Vec::new()), 0, None);
        return response(state, &memory, pieces, false);
    }
    // A cancelled request records a lower bound. One that waits for its turn says nothing about the
    // node.
    let record = |()| {
        state
            .metrics
            .request_seconds
            .observe(clock::since(arrived).as_secs_f64())
    };
    let _timed = (!is_held_back(&request.operations)).then(|| DropGuard::new((), record));
    let budget = Duration::from_millis(u64::from(request.budget_ms.min(BUDGET_MS_MAX)));
    let refusal = refusal_of_all(state, is_peer);
    if refusal.is_none() {
        await_epoch(state, &request, arrived + budget).await?;
    }
    let read_only = |scope: &Scope| scope.read_only(&state.view(), &request.operations);
    let read_only = caller.scope().map(read_only).unwrap_or_default();
    let sampled = shared.sampler.begin(caller, &request.operations);
    let answered = match refusal {
        Some(refusal) => Ok(refuse_all(&request.operations, refusal)),
        None => run(connection, request, arrived, budget, is_peer).await,
    };
    let mut answered = answered.map_err(store_failed)?;
    let about = shorten(&mut answered.answers);
    let reply = reply(state, folds.fold(answered.answers), read_only);
    let pieces = Pieces::encode(&reply, about, reply.results.iter().find_map(value_of));
    drop((reply, answered.shares));
    if let Some(calls) = sampled {
        let bytes = received + pieces.head.len() + pieces.value.len() + pieces.tail.len();
        shared.sampler.finish(&view, caller, calls, bytes, arrived);
    }
    response(state, &memory, pieces, answered.may_have_written)
}

fn reply(state: &State, results: Vec<Answer>, read_only: Vec<u32>) -> Reply {
    // The view may have changed since the request arrived. A refusal for a newer epoch that came
    // with an older epoch number would tell the client that there is nothing to fetch.
    let view = state.view();
    Reply {
        cluster: view.cluster,
        node: state.node,
        epoch: view.ordinal(),
        time_ms: state.pipeline.clock().now_ms(),
        load: state.pipeline.load(),
        results,
        read_only,
    }
}

fn store_failed(_: Failed) -> Refused {
    let why = "the store failed, so the write outcome is unknown; this node is shutting down";
    let status = StatusCode::INTERNAL_SERVER_ERROR;
    refusal(status, FailureKind::Internal, why)
}

fn response(
    state: &State,
    memory: &Arc<Budget>,
    pieces: Pieces,
    may_have_written: bool,
) -> Result<Response, Refused> {
    // After a write the reply must be sent, because a refusal means that nothing was done.
    let share = if may_have_written {
        memory.take_anyway(pieces.capacity())
    } else {
        let share = memory.take(pieces.capacity());
        share.ok_or_else(|| overloaded("too many reply bytes are in flight"))?
    };
    let Pieces { head, value, tail } = pieces;
    let length = head.len() + value.len() + tail.len();
    state.metrics.sent_bytes.inc_by(length as u64);
    let mut response = held(head, share);
    if !value.is_empty() {
        response.extensions_mut().insert(Rest(value, tail.into()));
    }
    Ok(response)
}

/// Why this node serves no operation. Each gets its own refusal, so that a cache can answer with a
/// miss, and the client still learns the time.
fn refusal_of_all(state: &State, is_peer: bool) -> Option<Refusal> {
    if !is_peer && state.metadata.is_recovering() {
        return Some(Refusal::recovering());
    }
    features::obstacle(state).map(|why| Refusal {
        retry_after_ms: Some(RETRY_MS),
        ..Refusal::new(RefusalKind::Behind, why)
    })
}

fn refuse_all(operations: &[Operation], refusal: Refusal) -> Answered {
    Answered {
        answers: vec![Answer::Refused(refusal); operations.len()],
        shares: Default::default(),
        may_have_written: false,
    }
}

/// The value in an answer, if it may be large.
fn value_of(answer: &Answer) -> Option<&Bytes> {
    match answer {
        Answer::Found(record) => Some(&record.value),
        Answer::Promise(promise) => promise.value(),
        _ => None,
    }
}

/// Waits until this node has the request's epoch, or has tried to fetch it.
async fn await_epoch(
    state: &Arc<State>,
    request: &message::Request,
    deadline: Instant,
) -> Result<(), Refused> {
    if state.metadata.is_recovering() {
        let why = "this node is recovering its metadata after a torn write-ahead log";
        return Err(overloaded(why));
    }
    if !state.metadata.begun(deadline).await {
        let why = "this node has just started and is still fetching the newest epoch";
        return Err(overloaded(why));
    }
    // Another view may have taken effect since the request began.
    if request.is_ahead_of(&state.view()) {
        follow::catch_up(state, request, deadline).await;
    }
    Ok(())
}

/// Runs the operations that the caller's scope permits, and refuses the others.
async fn run(
    connection: &Connection,
    mut request: message::Request,
    arrived: Instant,
    budget: Duration,
    is_peer: bool,
) -> Result<Answered, Failed> {
    let Connection { state, shared, .. } = connection;
    let scope = connection.origin.caller.scope();
    let view = state.view();
    let knows_groups = request.groups || is_peer;
    let (routes, delegated) = screen::divide(&view, scope, knows_groups, &mut request.operations);
    for refusal in routes.refusals() {
        state.metrics.count_refusal(refusal.kind);
    }
    let epoch = request.epoch;
    if !is_peer {
        shared.sampler.count(&view, &request.operations);
    }
    let mut answered = match &request.operations[..] {
        [Operation::Queue(asked)] => {
            let key_id = view.key_id(asked.bucket, &asked.key);
            Answered {
                answers: vec![Box::pin(shared.turns.answer(key_id, asked)).await],
                shares: Default::default(),
                may_have_written: true,
            }
        }
        _ => work(state, request, arrived, budget, is_peer).await?,
    };
    let mut answers = Vec::new();
    if !delegated.is_empty() {
        // The client needs time to try elsewhere. The box keeps all other requests small.
        let deadline = arrived + budget / 2;
        answers = Box::pin(delegate::answer(state, epoch, delegated, deadline)).await;
    }
    answered.answers = routes.join(answered.answers, answers);
    Ok(answered)
}

/// Runs the operations in the pipeline.
async fn work(
    state: &State,
    request: message::Request,
    arrived: Instant,
    budget: Duration,
    is_peer: bool,
) -> Result<Answered, Failed> {
    let pipeline = &state.pipeline;
    // Requests for a range's marks are not marked as bulk.
    let flow = if is_peer && (request.bulk || is_between_nodes(&request.operations)) {
        Some(state.workers().priority(&request.operations).into())
    } else {
        request.bulk.then_some(Flow::Bulk)
    };
    if flow == Some(Flow::Bulk) {
        let count = request.operations.len() as u64;
        state.metrics.bulk_operations.inc_by(count);
    } else if !is_peer {
        pipeline.record_client(&request.operations);
    }
    let meters = &state.meters;
    let metered = if is_peer {
        None
    } else {
        meters.begin(&state.view(), &request.operations)
    };
    if !is_peer && state.workers().admit(&request.operations).is_some() {
        let credit =
            meters.await_credit(state.workers(), &state.metrics, &request.operations, budget);
        Box::pin(credit).await;
    }
    let deadline = arrived + budget;
    let epoch = request.epoch;
    let asked = request.operations;
    let answered = if is_peer {
        let answered = pipeline.answer_peer(epoch, flow, asked, arrived, deadline);
        let mut answered = answered.await?;
        if let [Answer::Repair(_), ..] = answered.answers[..] {
            let answers = &mut answered.answers;
            for answer in answers.iter() {
                if let Answer::Repair(answer) = answer {
                    let bytes = answer.read_bytes() as u64;
                    state.metrics.repair.read_bytes.inc_by(bytes);
                }
            }
            let now_ms = clock::mono_ms();
            pipeline
                .forwarder()
                .annotate(answers, &state.view(), now_ms);
        }
        answered
    } else {
        pipeline
            .answer(epoch, flow, asked, arrived, deadline)
            .await?
    };
    if let Some(metered) = metered {
        meters.finish(
            state.workers(),
            metered,
            &answered.answers,
            pipeline.clock().now_ms(),
        );
    }
    Ok(answered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ballot::Ballot;
    use annulet_protocol::ids::{ClusterId, NodeId, OpId};
    use annulet_protocol::message::Load;
    use annulet_protocol::record::{Origin, Record};
    use annulet_protocol::register::Register;
    use annulet_protocol::register::message::{Promise, Shown};
    use annulet_protocol::siblings::message::DotAssigned;
    use annulet_protocol::timestamp::Stamp;

    fn promise(value: &Bytes) -> Answer {
        Answer::Promise(Box::new(Promise {
            promised: Ballot::default(),
            accepted: Some(Shown {
                ballot: Ballot::default(),
                next: None,
                head: Register::unwritten(1, b"key").head,
                log: None,
                value: Some(value.clone()),
            }),
        }))
    }

    #[test]
    fn oversized_reply_refuses_later_large_promises_and_keeps_small_ones() {
        let long = Bytes::from(vec![0; REPLY_BYTES_MAX / 2 + 1]);
        let short = long.slice(..INLINE_VALUE_BYTES_MAX);
        let mut answers = [&long, &long, &short].map(promise);
        assert!(shorten(&mut answers) <= REPLY_BYTES_MAX);
        let [first, second, third] = &answers;
        assert!(
            matches!(first, Answer::Promise(_)),
            "the first value must always be sent"
        );
        let Answer::Refused(refusal) = second else {
            panic!("the reply would exceed the client's size limit");
        };
        assert_eq!(refusal.kind, RefusalKind::Overloaded);
        assert!(
            matches!(third, Answer::Promise(_)),
            "a stored promise with a short value was refused"
        );
    }

    #[test]
    fn large_reply_fits_into_its_memory_reservation() {
        let value = Bytes::from(vec![0; 100_000]);
        let origin = Origin {
            stamp: Stamp(u64::MAX),
            op: OpId {
                sequence: u64::MAX,
                first_sent_ms: u64::MAX,
                ..OpId::default()
            },
        };
        let found = Record::seal(1, b"key", origin, Some(value.clone()), Some(u64::MAX));
        let assigned = DotAssigned {
            record: value.clone(),
            unlisted: true,
        };
        let promised = promise(&value);
        for answer in [
            Answer::Found(found),
            Answer::DotAssigned(assigned),
            promised,
        ] {
            let mut results = vec![answer];
            let about = shorten(&mut results);
            let reply = Reply {
                cluster: ClusterId([1; 16]),
                node: NodeId(u64::MAX),
                epoch: u64::MAX,
                time_ms: u64::MAX,
                load: Load {
                    in_flight: u32::MAX,
                    service_us: u32::MAX,
                },
                results,
                read_only: Vec::new(),
            };
            let length = codec::encode(&reply).len();
            assert!(length <= about, "{length} bytes in {about}");
        }
    }
}
