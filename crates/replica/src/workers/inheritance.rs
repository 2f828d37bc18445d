//! Fetches the [purge marks](crate::repair::inheritance) of the ranges that move to this node.

use super::{Action, Kind, Lane, Node, Outcome, Pace, Plan, Request, Worker};
use crate::repair::inheritance;
use crate::repair::maintenance::Maintenance;
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::PAGE_BYTES_MAX;

/// The time that a replica has to answer.
const TIMEOUT_MS: u64 = 5_000;
/// The pause after too few replicas answered. A new view ends it.
const RETRY_MS: u64 = 200;

/// Inherits marks. An attempt ends as soon as enough replicas have answered.
#[derive(Debug, Default)]
pub struct Inheritance {
    attempt: u64,
    stage: Stage,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Ready,
    /// It waits for this many more replicas.
    Asking(inheritance::Inheritance, usize),
    /// It writes the marks, and has succeeded for every range so far or not.
    Marking(bool),
    /// An attempt failed at this time, and in this epoch.
    Failed(u64, u64),
}

/// The attempt and the replica that an action asks, or `None` for a step that writes marks.
type Job = Option<(u64, NodeId)>;

impl Worker for Inheritance {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Inheritance
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let local = &node.local;
        match self.stage {
            Stage::Asking(..) | Stage::Marking(_) => return Ok(Pace::UNTIL_WOKEN),
            Stage::Failed(ms, epoch)
                if local.mono_ms < ms + RETRY_MS && epoch == node.view().ordinal() =>
            {
                return Ok(Pace::after(ms + RETRY_MS - local.mono_ms));
            }
            Stage::Ready | Stage::Failed(..) => self.stage = Stage::Ready,
        }
        let inheritance =
            inheritance::Inheritance::of(local.replica, node.view(), local.context.marks);
        plan.set_backlog(inheritance.as_ref().map_or(0, |one| one.pending().len()) as u64);
        if let Some(inheritance) = inheritance {
            self.attempt += 1;
            let questions = inheritance.questions();
            self.stage = Stage::Asking(inheritance, questions.len());
            for (peer, operations) in questions {
                // The range refuses calls until the answers are here.
                let request = Request {
                    reply_bytes_max: 2 * operations.len() * PAGE_BYTES_MAX as usize,
                    lane: Lane::Urgent,
                    ..Request::new(peer, operations, TIMEOUT_MS)
                };
                plan.ask(Some((self.attempt, peer)), request);
            }
        }
        Ok(Pace::UNTIL_WOKEN)
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        self.stage = match (std::mem::take(&mut self.stage), job) {
            (Stage::Asking(mut inheritance, left), Some((attempt, peer)))
                if attempt == self.attempt =>
            {
                inheritance.take(peer, &outcome.answers().unwrap_or_default());
                let is_answered = inheritance.is_answered();
                if !is_answered && left > 1 {
                    Stage::Asking(inheritance, left - 1)
                } else {
                    plan.count(inheritance.pending().len() as u64 * u64::from(is_answered));
                    let work = inheritance.end(node.local.replica, node.view());
                    mark(node, work, is_answered, plan)
                }
            }
            (Stage::Marking(has_succeeded), None) => {
                let progress = outcome.progress();
                let has_succeeded = has_succeeded && progress.unreadable.is_empty();
                mark(node, progress.rest, has_succeeded, plan)
            }
            (stage, _) => stage,
        };
    }
}

fn mark<S>(
    node: &Node<'_, S>,
    work: Option<Maintenance>,
    has_succeeded: bool,
    plan: &mut Plan<Job>,
) -> Stage {
    if let Some(work) = work {
        plan.start(None, Action::Maintain(work, None));
        return Stage::Marking(has_succeeded);
    }
    plan.wakes.push(Kind::Streaming);
    if has_succeeded {
        Stage::Ready
    } else {
        Stage::Failed(node.local.mono_ms, node.view().ordinal())
    }
}
