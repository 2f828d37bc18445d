//! Runs the [background replication](crate::repair::siblings) of `siblings` writes.

use super::{Kind, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::repair::siblings::{Round, SiblingRepair};
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;

/// The pause between two rounds, unless the last one left more work.
const POLL_MS: u64 = 1_000;
/// The timeout of a request to a replica.
const TIMEOUT_MS: u64 = 10_000;

/// Replicates the writes that this node coordinated, unless their clients did.
#[derive(Debug, Default)]
pub struct SiblingReplication {
    repair: SiblingRepair,
    /// The round whose requests are in flight.
    round: Option<Round>,
}

/// The replica that an action asks and the number of records that it sends, or `None` for a write.
type Job = Option<(NodeId, u64)>;

impl Worker for SiblingReplication {
    type Job = Job;

    fn kind(&self) -> Kind {
        Kind::Siblings
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let now_ms = node.local.context.now_ms;
        self.repair.client_has_ms = node.settings.replicate_after_ms;
        let (tasks, round) = if let Some(round) = self.round.take() {
            self.repair.handle_answers(&round, now_ms);
            round.end()
        } else {
            let mut is_confirmed = false;
            let confirmed = |note: &mut _| {
                let any = node.shared.confirmed.lock().take_from(note);
                is_confirmed |= any;
                any
            };
            let store = node.local.store;
            let (round, tasks) =
                self.repair
                    .round(store, node.view(), node.id(), now_ms, confirmed)?;
            plan.notices
                .extend(is_confirmed.then_some(Notice::Confirmed));
            (tasks, round)
        };
        plan.write(None, tasks);
        if round.is_empty() && !round.has_more() {
            return Ok(Pace::idle(POLL_MS));
        }
        for (replica, operations) in round.questions() {
            let sends = matches!(operations.first(), Some(Operation::Merge(_)));
            let job = Some((replica, operations.len() as u64 * u64::from(sends)));
            plan.ask(job, Request::new(replica, operations, TIMEOUT_MS));
        }
        self.round = Some(round).filter(|round| !round.is_empty());
        Ok(Pace::NOW)
    }

    fn handle(
        &mut self,
        _: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        if let (Some(round), Some((replica, sent)), Some(answers)) =
            (&mut self.round, job, outcome.answers())
        {
            round.take(replica, &answers);
            plan.count(sent);
            plan.notify(Notice::Replicated(sent));
        }
    }
}
