//! Runs [hinted handoff](crate::hints::replay).

use super::{Action, Kind, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::hints::replay::HintBatch;
use crate::hints::store::Tally;
use crate::rules::Mutation;
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use std::collections::BTreeSet;

/// The most replicas that hints are delivered to at a time.
const REPLICAS_MAX: usize = 8;
/// A batch fails if no byte moves for this long.
const TIMEOUT_MS: u64 = 10_000;

/// Delivers hints to their replicas.
#[derive(Debug, Default)]
pub struct HintDelivery {
    /// The replicas whose batch is being sent, or whose outcome is being stored.
    busy: BTreeSet<NodeId>,
}

/// An action of [`HintDelivery`].
#[derive(Debug)]
pub enum Job {
    /// Sending a batch.
    Send(HintBatch),
    /// Storing the outcome of this replica's batch.
    Store(NodeId),
}

impl Worker for HintDelivery {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Hints
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let tally = Tally::of(node.local.store)?;
        let mut due = node.shared.replayer.lock().due(&tally, node.local.mono_ms);
        due.retain(|target| !self.busy.contains(target));
        due.truncate(REPLICAS_MAX - self.busy.len());
        for target in due {
            self.send(node, target, plan);
        }
        plan.set_backlog(tally.waiting.values().sum());
        plan.notify(Notice::Hints(tally));
        Ok(Pace::idle(node.settings.deliver_ms))
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        match job {
            Job::Send(batch) => store(node, batch, outcome.answers().as_deref(), plan),
            Job::Store(target) => drop(self.busy.remove(&target)),
        }
    }
}

impl HintDelivery {
    fn send(&mut self, node: &Node<'_, impl Store>, target: NodeId, plan: &mut Plan<Job>) {
        // Request handlers also take this lock, so it is not held during disk reads.
        let Some(mut part) = node.shared.replayer.lock().part(target) else {
            return;
        };
        let batch = part.next_batch(node.local.store, node.view(), node.id(), target);
        node.shared.replayer.lock().join(part);
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => return plan.fail("failed to read the hints for a replica", error),
        };
        self.busy.insert(target);
        if batch.items.is_empty() {
            return store(node, batch, Some(&[]), plan);
        }
        let operations = batch.items.iter().map(|item| item.operation.clone());
        let request = Request::new(target, operations.collect(), TIMEOUT_MS);
        plan.ask(Job::Send(batch), request);
    }
}

/// Stores the outcome of a batch, and the changes that were found necessary while packing it.
fn store<S>(
    node: &Node<'_, S>,
    batch: HintBatch,
    answers: Option<&[Answer]>,
    plan: &mut Plan<Job>,
) {
    let is_written = |answer: &&Answer| matches!(answer, Answer::Written(_));
    let delivered = answers.unwrap_or_default().iter().filter(is_written);
    let delivered = delivered.count() as u64;
    plan.count(delivered);
    plan.notify(Notice::Delivered {
        delivered,
        corrupt: batch.corrupt as u64,
    });
    let mut replayer = node.shared.replayer.lock();
    let tasks = replayer.handle_answers(&batch, answers, node.local.mono_ms, node.random);
    let tasks = batch.tasks.into_iter().chain(tasks).map(Mutation::Task);
    let mutations = batch.own.into_iter().chain(tasks).collect();
    plan.start(Job::Store(batch.target), Action::Write(mutations));
}
