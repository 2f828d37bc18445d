//! Delivers [forwarding hints](crate::hints::forward).

use super::{Action, Kind, Lane, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::hints::forward::{self, ForwardBatch, ForwardRequest, Turn, queue};
use crate::repair::anti_entropy::Local;
use crate::storage::{Store, StoreError};
use annulet_protocol::message::Answer;

/// The most batches that are read from the store at a time.
const READS_MAX: usize = 16;
/// A request fails if no byte moves for this long.
const TIMEOUT_MS: u64 = 5_000;
/// The longest pause between two checks whether the queues are full.
const PAUSE_MS_MAX: u64 = 1_000;

/// Forwards writes to other regions. The write path wakes it.
#[derive(Debug, Default)]
pub struct Forwarding {
    is_loaded: bool,
    reads: usize,
}

/// An action of [`Forwarding`].
#[derive(Debug)]
pub enum Job {
    /// A batch that is to be read.
    Due(Turn),
    /// The same once it has been read.
    Read(ForwardBatch),
    /// Sending one of its requests.
    Send(ForwardRequest),
    /// Deleting the hints that a request has settled.
    Store(forward::Outcome),
}

impl Worker for Forwarding {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Forwarding
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let local = &node.local;
        if !std::mem::replace(&mut self.is_loaded, true) {
            match queue::backlog(local.store, local.replica.incarnation) {
                Ok(hints) => node.shared.forwarder.lock().handle_backlog(&hints),
                Err(error) => plan.fail("failed to read forwarding hints", error),
            }
        }
        let mut forwarder = node.shared.forwarder.lock();
        while self.reads < READS_MAX
            && let Some(turn) = forwarder.next(node.settings.forwarding_bytes_max, local.mono_ms)
        {
            self.reads += 1;
            plan.start(Job::Due(turn), Action::Read);
        }
        plan.set_backlog(forwarder.bytes());
        let wake_ms = forwarder.next_wake_ms().filter(|_| self.reads < READS_MAX);
        let pause_ms = wake_ms.map_or(u64::MAX, |ms| ms.saturating_sub(local.mono_ms));
        Ok(Pace::idle(pause_ms.min(PAUSE_MS_MAX)))
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        let now_ms = node.local.mono_ms;
        match job {
            Job::Due(turn) => plan.start(Job::Due(turn), Action::Read),
            Job::Read(batch) => {
                self.reads -= 1;
                if let Some(error) = &batch.error {
                    plan.fail("failed to read the records to forward", error);
                }
                let requests = node.shared.forwarder.lock().start(batch, now_ms);
                for request in requests {
                    send(node, request, plan);
                }
            }
            Job::Send(request) => {
                settle(node, request, &outcome.answers().unwrap_or_default(), plan)
            }
            Job::Store(outcome) => node.shared.forwarder.lock().finish(outcome, now_ms),
        }
    }

    fn read(local: &Local<'_, impl Store>, job: Job) -> Job {
        match job {
            Job::Due(turn) => Job::Read(turn.read(local.store, local.context.view)),
            other => other,
        }
    }
}

fn send<S>(node: &Node<'_, S>, request: ForwardRequest, plan: &mut Plan<Job>) {
    let Some(target) = request.target else {
        return settle(node, request, &[], plan);
    };
    let asked = Request {
        lane: Lane::Replication,
        ..Request::new(target, request.operations.clone(), TIMEOUT_MS)
    };
    plan.ask(Job::Send(request), asked);
}

fn settle<S>(
    node: &Node<'_, S>,
    request: ForwardRequest,
    answers: &[Answer],
    plan: &mut Plan<Job>,
) {
    let outcome = forward::Outcome::of(request, answers);
    plan.count(outcome.delivered());
    plan.notify(Notice::Forwarded {
        delivered: outcome.delivered(),
        dropped: outcome.dropped(),
    });
    match outcome.task() {
        Some(task) => plan.write(Job::Store(outcome), vec![task]),
        None => {
            let mut forwarder = node.shared.forwarder.lock();
            forwarder.finish(outcome, node.local.mono_ms);
        }
    }
}
