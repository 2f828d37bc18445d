//! Checks of the results that operations return to the application.

use super::levels::PerRegion;
use super::machine::Machine;
use super::oracle::KeyId;
use super::workload::AppCall;
use super::world::{World, key_bytes};
use annulet_coordinator::lww::touch::TouchDone;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::{Error, ErrorKind, Outcome};
use annulet_protocol::level::Level;

impl World {
    pub(crate) fn read_ends(&mut self, client: usize, op: u64, result: Result<ReadDone, Error>) {
        let Some((exists, app_call)) = self.record_end(client, op) else {
            return;
        };
        let at = &self.clients[client];
        let may_miss =
            at.operations[&op].met_recovery && at.core.view().evicts(app_call.bucket.number);
        match result {
            // A cache may lose any value.
            Ok(ReadDone { head: None, .. }) if may_miss => {
                self.coverage
                    .hit("exemption", "cache_miss_during_a_recovery");
                self.oracle.forget(op);
            }
            Ok(done) => {
                self.check_answers(client, op);
                self.follow(&app_call);
                let name = match &done.head {
                    None => "absent",
                    Some(_) if done.live => "found",
                    Some(head) if head.kind == annulet_protocol::record::Kind::Value => "expired",
                    Some(_) => "deleted",
                };
                self.coverage.hit("outcome", name);
                let at_ms = self.true_ms();
                let (floor, level) = self.floor_of(client, op);
                let shown = done.head.map(|head| head.version);
                let checked = floor.check(op, shown, self.oracle.floor(app_call.bucket.number));
                self.check(checked);
                if let Some(version) = shown {
                    let key = (app_call.bucket.number, app_call.key);
                    self.session_saw(client, key, version, level);
                }
                self.oracle.read(op, &done, exists, at_ms);
            }
            Err(error) => {
                self.coverage.hit("outcome", "read_failed");
                self.record_error(op, &error, app_call.must_succeed);
                self.oracle.forget(op);
            }
        }
    }

    pub(crate) fn write_ends(&mut self, client: usize, op: u64, result: Result<WriteDone, Error>) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        match result {
            Ok(done) => {
                self.check_answers(client, op);
                self.follow(&app_call);
                let superseded = done.superseded.is_some();
                let name = if superseded { "superseded" } else { "written" };
                self.coverage.hit("outcome", name);
                if app_call.level == Some(Level::Available) && done.replicas == 0 {
                    self.coverage.hit("outcome", "written_by_hints_alone");
                    self.oracle.promised(op, done.version);
                }
                let (_, level) = self.floor_of(client, op);
                let newest = done.superseded.unwrap_or(done.version).max(done.version);
                let key = (app_call.bucket.number, app_call.key);
                self.session_saw(client, key, newest, level);
                self.check_order(client, op, &done);
                self.oracle.written(op, done.version);
            }
            Err(error) => {
                self.record_error(op, &error, app_call.must_succeed);
                match error.outcome() {
                    Some(Outcome::NotApplied) => {
                        self.coverage.hit("outcome", "not_applied");
                        self.oracle.not_applied(op);
                    }
                    Some(Outcome::Unknown) => {
                        self.coverage.hit("outcome", "unknown");
                        self.oracle.forget(op);
                    }
                    None => self
                        .oracle
                        .fail("not-applied", format!("write {op} reports no outcome")),
                }
            }
        }
    }

    pub(crate) fn touch_ends(&mut self, client: usize, op: u64, result: Result<TouchDone, Error>) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        let expiry = match &self.clients[client].operations[&op].machine {
            Machine::Touch(touch) => touch.expiry(),
            _ => None,
        };
        match result {
            Ok(TouchDone {
                touched: Some(version),
                superseded,
                ..
            }) => {
                self.check_answers(client, op);
                self.follow(&app_call);
                let name = match superseded {
                    Some(_) => "touch_superseded",
                    None => "touched",
                };
                self.coverage.hit("outcome", name);
                if version.stamp <= self.oracle.floor(app_call.bucket.number) {
                    self.coverage.hit("purge", "renewed_below_the_floor");
                }
                self.oracle.touched(op, version, expiry);
            }
            Ok(TouchDone { touched: None, .. }) => {
                self.coverage.hit("outcome", "not_touched");
                self.oracle.forget(op);
            }
            Err(error) => {
                self.coverage.hit("outcome", "touch_failed");
                self.record_error(op, &error, app_call.must_succeed);
                match error.outcome() {
                    Some(Outcome::NotApplied) => {
                        let checked = self.oracle.touches.not_applied(op);
                        self.check(checked);
                    }
                    Some(Outcome::Unknown) => self.coverage.hit("outcome", "touch_unknown"),
                    None => {
                        let why = format!("touch {op} reports no outcome");
                        self.oracle.fail("not-applied", why);
                    }
                }
                self.oracle.forget(op);
            }
        }
    }

    /// Marks an operation as completed. Returns whether it is an `exists`, and the call.
    pub(crate) fn record_end(&mut self, client: usize, op: u64) -> Option<(bool, AppCall)> {
        let running = self.clients[client].operations.get_mut(&op)?;
        running.completed = true;
        if self.now_us > running.deadline_us {
            let late_us = self.now_us - running.deadline_us;
            self.oracle.fail(
                "deadline",
                format!("operation {op} finished {late_us} us late"),
            );
        }
        let exists = matches!(
            running.machine,
            Machine::Exists(_) | Machine::ExistsSiblings(_)
        );
        let app_call = running.app_call.clone();
        let since = self.lists_epoch(client, (app_call.bucket.number, app_call.key));
        self.oracle.used_lists(op, since);
        Some((exists, app_call))
    }

    /// The epoch that set a key's preference lists in a client's view.
    pub(crate) fn lists_epoch(&self, client: usize, bucket_key: KeyId) -> u64 {
        let (bucket, key) = bucket_key;
        let view = self.clients[client].core.view();
        let hash = view.hash(bucket, &key_bytes(key));
        let partition = hash.partition(view.table.partitions);
        view.table.lists_epoch(partition)
    }

    /// How many replicas in each region have answered an operation since it last started.
    pub(crate) fn answered(&self, client: usize, op: u64) -> PerRegion {
        let mut counts = PerRegion::default();
        let running = self.clients[client].operations.get(&op);
        for node in running.into_iter().flat_map(|running| &running.answered) {
            counts[self.server_of(*node) % self.scenario.regions] += 1;
        }
        counts
    }

    pub(crate) fn record_error(&mut self, op: u64, error: &Error, must_succeed: bool) {
        if must_succeed {
            self.oracle.fail(
                "liveness",
                format!("operation {op} failed in the quiet phase: {error}"),
            );
        }
        if error.message().contains("was deleted") {
            self.coverage.hit("path", "bucket_was_deleted");
        }
        let name = match error.kind() {
            ErrorKind::InvalidInput => "invalid_input",
            ErrorKind::Timeout => "timeout",
            ErrorKind::Overloaded => "overloaded",
            ErrorKind::Unavailable => "unavailable",
            _ => "other_error",
        };
        self.coverage.hit("outcome", name);
    }

    /// Checks that an operation has finished by its deadline.
    pub(crate) fn deadline_over(&mut self, client: usize, life: u32, op: u64) {
        let at = &self.clients[client];
        let running = at.operations.get(&op).filter(|_| at.life == life);
        if running.is_some_and(|r| !r.completed && !r.cancelled) {
            self.oracle.fail(
                "deadline",
                format!("operation {op} has not finished by its deadline"),
            );
        }
    }
}
