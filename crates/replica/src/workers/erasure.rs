//! Removes the records of deleted buckets, and then erases them from the store's files.

use super::{Action, Kind, Node, Notice, Outcome, Pace, Plan, Worker};
use crate::rebalance::cleanup::Eraser;
use crate::repair::deleted::BucketRemover;
use crate::rules::Task;
use crate::storage::{Store, StoreError};

/// The interval between checks for a deleted bucket. A check reads nothing from disk.
const REMOVAL_POLL_MS: u64 = 1_000;
/// The pause while an erasure waits. Its check may read all hints, so it also rests.
const WAITING: Pace = Pace::after(250).resting(10);
/// While there are clients, an erasure rests this many times as long as each step took.
const REST_FACTOR: u64 = 2;
/// The pause after a step has failed.
const RETRY_MS: u64 = 10_000;

/// Removes the records of deleted buckets, and of those that have left this node's region.
#[derive(Debug, Default)]
pub struct BucketRemoval(BucketRemover);

/// Has the storage engine rewrite its files.
#[derive(Debug, Default)]
pub struct Erasure {
    /// The pause that the last action calls for.
    pause: Option<Pace>,
}

/// An action of [`Erasure`].
#[derive(Debug)]
pub enum Job {
    /// A step of the engine.
    Rewrite(Eraser),
    /// Storing the progress, with which the erasures up to this epoch are done.
    Store(u64),
}

impl Worker for BucketRemoval {
    /// The bucket whose last records the action removes.
    type Job = Option<u32>;

    fn kind(&self) -> Kind {
        Kind::BucketRemoval
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Option<u32>>,
    ) -> Result<Pace, StoreError> {
        let store = node.local.store;
        let Some(tasks) = self.0.step(store, node.view(), node.id())? else {
            plan.set_backlog(0);
            return Ok(Pace::idle(REMOVAL_POLL_MS));
        };
        let mut buckets = store.buckets()?;
        buckets.retain(|bucket| node.view().is_unwanted(*bucket, node.id()));
        plan.set_backlog(buckets.len() as u64);
        plan.count(tasks.len() as u64);
        let removed = match tasks.last() {
            Some(Task::RemoveBucket { bucket }) => Some(*bucket),
            _ => None,
        };
        plan.write(removed, tasks);
        Ok(Pace::NOW)
    }

    fn handle(
        &mut self,
        _: &Node<'_, impl Store>,
        removed: Option<u32>,
        _: Outcome,
        plan: &mut Plan<Option<u32>>,
    ) {
        plan.notices.extend(removed.map(Notice::BucketRemoved));
    }
}

impl Worker for Erasure {
    type Job = Job;

    fn kind(&self) -> Kind {
        Kind::Erasure
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        if let Some(pause) = self.pause.take() {
            return Ok(pause);
        }
        let erased = node.shared.cleanup.lock().erased;
        let erasures = node.view().erasures_on(node.id());
        let left = erasures.filter(|erasure| erasure.epoch > erased).count();
        plan.set_backlog(left as u64);
        if left == 0 {
            return Ok(Pace::UNTIL_WOKEN);
        }
        let store = node.local.store;
        let mut eraser = Eraser::load(store)?;
        let Some(position) = eraser.next(store, node.view(), node.id())? else {
            confirm(node, eraser.erased(), plan);
            return Ok(WAITING);
        };
        plan.start(Job::Rewrite(eraser), Action::Erase(position));
        Ok(Pace::NOW.resting(REST_FACTOR * u64::from(node.has_clients)))
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        match (job, outcome) {
            (Job::Store(erased), _) => confirm(node, erased, plan),
            (Job::Rewrite(mut eraser), Outcome::Erased(reached)) => {
                let task = eraser.handle_step(reached);
                plan.count(1);
                plan.write(Job::Store(eraser.erased()), vec![task]);
            }
            (Job::Rewrite(_), Outcome::Failed(why)) => {
                plan.fail("failed to erase a bucket; retrying", why);
                self.pause = Some(Pace::after(RETRY_MS));
            }
            (Job::Rewrite(_), _) => self.pause = Some(WAITING),
        }
    }
}

fn confirm<S>(node: &Node<'_, S>, erased: u64, plan: &mut Plan<Job>) {
    if std::mem::replace(&mut node.shared.cleanup.lock().erased, erased) < erased {
        plan.notify(Notice::Erased(erased));
    }
}
