//! The driver of one call. Like `client-core/src/bucket/lock/task.rs`, it only carries out the
//! steps of the real [`Acquisition`], [`Renewal`] and [`Release`], and keeps the real queue.

use super::oracle::ClockErrors;
use super::{LOCK_KEY, LockEvent, Request, Waiters};
use crate::sim::client::Running;
use crate::sim::machine::Machine;
use crate::sim::scenario::Micros;
use crate::sim::workload::{Action, AppCall};
use crate::sim::world::{Event, World, key_bytes};
use annulet_coordinator::client::{Call, OpContext};
use annulet_coordinator::strong::StrongDone;
use annulet_coordinator::strong::lease::acquire::{self, Acquisition};
use annulet_coordinator::strong::lease::claim::{Claim, Clocks};
use annulet_coordinator::strong::lease::queue::{Access, Obstacle, Ticket};
use annulet_coordinator::strong::lease::release::{self, Release};
use annulet_coordinator::strong::lease::renew::{self, Renewal};
use annulet_coordinator::strong::lease::{Holder, Lease, busy};
use annulet_coordinator::time::check::{self, TimeCheck};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::Condition;
use annulet_ring::quorum::Side;

/// How often a queued call looks for a recent obstacle after its deadline.
const OBSTACLE_MS: u64 = 20;

/// One call of `lock`, from its start until its claim is released.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) request: Request,
    pub(super) claim: Claim,
    pub(super) lease: Lease,
    pub(super) errors: ClockErrors,
    /// When its latest read or write began.
    pub(super) began_us: Micros,
    call: u64,
    life: u32,
    ticket: Ticket,
    deadline_ms: u64,
    acquisition: Acquisition,
    phase: Phase,
    /// Counts its waits, so that the end of an abandoned one is ignored.
    turn: u64,
    pending: Option<Pending>,
    is_stopped: bool,
    was_contended: bool,
    paused_until_us: Micros,
}

#[derive(Debug)]
enum Phase {
    Queued,
    Acquiring,
    Holding(Renewal),
    /// The lock is lost, and the application has not released it yet.
    Lost,
    Releasing(Release),
    Over,
}

type Ended = Result<StrongDone>;

/// The reason why a task is resumed.
#[derive(Debug)]
pub(crate) enum Input {
    /// The wait of this turn is over.
    Timer(u64),
    /// The operation of this turn has ended.
    Done(u64, Option<Box<Ended>>),
    /// The call ahead in the client's queue has left.
    Woken,
    /// The application cancels the call, or releases the lock.
    Stop,
}

#[derive(Clone, Copy, Debug)]
enum KeyOperation {
    Write(Condition),
    Delete(Ballot),
    Read,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    op: u64,
    operation: KeyOperation,
    began: Clocks,
}

impl Task {
    /// How long `is_held` stays true without a renewal. `None`: it is false.
    pub(super) fn held_for_ms(&self, now_ms: u64) -> Option<u64> {
        let is_held = matches!(self.phase, Phase::Holding(_)) && self.lease.is_held(now_ms);
        is_held.then(|| self.lease.until_ms - now_ms)
    }

    fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Queued | Phase::Acquiring) && self.pending.is_none()
    }
}

impl World {
    /// Starts a call, and returns its number.
    pub(super) fn call_lock(&mut self, request: Request) -> u64 {
        let call = self.next_number();
        self.log(|| format!("lock{call} calls {request:?}"));
        let client = request.client;
        let life = self.clients[client].life;
        let start = self.begin_on_lock(&request, Side::Write);
        let deadline_ms = self.client_now(client).mono_ms + request.wait_ms;
        let waiters = self.locks.queues.entry((client, life, request.bucket));
        let queue = &mut waiters.or_default().queue;
        let ticket = queue.join(call).expect("few calls wait");
        let is_first = queue.is_first(ticket);
        let mut task = Task {
            request,
            claim: Claim::new(&start, request.ttl_ms),
            lease: Lease::default(),
            errors: ClockErrors::default(),
            began_us: 0,
            call,
            life,
            ticket,
            deadline_ms,
            acquisition: Acquisition::new(start.op, deadline_ms),
            phase: Phase::Queued,
            turn: 0,
            pending: None,
            is_stopped: false,
            was_contended: false,
            paused_until_us: 0,
        };
        if is_first {
            self.step_acquisition(&mut task);
        } else {
            self.sleep_task(&mut task, request.wait_ms);
        }
        self.locks.tasks.insert(call, task);
        call
    }

    pub(super) fn resume_after(&mut self, delay_us: Micros, call: u64, input: Input) {
        self.schedule(delay_us, Event::Lock(LockEvent::Resume { call, input }));
    }

    /// Delays everything that a task and its application do. Its operation runs on.
    pub(super) fn pause_task(&mut self, call: u64, pause_us: Micros) {
        self.log(|| format!("lock{call} is paused for {pause_us} us"));
        let task = &self.locks.tasks[&call];
        let held_ms = task.held_for_ms(self.lease_ms(task));
        if held_ms.is_some_and(|ms| ms * 1_000 < pause_us) {
            self.coverage.hit("locks", "paused_past_the_lease");
        }
        if let Some(task) = self.locks.tasks.get_mut(&call) {
            task.paused_until_us = self.now_us + pause_us;
        }
    }

    /// A crashed client neither renews nor releases its locks.
    pub(super) fn drop_crashed_tasks(&mut self) {
        let has_crashed =
            |_: &u64, task: &mut Task| self.clients[task.request.client].life != task.life;
        let crashed: Vec<_> = self.locks.tasks.extract_if(.., has_crashed).collect();
        for (_, task) in crashed {
            let was_holder = matches!(task.phase, Phase::Holding(_));
            self.ledger(task.request.bucket).holder_crashed |= was_holder;
        }
    }

    /// Passes the result of a lock's operation to its task. A check of the time has none.
    pub(crate) fn lock_operation_ends(&mut self, client: usize, op: u64, done: Option<Ended>) {
        self.record_end(client, op);
        let (call, turn) = self.locks.operations[&op];
        self.resume_after(0, call, Input::Done(turn, done.map(Box::new)));
    }

    pub(super) fn resume_task(&mut self, call: u64, input: Input) {
        let Some(mut task) = self.locks.tasks.remove(&call) else {
            return;
        };
        match input {
            input if self.now_us < task.paused_until_us => {
                self.resume_after(task.paused_until_us - self.now_us, call, input);
            }
            Input::Timer(turn) if turn == task.turn => self.wake_task(&mut task),
            Input::Done(turn, done) if turn == task.turn => {
                self.take_lock_result(&mut task, done.map(|done| *done))
            }
            Input::Woken if task.is_waiting() => self.step_acquisition(&mut task),
            Input::Stop if !task.is_stopped => self.stop_task(&mut task),
            Input::Timer(_) | Input::Done(..) | Input::Woken | Input::Stop => {}
        }
        if !matches!(task.phase, Phase::Over) {
            self.locks.tasks.insert(call, task);
        }
    }

    fn wake_task(&mut self, task: &mut Task) {
        match &task.phase {
            Phase::Queued => {
                let obstacle = self.waiters_of(task).obstacle.as_ref();
                let Some(error) = obstacle.and_then(|one| one.error_at(task.deadline_ms)) else {
                    return self.sleep_task(task, OBSTACLE_MS);
                };
                self.coverage.hit("locks", "queued_until_the_deadline");
                self.give_up_lock(task, &error);
            }
            Phase::Acquiring => self.step_acquisition(task),
            Phase::Holding(renewal) => self.step_renewal(task, renewal.handle_timer()),
            Phase::Releasing(release) => match release.retry(false, self.lease_ms(task)) {
                // Its claim has expired by now, but may never have been deleted.
                release::Step::Done(_) => task.phase = Phase::Over,
                step => self.step_release(task, step),
            },
            Phase::Lost | Phase::Over => {}
        }
    }

    fn stop_task(&mut self, task: &mut Task) {
        self.log(|| format!("lock{} is stopped", task.call));
        task.is_stopped = true;
        match task.phase {
            Phase::Queued | Phase::Acquiring => {
                self.coverage.hit("locks", "cancelled");
                if task.pending.is_none() {
                    self.give_up_lock(task, &Error::given_up());
                }
            }
            Phase::Holding(_) | Phase::Lost => {
                if let Some(pending) = task.pending.take() {
                    self.coverage.hit("locks", "renewal_cancelled");
                    self.clients[task.request.client].cancel(pending.op);
                    self.reap_operations(task.request.client);
                }
                self.begin_release(task);
            }
            Phase::Releasing(_) | Phase::Over => {}
        }
    }

    fn step_acquisition(&mut self, task: &mut Task) {
        let now_ms = self.lease_ms(task);
        if matches!(task.phase, Phase::Queued) {
            task.phase = Phase::Acquiring;
            let queue = &mut self.waiters_of(task).queue;
            task.acquisition.take_over(queue, now_ms);
        }
        let access = self.waiters_of(task).queue.access(now_ms);
        if access == Access::Yielding {
            self.coverage.hit("locks", "yielded");
        }
        match task.acquisition.step(access, now_ms) {
            acquire::Step::Done(Ok(lease)) => self.grant_lock(task, lease),
            acquire::Step::Done(Err(error)) => {
                self.report_obstacle(task, &error);
                self.give_up_lock(task, &error);
            }
            _ if task.is_stopped => self.give_up_lock(task, &Error::given_up()),
            acquire::Step::Write => {
                self.operate_on_lock(task, KeyOperation::Write(Condition::Absent))
            }
            acquire::Step::Read => self.operate_on_lock(task, KeyOperation::Read),
            acquire::Step::Wait(wait_ms) => {
                self.report_obstacle(task, task.acquisition.obstacle());
                self.sleep_task(task, wait_ms);
            }
        }
    }

    fn grant_lock(&mut self, task: &mut Task, lease: Lease) {
        self.log(|| format!("lock{} is granted {lease:?}", task.call));
        task.lease = lease;
        self.report_obstacle(task, &busy());
        let next = self.waiters_of(task).queue.grant(task.ticket).copied();
        self.wake_waiter(next);
        self.check_grant(task);
        if task.is_stopped {
            return self.begin_release(task);
        }
        self.resume_after(task.request.hold_us, task.call, Input::Stop);
        let (renewal, step) = Renewal::start(task.claim, lease, self.lease_ms(task));
        task.phase = Phase::Holding(renewal);
        self.step_renewal(task, step);
    }

    fn give_up_lock(&mut self, task: &mut Task, error: &Error) {
        self.log(|| format!("lock{} fails: {error}", task.call));
        if error.kind() == ErrorKind::Conflict {
            self.coverage.hit("locks", "busy");
        }
        self.check_lock_failure(task, "get", error);
        if matches!(task.phase, Phase::Acquiring) {
            let now_ms = self.lease_ms(task);
            let queue = &mut self.waiters_of(task).queue;
            task.acquisition.hand_over(queue, now_ms);
        }
        self.leave_queue(task);
        if task.acquisition.may_hold() {
            return self.begin_release(task);
        }
        if self.locks.doubled.contains(&task.call) {
            self.coverage.hit("exemption", "refused_claim_duplicated");
        } else {
            self.record_freed(task);
        }
        task.phase = Phase::Over;
    }

    fn step_renewal(&mut self, task: &mut Task, step: renew::Step) {
        match step {
            renew::Step::Wait(wait_ms) => {
                if let Phase::Holding(renewal) = &task.phase {
                    task.was_contended = renewal.was_contended();
                    task.lease = renewal.lease();
                }
                self.check_exclusion(task);
                self.sleep_task(task, wait_ms);
            }
            renew::Step::Write(version) => {
                self.operate_on_lock(task, KeyOperation::Write(Condition::Version(version)));
            }
            renew::Step::Read => self.operate_on_lock(task, KeyOperation::Read),
            renew::Step::Lost => {
                self.log(|| format!("lock{} is lost", task.call));
                self.coverage.hit("locks", "lost");
                self.check_lock_loss(task, "keep", "it was not renewed");
                task.lease.until_ms = 0;
                task.phase = Phase::Lost;
                self.leave_queue(task);
            }
        }
    }

    fn begin_release(&mut self, task: &mut Task) {
        let Claim { id, ttl_ms, .. } = task.claim;
        let (release, step) = Release::start(id, task.lease, ttl_ms, self.lease_ms(task));
        task.phase = Phase::Releasing(release);
        self.step_release(task, step);
    }

    fn step_release(&mut self, task: &mut Task, step: release::Step) {
        match step {
            release::Step::Delete(version) => {
                self.operate_on_lock(task, KeyOperation::Delete(version))
            }
            release::Step::Read => self.operate_on_lock(task, KeyOperation::Read),
            release::Step::Backoff(_, wait_ms) => {
                self.coverage.hit("locks", "release_retried");
                self.leave_queue(task);
                self.sleep_task(task, wait_ms);
            }
            release::Step::Done(result) => {
                self.log(|| format!("lock{} is released: {result:?}", task.call));
                self.check_release(task, &result);
                self.leave_queue(task);
                task.phase = Phase::Over;
            }
        }
    }

    fn take_lock_result(&mut self, task: &mut Task, done: Option<Ended>) {
        let pending = task.pending.take().expect("an operation is in progress");
        let done = match done {
            Some(done) => done,
            None if self.has_time(task) => return self.operate_on_lock(task, pending.operation),
            None => {
                let error = check::unconfirmed(&self.clients[task.request.client].core);
                Err(error.with_outcome(Outcome::NotApplied))
            }
        };
        match pending.operation {
            KeyOperation::Write(_) => {
                let written = done.map(|done| task.claim.lease(&done, pending.began));
                self.take_lock_write(task, written);
            }
            KeyOperation::Delete(_) => self.take_lock_delete(task, done),
            KeyOperation::Read => self.take_lock_read(task, done),
        }
    }

    fn take_lock_write(&mut self, task: &mut Task, written: Result<Lease>) {
        let now_ms = self.lease_ms(task);
        if let Phase::Holding(renewal) = &mut task.phase {
            if written.is_ok() {
                self.coverage.hit("locks", "renewed");
            }
            let step = renewal.handle_write(written, now_ms);
            self.step_renewal(task, step);
        } else {
            task.acquisition.handle_write(written, now_ms);
            self.step_acquisition(task);
        }
    }

    fn take_lock_delete(&mut self, task: &mut Task, done: Result<StrongDone>) {
        let now_ms = self.lease_ms(task);
        let deleted = done.map(|done| {
            let tombstone = done.written.unwrap_or_default();
            let was_contended = task.was_contended || task.lease.was_contended(tombstone);
            let queue = &mut self.waiters_of(task).queue;
            queue.handle_release(tombstone, was_contended, now_ms);
        });
        if let Phase::Releasing(release) = &mut task.phase {
            let step = release.handle_delete(deleted);
            self.step_release(task, step);
        }
    }

    fn take_lock_read(&mut self, task: &mut Task, done: Result<StrongDone>) {
        let now = self.clocks_of(task);
        let holder = done.map(|done| {
            self.check_found_claim(task, &done);
            let (holder, version) = task.claim.holder(done, now);
            if matches!(task.phase, Phase::Acquiring) {
                self.waiters_of(task).queue.handle_read(version);
            }
            holder
        });
        let is_own = matches!(holder, Ok(Holder::This(_)));
        if is_own {
            self.record_lease_clock(task, now);
        }
        let name = match &mut task.phase {
            Phase::Holding(renewal) => {
                let step = renewal.handle_read(holder, now.lease_ms);
                self.step_renewal(task, step);
                "renewed_by_a_read"
            }
            Phase::Releasing(release) => {
                let step = release.handle_read(holder, now.lease_ms);
                self.step_release(task, step);
                "unconfirmed_claim_freed"
            }
            Phase::Queued | Phase::Acquiring | Phase::Lost | Phase::Over => {
                task.acquisition.handle_read(holder, now.lease_ms);
                self.step_acquisition(task);
                "granted_by_a_read"
            }
        };
        if is_own {
            self.coverage.hit("locks", name);
        }
    }

    /// Starts an operation. A client that doubts its clock first asks the nodes for the time.
    fn operate_on_lock(&mut self, task: &mut Task, operation: KeyOperation) {
        let client = task.request.client;
        let side = match operation {
            KeyOperation::Read => Side::Read,
            KeyOperation::Write(_) | KeyOperation::Delete(_) => Side::Write,
        };
        let start = self.begin_on_lock(&task.request, side);
        let began = self.clocks_of(task);
        let deadline_us = self.at_mono(client, start.deadline_ms);
        let app_call = AppCall {
            bucket: start.bucket().clone(),
            key: LOCK_KEY,
            level: None,
            timeout_ms: task.request.timeout_ms,
            action: Action::Get,
            must_succeed: false,
        };
        let strong = |made: Result<_>| Machine::Strong(made.expect("the bucket is strong"));
        let machine = match operation {
            _ if !self.has_time(task) => {
                let until_ms = check::prompt_until_ms(&start, self.client_now(client));
                Machine::Time(TimeCheck::new(start, until_ms))
            }
            KeyOperation::Write(condition) => {
                self.record_claim_write(task, began);
                strong(task.claim.write(start, condition, began))
            }
            KeyOperation::Delete(version) => strong(task.claim.delete(start, version)),
            KeyOperation::Read => strong(task.claim.read(start)),
        };
        let op = self.next_number();
        task.turn += 1;
        task.began_us = self.now_us;
        task.pending = Some(Pending {
            op,
            operation,
            began,
        });
        self.log(|| format!("lock{} begins {:?}", task.call, task.pending));
        self.locks.operations.insert(op, (task.call, task.turn));
        // The number of operations of a run is that of the other workload.
        let begun = self.operations_begun;
        self.start(client, op, Running::new(machine, app_call, deadline_us));
        self.operations_begun = begun;
    }

    fn begin_on_lock(&mut self, request: &Request, side: Side) -> OpContext {
        let now = self.client_now(request.client);
        let core = &mut self.clients[request.client].core;
        let bucket = core.view().bucket(request.bucket);
        let name = bucket.expect("no run deletes a strong bucket").name.clone();
        let call = Call {
            bucket: &name,
            key: key_bytes(LOCK_KEY),
            level: None,
            timeout_ms: request.timeout_ms,
        };
        core.begin(now, side, call).expect("a valid call")
    }

    pub(super) fn has_time(&mut self, task: &Task) -> bool {
        let start = &self.begin_on_lock(&task.request, Side::Write);
        let now = self.client_now(task.request.client);
        check::is_ready(&mut self.clients[task.request.client].core, start, now)
    }

    fn sleep_task(&mut self, task: &mut Task, wait_ms: u64) {
        task.turn += 1;
        self.resume_after(wait_ms * 1_000, task.call, Input::Timer(task.turn));
    }

    fn report_obstacle(&mut self, task: &Task, error: &Error) {
        self.waiters_of(task).obstacle = Some(Obstacle::new(error, self.lease_ms(task)));
    }

    fn leave_queue(&mut self, task: &Task) {
        let next = self.waiters_of(task).queue.leave(task.ticket).copied();
        self.wake_waiter(next);
    }

    fn wake_waiter(&mut self, call: Option<u64>) {
        if let Some(call) = call {
            self.resume_after(0, call, Input::Woken);
        }
    }

    fn waiters_of(&mut self, task: &Task) -> &mut Waiters {
        let place = (task.request.client, task.life, task.request.bucket);
        self.locks.queues.entry(place).or_default()
    }

    pub(super) fn lease_ms(&self, task: &Task) -> u64 {
        self.client_now(task.request.client).mono_ms
    }

    fn clocks_of(&self, task: &Task) -> Clocks {
        let client = task.request.client;
        let now = self.client_now(client);
        Clocks {
            lease_ms: now.mono_ms,
            mono_ms: now.mono_ms,
            cluster_ms: self.clients[client].core.clock.corrected_ms(now),
        }
    }
}
