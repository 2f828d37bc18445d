//! Restores [corrupt records](crate::repair::corruption) from the other replicas.

use super::{Kind, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::repair::corruption::{CorruptionRepair, Inquiry};
use crate::storage::{Store, StoreError};
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use bytes::Bytes;

/// The interval between checks for corrupt records.
const POLL_MS: u64 = 500;
/// The interval between rereads of records that stay corrupt. It is long, because failed reads are
/// logged.
const REREAD_MS: u64 = 60_000;
/// The timeout of a read from another replica.
const TIMEOUT_MS: u64 = 5_000;

/// Repairs one corrupt record at a time.
#[derive(Debug, Default)]
pub struct Corruption {
    repair: CorruptionRepair,
    /// The inquiry in flight, and its answers so far.
    inquiry: Option<(Inquiry, Vec<(NodeId, Answer)>)>,
    reread_ms: Option<u64>,
}

/// An action of [`Corruption`].
#[derive(Debug)]
pub enum Job {
    /// Reading this replica's copy.
    Read(NodeId),
    /// Storing the record with this storage key.
    Store(Bytes),
}

impl Worker for Corruption {
    type Job = Job;

    fn kind(&self) -> Kind {
        Kind::Corruption
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let view = node.view();
        let now_ms = node.local.mono_ms;
        if let Some((inquiry, answers)) = self.inquiry.take() {
            let task = self
                .repair
                .handle_answers(view, node.id(), &inquiry, answers);
            match task {
                Some(task) => plan.write(Job::Store(inquiry.key), vec![task]),
                None => plan.notify(Notice::Restored(inquiry.key, false)),
            }
            return Ok(Pace::NOW);
        }
        self.repair.wait_ms = node.settings.corruption_wait_ms;
        for key in node.shared.take_corrupt() {
            if self.repair.record(key.clone(), now_ms) {
                node.local.fingerprints.record_corrupt(&key);
                plan.notify(Notice::Corrupt(key));
            }
        }
        if now_ms >= *self.reread_ms.get_or_insert(now_ms + REREAD_MS) {
            self.reread_ms = None;
            self.repair.look_again(node.local.store);
        }
        let due = self.repair.due(view, node.id(), now_ms);
        plan.set_backlog(self.repair.count() as u64);
        plan.notify(Notice::CorruptWaiting(self.repair.count()));
        let Some(inquiry) = due else {
            return Ok(Pace::idle(POLL_MS));
        };
        for &replica in &inquiry.replicas {
            let read = vec![Operation::Read(inquiry.read.clone())];
            let request = Request {
                reply_bytes_max: request_bytes_max(view.value_bytes_max as usize),
                ..Request::new(replica, read, TIMEOUT_MS)
            };
            plan.ask(Job::Read(replica), request);
        }
        self.inquiry = Some((inquiry, Vec::new()));
        Ok(Pace::NOW)
    }

    fn handle(
        &mut self,
        _: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        match (job, &mut self.inquiry) {
            (Job::Read(replica), Some((_, answers))) => {
                let answer = outcome.answers().and_then(|mut answers| answers.pop());
                answers.extend(answer.map(|answer| (replica, answer)));
            }
            (Job::Read(_), None) => {}
            (Job::Store(key), _) => {
                plan.count(1);
                plan.notify(Notice::Restored(key, true));
            }
        }
    }
}
