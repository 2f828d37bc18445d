//! Decides when a worker takes its next step, and keeps its status.

use super::{Kind, Node, Notice, Outcome, Plan, Settings, Worker};
use crate::storage::Store;
use annulet_protocol::workers::WorkerState;

/// The backoff after a failed step doubles from the first of these times to the second.
const BACKOFF_MS: (u64, u64) = (200, 10_000);
/// The least time between two logged errors of one worker.
const LOG_EVERY_MS: u64 = 10_000;

/// When a worker's next step is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The least time from the start of this step, in milliseconds.
    ms: u64,
    /// The worker rests this many times as long as the step and its actions took.
    rest: u64,
    state: WorkerState,
    /// Whether a wake-up ends the pause.
    is_wakeable: bool,
}

/// A worker and its schedule. Times are those of [`Local::mono_ms`](super::Local::mono_ms).
#[derive(Debug)]
pub struct Runner<W> {
    worker: W,
    in_flight: usize,
    /// The start of the last step, and what it returned.
    began_ms: u64,
    pace: Pace,
    /// `None` until the last step has ended.
    due_ms: Option<u64>,
    failures: u32,
    logged_ms: Option<u64>,
}

impl Pace {
    /// There is more work, and no reason to pause.
    pub const NOW: Self = Self::after(0);
    /// There is nothing to do until a wake-up.
    pub const UNTIL_WOKEN: Self = Self::idle(u64::MAX);

    /// There is more work, for a step that starts this many milliseconds after this one.
    pub const fn after(ms: u64) -> Self {
        Self {
            ms,
            rest: 0,
            state: WorkerState::Working,
            is_wakeable: false,
        }
    }

    /// There is nothing to do until a wake-up, or a check in this many milliseconds. A new view
    /// wakes every worker.
    pub const fn idle(ms: u64) -> Self {
        Self {
            is_wakeable: true,
            ..Self::asleep(ms)
        }
    }

    /// There is nothing to do for this many milliseconds, even after a wake-up.
    pub const fn asleep(ms: u64) -> Self {
        Self {
            state: WorkerState::Idle,
            ..Self::after(ms)
        }
    }

    /// Also rests this many times as long as the step and its actions took.
    #[must_use]
    pub const fn resting(self, rest: u64) -> Self {
        Self { rest, ..self }
    }
}

impl<W: Worker> Runner<W> {
    /// Starts a worker.
    pub fn new(worker: W, settings: &Settings, now_ms: u64) -> Self {
        let pace = Pace::after(worker.delay_ms(settings));
        Self {
            worker,
            in_flight: 0,
            began_ms: now_ms,
            pace,
            due_ms: Some(now_ms.saturating_add(pace.ms)),
            failures: 0,
            logged_ms: None,
        }
    }

    /// The worker's kind.
    pub fn kind(&self) -> Kind {
        self.worker.kind()
    }

    /// The time until [`Self::turn`] is due without an outcome. `None`: only an outcome makes it
    /// due. The driver must call it as soon as a turn has ended.
    pub fn pause_ms(&mut self, now_ms: u64) -> Option<u64> {
        if self.in_flight > 0 && !W::OVERLAPS {
            return None;
        }
        let took_ms = now_ms.saturating_sub(self.began_ms);
        let rested_ms = now_ms + took_ms * self.pace.rest;
        let paced_ms = self.began_ms.saturating_add(self.pace.ms);
        let due_ms = *self.due_ms.get_or_insert(rested_ms.max(paced_ms));
        Some(due_ms.saturating_sub(now_ms))
    }

    /// There may be new work. That ends an idle pause, but neither pacing nor a backoff.
    pub fn wake(&mut self) {
        if self.pace.is_wakeable || W::OVERLAPS && self.pace.state == WorkerState::Working {
            self.hurry();
        }
    }

    /// Ends any pause.
    pub fn hurry(&mut self) {
        self.due_ms = Some(0);
    }

    /// Hands outcomes to the worker, and lets it take a step if one is due.
    pub fn turn(
        &mut self,
        node: &Node<'_, impl Store>,
        outcomes: Vec<(W::Job, Outcome)>,
    ) -> Plan<W::Job> {
        let now_ms = node.local.mono_ms;
        let mut plan = Plan::default();
        for (job, outcome) in outcomes {
            self.in_flight -= 1;
            if let Outcome::Failed(why) = &outcome {
                plan.error = Some(why.clone());
            }
            self.worker.handle(node, job, outcome, &mut plan);
            if W::OVERLAPS {
                self.wake();
            }
        }
        if (W::OVERLAPS || plan.actions.is_empty()) && self.pause_ms(now_ms) == Some(0) {
            self.step(node, &mut plan);
        }
        self.in_flight += plan.actions.len();
        plan.notices
            .retain(|notice| !matches!(notice, Notice::Error(_)) || self.may_log(now_ms));
        let state = match self.pace.state {
            WorkerState::Idle if self.in_flight > 0 => WorkerState::Working,
            state => state,
        };
        let mut activities = node.shared.activities.lock();
        let activity = activities.entry(self.kind()).or_default();
        activity.record(state, &mut plan, now_ms);
        plan
    }

    fn step(&mut self, node: &Node<'_, impl Store>, plan: &mut Plan<W::Job>) {
        self.began_ms = node.local.mono_ms;
        self.due_ms = None;
        match self.worker.step(node, plan) {
            Ok(pace) => {
                self.failures = 0;
                self.pace = pace;
            }
            Err(error) => {
                plan.fail("a step failed, and will be retried", error);
                let (least_ms, most_ms) = BACKOFF_MS;
                self.pace = Pace {
                    state: WorkerState::Failing,
                    ..Pace::after((least_ms << self.failures.min(16)).min(most_ms))
                };
                self.failures += 1;
            }
        }
    }

    fn may_log(&mut self, now_ms: u64) -> bool {
        let may = self.logged_ms.is_none_or(|ms| now_ms >= ms + LOG_EVERY_MS);
        if may {
            self.logged_ms = Some(now_ms);
        }
        may
    }
}
