//! Runs the [drain](crate::rebalance::drain), and the review of
//! [quarantined hints](crate::hints::quarantine), which uses the same rounds.

use super::{Kind, Node, Notice, Outcome, Pace, Plan, Request, Settings, Worker};
use crate::fair::Priority;
use crate::hints::quarantine::QuarantineReview;
use crate::hints::store::Tally;
use crate::rebalance::cleanup;
use crate::rebalance::drain::{Drain, Ended, Round};
use crate::rebalance::ownership::RangeOwnership;
use crate::rebalance::throttle::Work;
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_ring::rebalance::cleanup::draining;
use std::collections::BTreeSet;

/// The interval between checks whether a round is due.
const POLL_MS: u64 = 200;
/// A request fails if no byte moves for this long.
const TIMEOUT_MS: u64 = 10_000;
/// The most errors that are remembered, so that each is logged once.
const LOGGED_MAX: usize = 10_000;
/// The pause grows by this factor after a review that resolved nothing, because a replica may be
/// down for days.
const IDLE_REVIEW_FACTOR: u64 = 50;

/// Drains the ranges that this node has lost.
#[derive(Debug, Default)]
pub struct Drainer {
    drain: Drain,
    exchange: Exchange,
    /// The cost of the last round, until its rest begins.
    work: Option<Work>,
    /// The epoch in which no lost range was left. Only a new one can add any.
    drained_epoch: Option<u64>,
    logged: BTreeSet<String>,
}

/// Confirms that this node has nothing left of a bucket that has moved.
#[derive(Debug, Default)]
pub struct DrainCheck;

/// Resolves quarantined hints.
#[derive(Debug, Default)]
pub struct Quarantine {
    review: QuarantineReview,
    exchange: Exchange,
}

/// The round whose requests are in flight.
#[derive(Debug, Default)]
struct Exchange {
    round: Option<Round>,
    /// The longest time that one of its current requests took.
    took_ms: u64,
}

/// The replica that an action asks, or `None` for a write.
type Job = Option<NodeId>;

impl Worker for Drainer {
    type Job = Job;

    fn kind(&self) -> Kind {
        Kind::Drain
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let store = node.local.store;
        let view = node.view();
        let now_ms = node.local.mono_ms;
        if let Some(work) = &mut self.work {
            work.waited_ms += std::mem::take(&mut self.exchange.took_ms);
        }
        if self.exchange.round.is_none() {
            if let Some(work) = self.work.take().filter(|_| node.has_clients) {
                let until_ms = node.settings.moves.rested_ms(work, 1, now_ms);
                return Ok(Pace::after(until_ms.saturating_sub(now_ms)));
            }
            // A removed node keeps its data for the operator.
            if self.drained_epoch == Some(view.ordinal()) || view.member(node.id()).is_none() {
                return Ok(Pace::UNTIL_WOKEN);
            }
            let ownership = RangeOwnership::load(store)?;
            plan.set_backlog(ownership.lost.len() as u64);
            if ownership.lost.is_empty() {
                self.drained_epoch = Some(view.ordinal());
                return Ok(Pace::UNTIL_WOKEN);
            }
            let round = self.drain.round(store, view, node.id(), &ownership, now_ms);
            let Some(round) = round? else {
                return Ok(Pace::after(POLL_MS));
            };
            self.work = Some(Work::begin(Priority::Normal, round.bytes(), now_ms));
            self.exchange.begin(round, plan);
        } else if let Some(ended) = self.exchange.advance(node, plan) {
            self.report_corruption(&ended, plan);
            let tasks = self.drain.handle_end(ended, now_ms);
            plan.count(tasks.len() as u64);
            plan.write(None, tasks);
        }
        Ok(Pace::NOW)
    }

    fn handle(&mut self, _: &Node<'_, impl Store>, job: Job, outcome: Outcome, _: &mut Plan<Job>) {
        self.exchange.take(job, outcome);
    }
}

impl Drainer {
    /// A worker that continues this drain.
    pub fn new(drain: Drain) -> Self {
        Self {
            drain,
            ..Self::default()
        }
    }

    /// Reports the data that cannot be drained, once per range and cause. The drain retries every
    /// few seconds while any of it may be readable.
    fn report_corruption(&mut self, ended: &Ended, plan: &mut Plan<Job>) {
        let mut is_new = |what: String| {
            if self.logged.len() >= LOGGED_MAX {
                self.logged.clear();
            }
            self.logged.insert(what)
        };
        for key in ended.corrupt() {
            if is_new(format!("{key:?}")) {
                plan.notify(Notice::UndrainedRecord(key.clone()));
            }
        }
        if let Some((range, error)) = ended.unreadable()
            && is_new(format!("{:?} {error}", range.0))
        {
            plan.notify(Notice::UndrainedRange(range, error.clone()));
        }
    }
}

impl Worker for DrainCheck {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::DrainCheck
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<()>,
    ) -> Result<Pace, StoreError> {
        let is_due = draining(node.view()) > Some(node.shared.cleanup.lock().drained);
        plan.set_backlog(is_due.into());
        if !is_due {
            return Ok(Pace::UNTIL_WOKEN);
        }
        if let Some(epoch) = cleanup::drained(node.local.store, node.view(), node.id())? {
            node.shared.cleanup.lock().drained = epoch;
            plan.count(1);
        }
        // A check that finds data left may have read all hints.
        Ok(Pace::after(POLL_MS).resting(10))
    }
}

impl Worker for Quarantine {
    type Job = Job;

    fn kind(&self) -> Kind {
        Kind::Quarantine
    }

    fn delay_ms(&self, settings: &Settings) -> u64 {
        settings.deliver_ms * IDLE_REVIEW_FACTOR
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let store = node.local.store;
        let long_ms = self.delay_ms(node.settings);
        if self.exchange.round.is_none() {
            let quarantined = Tally::of(store)?.quarantined;
            plan.set_backlog(quarantined);
            if quarantined == 0 {
                return Ok(Pace::idle(long_ms));
            }
            let safe_ms = node.local.context.safe_ms;
            let round = self.review.round(store, node.view(), safe_ms)?;
            self.exchange.begin(round, plan);
        } else if let Some(Ended { tasks, .. }) = self.exchange.advance(node, plan) {
            if tasks.is_empty() {
                return Ok(Pace::asleep(long_ms));
            }
            plan.count(tasks.len() as u64);
            plan.write(None, tasks);
            return Ok(Pace::after(node.settings.deliver_ms));
        }
        Ok(Pace::NOW)
    }

    fn handle(&mut self, _: &Node<'_, impl Store>, job: Job, outcome: Outcome, _: &mut Plan<Job>) {
        self.exchange.take(job, outcome);
    }
}

impl Exchange {
    fn begin(&mut self, round: Round, plan: &mut Plan<Job>) {
        for (replica, operations) in round.questions() {
            plan.ask(Some(replica), Request::new(replica, operations, TIMEOUT_MS));
        }
        self.round = Some(round);
    }

    fn take(&mut self, job: Job, outcome: Outcome) {
        if let (Some(round), Some(replica), Outcome::Answers(answers, took_ms)) =
            (&mut self.round, job, outcome)
        {
            self.took_ms = self.took_ms.max(took_ms);
            round.take(replica, &answers);
        }
    }

    /// Sends the records that replicas lack, or else ends the round.
    fn advance(&mut self, node: &Node<'_, impl Store>, plan: &mut Plan<Job>) -> Option<Ended> {
        let next = self.round.take()?.end(node.local.store, node.view());
        next.map(|round| self.begin(round, plan)).err()
    }
}
