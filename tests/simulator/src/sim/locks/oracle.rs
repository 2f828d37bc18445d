//! The promises of `docs/locks.md`.
//!
//! A lease is measured on its holder's clock, and its expiry on those of other clients. The oracle
//! measures how far these clocks disagree, and lets two leases overlap by that much and no more.

use super::LOCK_KEY;
use super::task::Task;
use crate::sim::scenario::Micros;
use crate::sim::server::State;
use crate::sim::world::{World, key_bytes};
use annulet_coordinator::strong::StrongDone;
use annulet_coordinator::strong::lease::claim::Clocks;
use annulet_coordinator::strong::lease::value_of;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::message::Operation;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The history of one lock.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The latest expiry that a call has tried to write.
    pub(super) expires_at_ms: u64,
    /// Whether the latest holder's client has crashed.
    pub(super) holder_crashed: bool,
    /// When each token was granted.
    grants: BTreeMap<u64, Micros>,
    /// The claims that their clients know to have ended, and since when.
    freed: BTreeMap<Bytes, Micros>,
    /// Whether the latest holder has yet to release the lock.
    is_unreleased: bool,
}

/// The largest errors of the clocks that bear on one claim, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClockErrors {
    /// How far its client was behind when it worked out a lease.
    behind_ms: Option<i64>,
    /// How far any client has been ahead since then, when it could commit an expiry.
    ahead_ms: Option<i64>,
}

impl ClockErrors {
    /// How long before the end of its lease the claim may expire.
    fn margin_ms(&self) -> u64 {
        let errors = self.behind_ms.zip(self.ahead_ms);
        errors.map_or(0, |(behind_ms, ahead_ms)| {
            (behind_ms + ahead_ms).max(0) as u64
        })
    }
}

impl World {
    pub(super) fn ledger(&mut self, bucket: u32) -> &mut Ledger {
        self.locks.ledgers.entry(bucket).or_default()
    }

    /// Notes the clock of a client that sends a lock's proposal, which may commit an expiry.
    pub(crate) fn record_lock_message(&mut self, client: usize, operation: &Operation) {
        if !matches!(operation, Operation::Accept(_)) {
            return;
        }
        let clock = &self.clients[client].core.clock;
        let ahead_ms = clock.reached_ms(self.client_now(client)) as i64 - self.true_ms() as i64;
        for task in self.locks.tasks.values_mut() {
            let errors = &mut task.errors;
            errors.ahead_ms = errors.ahead_ms.max(errors.behind_ms.map(|_| ahead_ms));
        }
    }

    pub(super) fn record_claim_write(&mut self, task: &mut Task, now: Clocks) {
        self.record_lease_clock(task, now);
        let ledger = self.ledger(task.request.bucket);
        ledger.expires_at_ms = ledger.expires_at_ms.max(now.cluster_ms + task.claim.ttl_ms);
    }

    /// Notes the clocks from which a call works out its lease.
    pub(super) fn record_lease_clock(&mut self, task: &mut Task, now: Clocks) {
        let errors = &mut task.errors;
        let behind_ms = self.true_ms() as i64 - now.cluster_ms as i64;
        errors.behind_ms = errors.behind_ms.max(Some(behind_ms));
        // The nodes judge an expiry too, when they purge.
        let of_nodes = self
            .scenario
            .repair
            .map(|_| self.scenario.server_skew_ms_max);
        errors.ahead_ms = errors.ahead_ms.max(of_nodes);
    }

    /// A token is unique, and higher than all that were granted before the read or write that
    /// granted it began. No clock excuses a violation.
    pub(super) fn check_grant(&mut self, task: &Task) {
        self.record_grant(task);
        let now_us = self.now_us;
        let token = task.lease.token();
        let grants = &mut self.ledger(task.request.bucket).grants;
        let mut higher = grants.range(token..);
        let earlier = higher.find(|(other, at_us)| **other == token || **at_us < task.began_us);
        let why = earlier.map(|earlier| format!("token {token} follows {earlier:?}: {task:?}"));
        grants.insert(token, now_us);
        if let Some(why) = why {
            self.oracle.fail("fencing", why);
        }
    }

    fn record_grant(&mut self, task: &Task) {
        let view = &self.operator.view;
        let number = task.request.bucket;
        let bucket = view.bucket(number).expect("no run deletes a strong bucket");
        let replicas = ReplicaSet::of(view, bucket, view.hash(number, &key_bytes(LOCK_KEY)));
        let is_moving = replicas.next.is_some();
        let ledger = self.ledger(number);
        let after_crash = std::mem::take(&mut ledger.holder_crashed);
        let after_expiry = std::mem::replace(&mut ledger.is_unreleased, true);
        let cases = [
            (true, "granted"),
            (after_crash, "granted_after_a_crash"),
            (after_expiry, "granted_after_an_expiry"),
            (is_moving, "granted_during_a_move"),
            (task.request.must_succeed, "granted_at_the_end"),
        ];
        for (_, name) in cases.into_iter().filter(|(holds, _)| *holds) {
            self.coverage.hit("locks", name);
        }
    }

    /// No two calls hold a lock at once, unless the clocks let one of the claims expire.
    pub(super) fn check_exclusion(&mut self, task: &Task) {
        let held_for_ms = |task: &Task| task.held_for_ms(self.lease_ms(task));
        let is_safe = |task: &Task| held_for_ms(task) > Some(task.errors.margin_ms());
        let mut others = self.locks.tasks.values().filter(|other| {
            other.request.bucket == task.request.bucket && held_for_ms(other).is_some()
        });
        if held_for_ms(task).is_none() || others.clone().next().is_none() {
            return;
        }
        match others.find(|other| is_safe(task) && is_safe(other)) {
            Some(other) => {
                let why = format!("two calls hold one lock: {task:?} and {other:?}");
                self.oracle.fail("exclusion", why);
            }
            None => self.coverage.hit("exemption", "leases_overlap_by_skew"),
        }
    }

    /// A read never finds a claim that its client has already given up as gone.
    pub(super) fn check_found_claim(&mut self, task: &Task, done: &StrongDone) {
        let ledger = self.ledger(task.request.bucket);
        let freed_us = done
            .value
            .as_ref()
            .and_then(|value| ledger.freed.get(value));
        let freed_us = freed_us.copied().filter(|at_us| *at_us < task.began_us);
        let first_us = ledger.grants.values().next();
        let was_granted = first_us.is_some_and(|at_us| *at_us < task.began_us);
        if was_granted && done.head.is_none() {
            self.coverage.hit("locks", "found_purged");
        }
        if let Some(freed_us) = freed_us {
            let why = format!("{:?} was freed at {freed_us} us: {done:?}", done.value);
            self.oracle.fail("lock-freed", why);
        }
    }

    pub(super) fn record_freed(&mut self, task: &Task) {
        let now_us = self.now_us;
        let freed = &mut self.ledger(task.request.bucket).freed;
        freed.insert(value_of(&task.claim.id), now_us);
    }

    /// Takes the result of a release that a read or a delete has decided.
    pub(super) fn check_release(&mut self, task: &Task, result: &Result<()>) {
        let was_granted = task.lease.version != Ballot::default();
        let name = match result {
            Ok(()) => "released",
            Err(error) if error.kind() == ErrorKind::Conflict => "release_of_a_lost_lock",
            Err(error) => return self.check_lock_failure(task, "release", error),
        };
        self.record_freed(task);
        if was_granted {
            self.coverage.hit("locks", name);
            self.ledger(task.request.bucket).is_unreleased &= result.is_err();
        }
        if let Err(error) = result {
            self.check_lock_loss(task, "release", error.message());
        }
    }

    /// A holder keeps its lock in a healthy cluster, unless clocks disagree by much of the TTL.
    pub(super) fn check_lock_loss(&mut self, task: &Task, verb: &str, why: &str) {
        if !task.request.must_succeed {
            return;
        }
        if task.errors.margin_ms() > task.claim.ttl_ms / 3 {
            return self.coverage.hit("exemption", "lock_lost_by_skew");
        }
        self.fail_progress(task, verb, why);
    }

    pub(super) fn check_lock_failure(&mut self, task: &Task, verb: &str, error: &Error) {
        if !task.request.must_succeed {
            return;
        }
        // Two nodes whose clocks disagree cannot correct a client's.
        let up = self.servers.iter().filter(|at| at.state == State::Up);
        if up.count() <= 2 && !self.has_time(task) {
            return self.coverage.hit("exemption", "lock_without_cluster_time");
        }
        self.fail_progress(task, verb, error.message());
    }

    fn fail_progress(&mut self, task: &Task, verb: &str, why: &str) {
        let why = format!("a call did not {verb} its lock: {why}: {task:?}");
        self.oracle.fail("lock-progress", why);
    }
}
