//! A simulated client: a core, its running operations, and its outstanding requests.

use super::Fault;
use super::deaths::Sent;
use super::machine::{Machine, Step, with};
use super::scenario::Micros;
use super::sessions::Floor;
use super::workload::AppCall;
use super::world::{Event, World};
use annulet_coordinator::client::{Core, Home, Now};
use annulet_coordinator::{Attempt, Coordinator, Outgoing, Response};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, Source};
use annulet_protocol::view::View;
use bytes::Bytes;
use rand::RngExt;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Longest time that messages wait to be batched.
const GATHER_US_MAX: Micros = 300;
/// Maximum number of messages in a batch.
pub(crate) const TOGETHER_MAX: usize = 6;

/// The state of one simulated client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) core: Core,
    /// Counts its restarts. Events from before a restart are ignored.
    pub(crate) life: u32,
    mono_offset_ms: u64,
    pub(crate) skew_ms: i64,
    pub(crate) operations: BTreeMap<u64, Box<Running>>,
    /// Operations that have run since finished operations were last removed.
    called: Vec<u64>,
    /// The timers of operations, each with the operation's number. Operations are many and large,
    /// so scanning all of them after each event would be slow.
    wakes: BTreeSet<(u64, u64)>,
    pub(crate) outbox: BTreeMap<(NodeId, u64), Vec<(u64, Outgoing)>>,
    pub(crate) sending: bool,
    pub(crate) calls: BTreeMap<u64, Call>,
    wake_us: Option<Micros>,
    pub(crate) wanted_epoch: u64,
    pub(crate) fetching: bool,
    /// How often a timer of its operations has fired.
    pub(crate) wakeups: usize,
}

/// A request that was sent.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) server: usize,
    pub(crate) sent_us: Micros,
    pub(crate) messages: Vec<(u64, NodeId, Attempt)>,
    /// Whether the request is read-only.
    pub(crate) is_read: bool,
    /// The client still waits for its answer.
    pub(crate) open: bool,
}

/// An operation in progress.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) machine: Machine,
    /// The application's call.
    pub(crate) app_call: AppCall,
    pub(crate) deadline_us: Micros,
    pub(crate) completed: bool,
    pub(crate) cancelled: bool,
    /// The nodes that got a first-phase message since the operation last started.
    pub(crate) asked: BTreeSet<NodeId>,
    /// The messages sent since the operation last started.
    pub(crate) sent: BTreeMap<Attempt, Sent>,
    /// The nodes whose answers count towards the quorum.
    pub(crate) answered: BTreeSet<NodeId>,
    /// For a batch: the views in which it has sent messages.
    pub(crate) batch_views: Vec<Arc<View>>,
    /// The session's state when the operation began.
    pub(crate) floor: Floor,
    /// The operation's consistency level.
    pub(crate) level: Option<Level>,
    /// The keys of a scan or of a batch of strong reads, each with its number in the oracles.
    pub(crate) scanned: Vec<(u64, usize)>,
    /// Whether the session made it ask more replicas than its level requires.
    pub(crate) widened: bool,
    /// A replica has refused it because it is recovering.
    pub(crate) met_recovery: bool,
    /// The timer that the machine requested when it was last called.
    pub(crate) wake_ms: Option<u64>,
}

/// The event that triggered a coordinator's step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Start,
    Response,
    View,
    Timer,
}

impl Running {
    pub(crate) fn new(machine: Machine, app_call: AppCall, deadline_us: Micros) -> Self {
        Self {
            machine,
            app_call,
            deadline_us,
            completed: false,
            cancelled: false,
            asked: BTreeSet::new(),
            sent: BTreeMap::new(),
            answered: BTreeSet::new(),
            batch_views: Vec::new(),
            floor: Floor::default(),
            level: None,
            scanned: Vec::new(),
            widened: false,
            met_recovery: false,
            wake_ms: None,
        }
    }

    /// Whether a response may count towards the operation's quorum.
    fn counts(&self, response: &Response) -> bool {
        match response {
            Ok(Answer::DotAssigned(_) | Answer::WrittenMany(_)) => true,
            Ok(Answer::Written(_)) => matches!(
                self.machine,
                Machine::Write(_)
                    | Machine::BatchedWrite(_)
                    | Machine::Touch(_)
                    | Machine::PutSiblings(_)
                    | Machine::DeleteSiblings(_)
                    | Machine::DeleteUnder(_)
            ),
            // The read phase of a touch does not count towards its write quorum.
            Ok(
                Answer::Found(_) | Answer::FoundHead(_) | Answer::Siblings(_) | Answer::Absent(_),
            ) => !matches!(
                self.machine,
                Machine::Touch(_)
                    | Machine::DeleteSiblings(_)
                    | Machine::Write(_)
                    | Machine::BatchedWrite(_)
            ),
            Ok(Answer::FoundMany(_) | Answer::Page(_) | Answer::Promise(_)) => true,
            Ok(_) | Err(_) => false,
        }
    }
}

impl Client {
    /// `in_a_row`: how many consecutive operations choose the same one among equal replicas.
    pub(crate) fn new(
        incarnation: Incarnation,
        in_a_row: u64,
        view: Arc<View>,
        region: usize,
        fault: Fault,
    ) -> Self {
        let home = Home {
            zone: String::new(),
            region: format!("r{region}"),
        };
        #[allow(unused_mut)]
        let mut core = Core::new(incarnation, view, home);
        core.check_one_in = 3;
        core.in_a_row = in_a_row;
        // Deliberate faults show sooner without queues, because more rounds overlap.
        core.hot_keys.is_disabled = fault != Fault::None;
        if fault != Fault::None {
            core.hedging = Default::default();
        }
        match fault {
            Fault::None => {}
            #[cfg(feature = "faults")]
            Fault::Client(fault) => core.fault = Some(fault),
            #[cfg(feature = "faults")]
            _ => {}
        }
        Self {
            core,
            life: 0,
            mono_offset_ms: 0,
            skew_ms: 0,
            operations: BTreeMap::new(),
            called: Vec::new(),
            wakes: BTreeSet::new(),
            outbox: BTreeMap::new(),
            sending: false,
            calls: BTreeMap::new(),
            wake_us: None,
            wanted_epoch: 0,
            fetching: false,
            wakeups: 0,
        }
    }

    pub(crate) fn set_clocks(&mut self, mono_offset_ms: u64, skew_ms: i64) {
        self.mono_offset_ms = mono_offset_ms;
        self.skew_ms = skew_ms;
    }

    /// Cancels an operation on behalf of the application.
    pub(crate) fn cancel(&mut self, op: u64) {
        if let Some(running) = self.operations.get_mut(&op) {
            running.cancelled = true;
            running.machine.cancel(&mut self.core);
            self.look(op);
        }
    }

    /// Records that an operation has run, and updates its timer.
    fn look(&mut self, op: u64) -> Option<&mut Running> {
        let running = self.operations.get_mut(&op)?;
        let wake_ms = running.machine.next_wake_ms();
        if running.wake_ms != wake_ms {
            if let Some(before_ms) = std::mem::replace(&mut running.wake_ms, wake_ms) {
                self.wakes.remove(&(before_ms, op));
            }
            self.wakes.extend(wake_ms.map(|at_ms| (at_ms, op)));
        }
        self.called.push(op);
        Some(running)
    }
}

impl World {
    pub(crate) fn client_now(&self, client: usize) -> Now {
        let at = &self.clients[client];
        Now {
            mono_ms: self.now_us / 1_000 + at.mono_offset_ms,
            wall_ms: self.true_ms().saturating_add_signed(at.skew_ms),
            fraction_us: (self.now_us % 1_000) as u16,
        }
    }

    /// The virtual time at which a client's monotonic clock reads `mono_ms`.
    pub(crate) fn at_mono(&self, client: usize, mono_ms: u64) -> Micros {
        mono_ms
            .saturating_sub(self.clients[client].mono_offset_ms)
            .saturating_mul(1_000)
    }

    /// Starts a prepared operation.
    pub(crate) fn start(&mut self, client: usize, op: u64, running: Running) {
        let now = self.client_now(client);
        let life = self.clients[client].life;
        self.operations_begun += u32::from(!self.quiet);
        let check_us = running.deadline_us + 1;
        self.schedule_at(check_us, Event::DeadlineOver { client, life, op });
        let at = &mut self.clients[client];
        let Client {
            core, operations, ..
        } = at;
        let running = operations.entry(op).or_insert(Box::new(running));
        let steps = with!(&mut running.machine, it => it.start(core, now));
        self.carry_out(client, op, Cause::Start, steps);
        self.reap_operations(client);
    }

    pub(crate) fn respond(
        &mut self,
        client: usize,
        op: u64,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) {
        let now = self.client_now(client);
        let Client {
            core, operations, ..
        } = &mut self.clients[client];
        let Some(running) = operations.get_mut(&op) else {
            return;
        };
        running.met_recovery |= match &response {
            Ok(Answer::Refused(refusal)) => refusal.recovering,
            Ok(Answer::FoundMany(found)) => found.refusals.iter().any(|one| one.recovering),
            _ => false,
        };
        if let Some(sent) = running.sent.get_mut(&from.1) {
            sent.take(&response);
            if running.counts(&response) {
                running.answered.insert(from.0);
            }
        }
        #[cfg(feature = "faults")]
        let fault = match (self.options.fault, &running.machine) {
            (Fault::Batches(fault), it) if it.is_batched_read() => core.fault.replace(fault),
            (Fault::Pages(fault), Machine::Scan(_)) => core.fault.replace(fault),
            _ => core.fault,
        };
        let steps =
            with!(&mut running.machine, it => it.handle_response(core, now, from, epoch, response));
        #[cfg(feature = "faults")]
        {
            core.fault = fault;
        }
        self.carry_out(client, op, Cause::Response, steps);
    }

    pub(crate) fn client_wakes(&mut self, client: usize, life: u32) {
        let at = &mut self.clients[client];
        if at.life != life || at.wake_us != Some(self.now_us) {
            return;
        }
        at.wake_us = None;
        let now = self.client_now(client);
        let wakes = &self.clients[client].wakes;
        let due = wakes.range(..=(now.mono_ms, u64::MAX));
        let due: BTreeSet<_> = due.map(|(_, op)| *op).collect();
        self.clients[client].wakeups += due.len();
        for op in due {
            let Client {
                core, operations, ..
            } = &mut self.clients[client];
            let Some(running) = operations.get_mut(&op) else {
                continue;
            };
            let steps = with!(&mut running.machine, it => it.handle_timer(core, now));
            if running
                .machine
                .next_wake_ms()
                .is_some_and(|at| at <= now.mono_ms)
            {
                let machine = &running.machine;
                let why = format!("operation {op} busy-loops, with a timer due: {machine:?}");
                self.oracle.fail("deadline", why);
            }
            self.carry_out(client, op, Cause::Timer, steps);
        }
        self.reap_operations(client);
    }

    /// Passes a new view to every operation of a client.
    pub(crate) fn deliver_view(&mut self, client: usize, view: &Arc<View>) {
        let now = self.client_now(client);
        let all: Vec<_> = self.clients[client].operations.keys().copied().collect();
        for op in all {
            let Client {
                core, operations, ..
            } = &mut self.clients[client];
            let Some(running) = operations.get_mut(&op) else {
                continue;
            };
            let steps = with!(&mut running.machine, it => it.handle_view(core, now, view));
            self.carry_out(client, op, Cause::View, steps);
        }
        self.reap_operations(client);
    }

    /// Carries out a coordinator's effects.
    fn carry_out(&mut self, client: usize, op: u64, cause: Cause, steps: Vec<Step>) {
        let at = &mut self.clients[client];
        let widened = std::mem::take(&mut at.core.counts.widened) > 0;
        let mut running = at.look(op);
        if let Some(running) = running.as_mut().filter(|_| widened) {
            running.widened = true;
            let (group, name) = match running.machine {
                Machine::Scan(_) => ("scan", "widened"),
                _ => ("path", "session_widened"),
            };
            self.coverage.hit(group, name);
        }
        let restarted = cause == Cause::View && steps.iter().any(|s| matches!(s, Step::Send(_)));
        if let Some(running) = running.filter(|_| restarted) {
            // In a batch, the restarted key may not be the one that the oracle checks.
            if !running.machine.is_batch() {
                running.asked.clear();
                running.sent.clear();
                running.answered.clear();
            }
            running.widened = false;
            let name = restart_name(&running.machine);
            self.coverage.hit("path", name);
        }
        for step in steps {
            self.record_step(client, op, cause, &step);
            self.check_newcomers(client, op, &step);
            match step {
                Step::Send(send) => {
                    let at = &mut self.clients[client];
                    at.outbox
                        .entry((send.node, send.view))
                        .or_default()
                        .push((op, send));
                    if !at.sending {
                        at.sending = true;
                        let life = at.life;
                        let wait_us = self.rng.random_range(0..GATHER_US_MAX);
                        self.schedule(wait_us, Event::ClientSends { client, life });
                    }
                }
                Step::Cancel(node, attempt) => self.cancel_message(client, op, node, attempt),
                Step::NeedView(epoch) => self.want_view(client, epoch),
                Step::Read(result) => self.read_ends(client, op, result),
                Step::Written(result) => self.write_ends(client, op, result),
                Step::Touched(result) => self.touch_ends(client, op, result),
                Step::Scanned(result) => self.scan_ends(client, op, result),
                Step::Searched(result) => self.search_ends(client, op, result),
                Step::SiblingsRead(result) => self.siblings_read(client, op, result),
                Step::SiblingsPut(result) => self.siblings_put(client, op, result),
                Step::SiblingsDeleted(result) => {
                    self.siblings_deleted(client, op, result.map(|done| done.context));
                }
                Step::SiblingsDeletedUnder(result) => {
                    self.siblings_deleted(client, op, result.map(|_| Bytes::new()));
                }
                Step::Strong(result) if self.locks.owns(op) => {
                    self.lock_operation_ends(client, op, Some(result));
                }
                Step::TimeChecked => self.lock_operation_ends(client, op, None),
                Step::Strong(result) => self.strong_ends(client, op, result),
            }
        }
        self.end_companions(client, op);
    }

    /// Checks a step against the rules that hold for every operation, and counts it.
    fn record_step(&mut self, client: usize, op: u64, cause: Cause, step: &Step) {
        let now_us = self.now_us;
        self.trace.mix(&[now_us, op, cause as u64]);
        self.trace
            .line(now_us, || format!("c{client} op{op} {cause:?} -> {step:?}"));
        let at = &mut self.clients[client];
        let Some(running) = at.operations.get_mut(&op) else {
            return;
        };
        if running.cancelled {
            self.oracle.fail(
                "deadline",
                format!("operation {op} was cancelled, but did {step:?}"),
            );
        }
        let Step::Send(send) = step else {
            let ends = !matches!(step, Step::Cancel(..) | Step::NeedView(_));
            if ends && running.completed {
                let why = format!("operation {op} completed twice");
                self.oracle.fail("deadline", why);
            }
            return;
        };
        if now_us > running.deadline_us {
            let why = format!("operation {op} sent a message after its deadline: {send:?}");
            self.oracle.fail("deadline", why);
        }
        let sent = Sent::new(&running.machine, send);
        running.sent.insert(send.attempt, sent);
        let (view, views) = (at.core.view(), &mut running.batch_views);
        let is_new = views.last().is_none_or(|last| !Arc::ptr_eq(last, view));
        if running.machine.is_batch() && send.view == view.ordinal() && is_new {
            views.push(Arc::clone(view));
        }
        if self.locks.owns(op) {
            return self.record_lock_message(client, &send.operation);
        }
        if matches!(running.machine, Machine::Strong(_)) {
            return self.record_round(op, send);
        }
        if matches!(running.machine, Machine::BatchedStrong(_)) {
            let member = running.scanned.get(usize::from(send.attempt.part)).copied();
            return member.map_or((), |(number, _)| self.record_round(number, send));
        }
        let path = path_of(running, send, cause);
        if let Operation::Write(write) = &send.operation
            && let Machine::Write(_) = running.machine
        {
            self.oracle.begun(op, &write.record);
        }
        if let Operation::Touch(touch) = &send.operation {
            self.oracle.touching(op, touch.version, touch.expiry);
        }
        if let Operation::Merge(merge) = &send.operation
            && let Machine::DeleteSiblings(_) = running.machine
            && merge.source == Source::FirstHand
        {
            self.oracle.causal.deletes(op, merge);
        }
        self.record_batched_records(client, op, &send.operation);
        if let Some(name) = path {
            self.coverage.hit("path", name);
        }
    }

    /// Removes finished operations, and sets the timer for the rest.
    pub(crate) fn reap_operations(&mut self, client: usize) {
        let at = &mut self.clients[client];
        for op in at.called.drain(..) {
            let Entry::Occupied(running) = at.operations.entry(op) else {
                continue;
            };
            if !running.get().machine.is_finished() {
                continue;
            }
            let running = running.remove();
            if let Some(wake_ms) = running.wake_ms {
                at.wakes.remove(&(wake_ms, op));
            }
            if !running.completed && !running.cancelled {
                let why = format!("operation {op} ended without a result");
                self.oracle.fail("deadline", why);
            }
        }
        let Some((soonest_ms, _)) = at.wakes.first().copied() else {
            return;
        };
        let wake_us = self.at_mono(client, soonest_ms).max(self.now_us);
        let at = &mut self.clients[client];
        if at.wake_us.is_none_or(|armed| wake_us < armed) {
            at.wake_us = Some(wake_us);
            let life = at.life;
            self.schedule_at(wake_us, Event::ClientWakes { client, life });
        }
    }
}

/// The coverage name of an operation that starts again under a new view.
fn restart_name(machine: &Machine) -> &'static str {
    match machine {
        Machine::Write(_) => "write_restarted",
        Machine::Get(_) | Machine::Exists(_) => "read_restarted",
        Machine::BatchedGet(_) | Machine::BatchedSiblings(_) | Machine::BatchedStrong(_) => {
            "batched_get_restarted"
        }
        Machine::BatchedWrite(_) => "batched_write_restarted",
        Machine::Touch(_) => "touch_restarted",
        Machine::Scan(_) | Machine::Search(_) => "scan_restarted",
        Machine::GetSiblings(_) | Machine::ExistsSiblings(_) => "siblings_read_restarted",
        Machine::PutSiblings(_) => "put_restarted",
        Machine::DeleteSiblings(_) | Machine::DeleteUnder(_) => "delete_restarted",
        Machine::Strong(_) | Machine::Time(_) => "round_restarted",
    }
}

/// The coverage name for a message's purpose, if that purpose must be covered.
fn path_of(running: &mut Running, send: &Outgoing, cause: Cause) -> Option<&'static str> {
    let completed = running.completed;
    let exists = matches!(running.machine, Machine::Exists(_));
    let mut again = || !running.asked.insert(send.node);
    match &send.operation {
        Operation::Write(_) if matches!(running.machine, Machine::Write(_)) => {
            match (completed, again()) {
                (true, _) => Some("write_continued_after_ack"),
                (false, true) => Some("retry"),
                (false, false) => None,
            }
        }
        Operation::WriteMany(_) => Some("bundle"),
        Operation::Write(_) if matches!(running.machine, Machine::BatchedWrite(_)) => {
            Some("write_outside_bundle")
        }
        Operation::Write(_) if matches!(running.machine, Machine::Touch(_)) => Some("touch_repair"),
        Operation::Write(write) if write.gone => Some("header_repair"),
        Operation::Write(_) if completed => Some("background_repair"),
        Operation::Write(_) => Some("blocking_repair"),
        Operation::ReadMany(_) if completed => Some("batched_get_check"),
        Operation::ReadMany(_) => Some("batched_get"),
        Operation::Read(_) if matches!(running.machine, Machine::Write(_)) => Some("put_lookup"),
        Operation::Read(_) if running.machine.is_batched_read() => Some("unbatched_read"),
        Operation::Read(_) if completed => Some("background_check"),
        Operation::Read(read) if read.hinted => Some("asked_fallback"),
        Operation::Read(read) if exists && !read.head_only => Some("fetch_for_exists"),
        Operation::Read(_) => match (again(), cause) {
            (true, _) => Some("retry"),
            (false, Cause::Timer) => Some("hedged_read"),
            (false, _) => None,
        },
        Operation::Hint(_) if completed => Some("hint_after_ack"),
        Operation::Hint(_) => Some("hint_for_ack"),
        Operation::AssignDot(assign) if !assign.replicas.is_empty() => Some("dot_by_fallback"),
        Operation::AssignDot(assign) => match (again(), assign.again) {
            (true, _) => Some("assign_dot_retry"),
            (false, true) => Some("assign_dot_elsewhere"),
            (false, false) => None,
        },
        Operation::Merge(merge) if !merge.replicas.is_empty() => Some("siblings_hint"),
        Operation::Merge(merge) if merge.source == Source::Repair => {
            if completed {
                Some("background_merge")
            } else {
                Some("blocking_merge")
            }
        }
        _ => None,
    }
}
