//! Applications that take locks, on the clients and in the strong buckets of the other workload.
//!
//! They wait for a lock, hold it, release it, give up at any point and are paused. Their clients'
//! crashes and all other faults are those of the run. Once the cluster has settled, every client
//! must get every lock.
//!
//! # Layout
//! - this file: the applications, and the end of a run
//! - `task`: the driver of one call, which stands in for the client's asynchronous one
//! - `oracle`: the checks; `contended`: a script in which a replica falls silent

mod contended;
mod oracle;
mod task;

pub use contended::{Contention, hold_beside_rivals};

use super::coverage::Coverage;
use super::operator::Trouble;
use super::scenario::Micros;
use super::world::{Event, STRONG, World};
use annulet_coordinator::strong::lease::queue::{Obstacle, Queue};
use annulet_ring::quorum::majority;
use oracle::Ledger;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use task::{Input, Task};

/// The index of the locks' name among the keys. Each strong bucket has one lock.
const LOCK_KEY: usize = 9;
/// The least mean time between two operations of a client, in most runs. A run of the usual length
/// would end before its first lease does.
const GAP_US_MIN: Micros = 80_000;
/// The most calls that are in progress at once.
const TASKS_MAX: usize = 8;
/// The final calls. They hold the lock past its first renewal, or only briefly.
const FINAL_TTL_MS: u64 = 1_500;
const FINAL_HOLD_US: [Micros; 2] = [700_000, 1_000];
/// The time in which all of them must have had the lock, once earlier claims have expired.
const FINAL_WAIT_MS: u64 = 15_000;
/// A wrong clock can make a claim last for minutes. The final calls do not wait that long.
const EXPIRY_WAIT_MS_MAX: u64 = 10_000;
/// The earlier calls must end within this many checks.
const RECHECKS_MAX: u32 = 200;
const RECHECK_US: Micros = 100_000;

/// The events that a suite with locks must reach.
const REQUIRED: &[&str] = &[
    "granted",
    "granted_by_a_read",
    "granted_after_a_crash",
    "granted_after_an_expiry",
    "granted_during_a_move",
    "found_purged",
    "granted_at_the_end",
    "busy",
    "queued_until_the_deadline",
    "yielded",
    "renewed",
    "renewed_by_a_read",
    "renewal_cancelled",
    "lost",
    "paused_past_the_lease",
    "cancelled",
    "unconfirmed_claim_freed",
    "released",
    "release_retried",
    "release_of_a_lost_lock",
];

/// The state of all applications that take locks.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    tasks: BTreeMap<u64, Task>,
    /// The operations of locks that may still run, each with its call and that call's turn.
    operations: BTreeMap<u64, (u64, u64)>,
    /// The calls with a proposal that the network duplicated. It may be refused and also accepted.
    doubled: BTreeSet<u64>,
    /// By client, its life and the bucket.
    queues: BTreeMap<(usize, u32, u32), Waiters>,
    /// By bucket.
    ledgers: BTreeMap<u32, Ledger>,
    rechecks: u32,
    has_final_calls: bool,
}

#[derive(Debug, Default)]
struct Waiters {
    queue: Queue<u64>,
    obstacle: Option<Obstacle>,
}

/// What an application asks of a lock.
#[derive(Clone, Copy, Debug)]
struct Request {
    client: usize,
    bucket: u32,
    ttl_ms: u64,
    /// How long the call keeps trying.
    wait_ms: u64,
    /// The timeout of each read and write.
    timeout_ms: u64,
    hold_us: Micros,
    /// Whether it must get the lock, keep it and release it.
    must_succeed: bool,
}

/// A scheduled event of the locks.
#[derive(Debug)]
pub(crate) enum LockEvent {
    /// An application acts, after a random gap of this mean.
    Act { gap_us: Micros },
    /// A call's task is resumed.
    Resume { call: u64, input: Input },
}

impl Locks {
    /// Whether an operation belongs to a lock.
    pub(crate) fn owns(&self, op: u64) -> bool {
        self.operations.contains_key(&op)
    }

    /// The network duplicated an operation's proposal.
    pub(crate) fn doubled(&mut self, op: u64) {
        let call = self.operations.get(&op).map(|(call, _)| call);
        self.doubled.extend(call);
    }
}

impl Coverage {
    /// The missing events of runs with locks.
    pub fn missing_of_locks(&self) -> Vec<String> {
        self.missing_of(REQUIRED.iter().map(|name| ("locks", *name)))
    }
}

impl World {
    pub(crate) fn begin_locks(&mut self) {
        if !self.options.locks {
            return;
        }
        if self.rng.random_bool(0.8) {
            let factor = GAP_US_MIN.div_ceil(self.scenario.gap_us);
            self.scenario.gap_us *= factor;
            self.scenario.trouble_gap_us *= factor;
        }
        if self.rng.random_bool(0.3) {
            self.scenario.troubles.push(Trouble::ClientDies);
        }
        let gap_us = self.one_of(&[15_000, 50_000]);
        self.schedule(1_000, Event::Lock(LockEvent::Act { gap_us }));
    }

    pub(crate) fn on_lock_event(&mut self, event: LockEvent) {
        self.drop_crashed_tasks();
        match event {
            LockEvent::Act { .. } if self.quiet => {}
            LockEvent::Act { gap_us } => {
                self.act_on_locks();
                let delay_us = self.rng.random_range(0..2 * gap_us);
                self.schedule(delay_us, Event::Lock(LockEvent::Act { gap_us }));
            }
            LockEvent::Resume { call, input } => self.resume_task(call, input),
        }
    }

    /// Whether the final reads may begin. If not, they are scheduled again.
    pub(crate) fn locks_are_done(&mut self) -> bool {
        self.drop_crashed_tasks();
        if !self.options.locks {
            return true;
        }
        if self.locks.tasks.is_empty() {
            if std::mem::replace(&mut self.locks.has_final_calls, true) {
                return true;
            }
            STRONG
                .into_iter()
                .for_each(|bucket| self.call_finally(bucket));
        }
        // The final calls have deadlines of their own.
        self.locks.rechecks += u32::from(!self.locks.has_final_calls);
        if self.locks.rechecks > RECHECKS_MAX {
            let why = format!("these calls never end: {:?}", self.locks.tasks);
            self.oracle.fail("lock-progress", why);
        }
        self.schedule(RECHECK_US, Event::ReadEverything);
        false
    }

    /// Starts a call, or cancels or pauses one.
    fn act_on_locks(&mut self) {
        let tasks = self.locks.tasks.iter();
        let calls = tasks.map(|(call, task)| (*call, task.held_for_ms(self.lease_ms(task))));
        let calls: Vec<_> = calls.collect();
        match (self.rng.random_range(0..10), calls.choose(&mut self.rng)) {
            (0..=1, Some(&(call, _))) => self.resume_after(0, call, Input::Stop),
            (2..=4, Some(&(call, Some(left_ms)))) => {
                let pause_us = self.rng.random_range(0..left_ms * 3_000);
                self.pause_task(call, pause_us);
            }
            (2, Some(&(call, None))) => {
                let pause_us = self.rng.random_range(0..300_000);
                self.pause_task(call, pause_us);
            }
            _ if self.locks.tasks.len() < TASKS_MAX => {
                let request = self.draw_lock_request();
                self.call_lock(request);
            }
            _ => {}
        }
    }

    fn draw_lock_request(&mut self) -> Request {
        let ttl_ms = self.one_of(&[100, 100, 200, 200, 400, 1_000]);
        let hold_us_max = self.one_of(&[5_000, 200_000, 600_000]);
        Request {
            client: self.rng.random_range(0..self.scenario.clients),
            bucket: self.one_of(&[STRONG[0], STRONG[0], STRONG[1]]),
            ttl_ms,
            wait_ms: self.one_of(&[0, 100, 1_000]),
            timeout_ms: self.scenario.timeout_ms_max / self.one_of(&[1, 1, 6]),
            hold_us: self.rng.random_range(0..hold_us_max),
            must_succeed: false,
        }
    }

    /// Has all clients compete for a lock, if its replicas can serve it.
    fn call_finally(&mut self, number: u32) {
        let view = std::sync::Arc::clone(&self.operator.view);
        let bucket = view.bucket(number).expect("no run deletes a strong bucket");
        let (there, replicas) = self.acceptors(bucket, LOCK_KEY);
        let is_served = there.len() >= majority(replicas)
            && self.healthy_replicas(number, LOCK_KEY).len() == there.len()
            && !self.is_stuck_recovering(bucket, LOCK_KEY);
        if !is_served {
            return self.coverage.hit("exemption", "lock_without_replicas");
        }
        let true_ms = self.true_ms();
        let left_ms = self.ledger(number).expires_at_ms.saturating_sub(true_ms);
        if left_ms > EXPIRY_WAIT_MS_MAX {
            return self.coverage.hit("exemption", "lock_of_a_wrong_clock");
        }
        for client in 0..self.scenario.clients {
            // A real client refreshes its view by itself, even if all its replicas have left.
            self.want_view(client, view.ordinal());
            self.call_lock(Request {
                client,
                bucket: number,
                ttl_ms: FINAL_TTL_MS,
                wait_ms: left_ms + FINAL_WAIT_MS,
                timeout_ms: super::finale::READ_TIMEOUT_MS,
                hold_us: FINAL_HOLD_US[client.min(1)],
                must_succeed: true,
            });
        }
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("not empty")
    }
}
