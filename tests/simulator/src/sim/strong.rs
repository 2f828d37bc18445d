//! Client operations on `strong` buckets, and the checks of their results.

use super::Fault;
use super::client::Running;
use super::histories::{Asked, OpKind, ReadTime};
use super::machine::Machine;
use super::oracle::KeyId;
use super::server::State;
use super::views::learned;
use super::workload::{Action, AppCall, value_of};
use super::world::{Event, STRONG, VALUE_BYTES_MAX, World, key_bytes};
use annulet_coordinator::Outgoing;
use annulet_coordinator::client::{Call, OpContext};
use annulet_coordinator::strong::increment::Increment;
use annulet_coordinator::strong::update::{Step, Update};
use annulet_coordinator::strong::{Resolved, StrongDone, StrongOperation, Task};
use annulet_coordinator::{Error, ErrorKind, OpId, Outcome};
use annulet_history::{Condition as Wanted, Op};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::Operation;
use annulet_protocol::register::{Change, Condition};
use annulet_replica::storage::layout::register::{self, Stored};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Family, Store};
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::{Side, majority};
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;

/// The most writes per key that are resolved at the end of a run, oldest first.
const RESOLVED_MAX: usize = 2;
/// Large enough that different increments have different sums, and too small for an overflow.
const AMOUNT_MAX: i64 = 1 << 50;

/// An operation on a key of a `strong` bucket.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    /// Read the key.
    Read { head_only: bool, stale: bool },
    /// Put a value of this size.
    Set {
        bytes: usize,
        ttl_ms: Option<u64>,
        condition: Condition,
    },
    /// Add these amounts to a counter, as one combined operation.
    Increment {
        amounts: Vec<i64>,
        ttl_ms: Option<u64>,
    },
    /// Delete the key.
    Delete { condition: Condition },
    /// Set a new TTL, in milliseconds.
    Touch { ttl_ms: Option<u64> },
    /// Determine the outcome of a write.
    Resolve { write: u64, name: OpId },
    /// The read of an update. `update` is `None` for the first read.
    Look { update: Option<Loop> },
    /// The write of an update.
    Commit { update: Loop },
}

/// An update in progress.
#[derive(Clone, Debug)]
pub(crate) struct Loop {
    state: Update,
    /// The incarnation of its client. The update ends when the client restarts.
    life: u32,
}

impl Ask {
    fn side(&self) -> Side {
        match self {
            Self::Read { .. } | Self::Look { .. } => Side::Read,
            _ => Side::Write,
        }
    }

    fn is_get(&self) -> bool {
        matches!(self, Self::Read { head_only, stale } if !head_only && !stale)
    }

    fn life(&self) -> Option<u32> {
        match self {
            Self::Look { update } => update.as_ref().map(|update| update.life),
            Self::Commit { update } => Some(update.life),
            _ => None,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Read { stale: true, .. } => "stale_read",
            Self::Read { head_only, .. } if *head_only => "exists",
            Self::Read { .. } => "read",
            Self::Set { condition, .. } => match condition {
                Condition::Always => "put",
                Condition::Absent => "put_if_absent",
                Condition::Version(_) | Condition::VersionAndExpiry(..) => "put_if_version",
            },
            Self::Delete { condition } => match condition {
                Condition::Always => "delete",
                _ => "delete_if_version",
            },
            Self::Increment { .. } => "increment",
            Self::Touch { .. } => "touch",
            Self::Resolve { .. } => "resolve",
            Self::Look { .. } => "update_reads",
            Self::Commit { .. } => "update_writes",
        }
    }
}

/// Whether the bucket of a key is a strong one.
pub(crate) fn is_strong(bucket: u32) -> bool {
    STRONG.contains(&bucket)
}

impl World {
    /// Whether values of this strong bucket expire in this run.
    pub(crate) fn expires(&self, bucket: u32) -> bool {
        self.scenario.strong_ends && bucket == STRONG[1]
    }

    pub(crate) fn draw_strong(&mut self, bucket: &Bucket, key: usize) -> Action {
        let id = (bucket.number, key);
        if let Some(Action::Delete) = self.draw_ending() {
            let condition = Condition::Always;
            return Action::Strong(Ask::Delete { condition });
        }
        let open = self.histories.open(id);
        let ends = self.expires(bucket.number);
        let resolves = self.scenario.resolves;
        let version = self.recall_version(id);
        let rng = &mut self.rng;
        if let Some((write, name)) = open.choose(rng).filter(|_| rng.random_bool(resolves)) {
            let write = *write;
            let name = *name;
            return Action::Strong(Ask::Resolve { write, name });
        }
        let bytes = match rng.random_range(0..30) {
            0..=3 => rng.random_range(4_000..9_000),
            4 if rng.random_bool(0.3) => VALUE_BYTES_MAX as usize + rng.random_range(0..2),
            _ => rng.random_range(0..60),
        };
        let ttl_ms = if ends && rng.random_bool(0.6) {
            Some(rng.random_range(1..1_500))
        } else {
            None
        };
        let set = |condition| Ask::Set {
            bytes,
            ttl_ms,
            condition,
        };
        let read = |head_only, stale| Ask::Read { head_only, stale };
        let ask = match (rng.random_range(0..24), version) {
            (0..=4, _) => read(false, false),
            (5, _) => read(true, false),
            (6, _) => read(rng.random_bool(0.3), true),
            (7..=10, _) => set(Condition::Always),
            (11..=12, _) => set(Condition::Absent),
            (13..=16, Some(version)) => set(Condition::Version(version)),
            (17, Some(version)) => Ask::Delete {
                condition: Condition::Version(version),
            },
            (18, _) => Ask::Delete {
                condition: Condition::Always,
            },
            (19..=20, _) if ends => Ask::Touch {
                ttl_ms: rng.random_bool(0.8).then(|| rng.random_range(1..1_500)),
            },
            _ => Ask::Look { update: None },
        };
        Action::Strong(self.or_increment(ask, ttl_ms))
    }

    /// In a run with counters, increments replace most puts and updates.
    fn or_increment(&mut self, ask: Ask, ttl_ms: Option<u64>) -> Ask {
        let has_counters = self
            .scenario
            .repair
            .is_some_and(|repair| repair.has_counters);
        let is_put = matches!(ask, Ask::Set { .. } | Ask::Look { .. });
        if !(has_counters && is_put && self.rng.random_bool(0.95)) {
            return ask;
        }
        let members = 0..self.rng.random_range(1..=3);
        let amounts = members.map(|_| self.rng.random_range(-AMOUNT_MAX..AMOUNT_MAX));
        let amounts = amounts.collect();
        Ask::Increment { amounts, ttl_ms }
    }

    /// Picks a version that a client has seen, usually the latest.
    fn recall_version(&mut self, key: KeyId) -> Option<Ballot> {
        let seen = self.histories.seen(key);
        if self.rng.random_bool(0.8) {
            seen.last().copied()
        } else {
            seen.choose(&mut self.rng).copied()
        }
    }

    /// Begins an operation on a key of a strong bucket as the client's shell does.
    pub(crate) fn call_strong(&mut self, client: usize, app_call: AppCall, ask: &Ask) {
        let life = self.clients[client].life;
        if ask.life().is_some_and(|of| of != life) {
            return;
        }
        let op = self.next_number();
        let now_us = self.now_us;
        self.trace
            .line(now_us, || format!("c{client} op{op} calls {app_call:?}"));
        let now = self.client_now(client);
        let call = Call {
            bucket: &app_call.bucket.name,
            key: key_bytes(app_call.key),
            level: None,
            timeout_ms: app_call.timeout_ms,
        };
        let started = self.clients[client].core.begin(now, ask.side(), call);
        let made = started.and_then(|start| self.make_strong(client, &app_call, op, ask, start));
        match made {
            Ok(running) => {
                self.coverage.hit("strong call", ask.name());
                self.start(client, op, running);
            }
            Err(error) => self.strong_refused(&app_call, ask, &error),
        }
    }

    fn make_strong(
        &mut self,
        client: usize,
        app_call: &AppCall,
        op: u64,
        ask: &Ask,
        start: OpContext,
    ) -> Result<Running, Error> {
        let now = self.client_now(client);
        let clock = &self.clients[client].core.clock;
        let end = |ttl_ms: Option<u64>| ttl_ms.map(|ttl| clock.corrected_ms(now) + ttl);
        let set = |value, ttl_ms, condition| {
            let expires_at_ms = end(ttl_ms);
            Task::Write(Change::Set {
                value,
                expires_at_ms,
                condition,
            })
        };
        let mut app_call = app_call.clone();
        let name = start.op;
        let task = match ask {
            Ask::Read { head_only, stale } => Task::Read {
                head_only: *head_only,
                stale: *stale,
            },
            Ask::Look { update } => {
                let new = || Loop {
                    state: Update::new(start.deadline_ms),
                    life: self.clients[client].life,
                };
                let update = Some(update.clone().unwrap_or_else(new));
                app_call.action = Action::Strong(Ask::Look { update });
                let head_only = false;
                let stale = false;
                Task::Read { head_only, stale }
            }
            Ask::Set {
                bytes,
                ttl_ms,
                condition,
            } => set(value_of(op, *bytes), *ttl_ms, *condition),
            Ask::Increment { ttl_ms, .. } => set(value_of(op, 0), *ttl_ms, Condition::Always),
            Ask::Commit { update } => set(value_of(op, 0), None, update.state.condition()),
            Ask::Delete { condition } => Task::Write(Change::Delete {
                condition: *condition,
            }),
            Ask::Touch { ttl_ms } => Task::Write(Change::Touch {
                expires_at_ms: end(*ttl_ms),
            }),
            Ask::Resolve { name, .. } => Task::Resolve(*name),
        };
        let what = history_entry(ask, &task);
        let deadline_us = self.at_mono(client, start.deadline_ms);
        let key = (app_call.bucket.number, app_call.key);
        let floor = self.session_floor(client, key, start.key_id);
        let batched = (ask.is_get() && self.batches_get(&floor)).then(|| start.clone());
        let mut machine = self.strong_machine(ask, start, task)?;
        if matches!(ask, Ask::Look { .. } | Ask::Commit { .. }) {
            machine = machine.in_update();
        }
        if let Some(known) = &floor.known {
            machine = machine.at_least(known);
        }
        let process = (client as u64) << 32 | u64::from(self.clients[client].life);
        let asked = Asked::new(key, self.expires(key.0), name, what, process, self.now_us);
        self.histories.begin(op, asked);
        let mut running = Running::new(Machine::Strong(machine), app_call, deadline_us);
        running.floor = floor;
        if let Some(alone) = batched {
            self.batch_strong_get(client, op, &alone, &mut running)?;
        }
        Ok(running)
    }

    /// For an increment, `task` is the put that stands for it in the history.
    fn strong_machine(
        &mut self,
        ask: &Ask,
        start: OpContext,
        task: Task,
    ) -> Result<StrongOperation, Error> {
        let (
            Ask::Increment { amounts, .. },
            Task::Write(Change::Set {
                value,
                expires_at_ms,
                ..
            }),
        ) = (ask, &task)
        else {
            // Some writes skip the queue, as the renewals of locks do.
            let skips_queue = self.options.fault == Fault::None && start.op.sequence % 7 == 6;
            let operation = StrongOperation::new(start, task)?;
            return Ok(if skips_queue {
                operation.queue_until(0)
            } else {
                operation
            });
        };
        self.histories
            .declare_increment(start.op, value.clone(), amounts.clone());
        let members = amounts.iter().map(|by| Increment {
            by: *by,
            expires_at_ms: *expires_at_ms,
            must_exist: false,
        });
        StrongOperation::increment(start, members.collect())
    }

    /// The core refused before anything was sent.
    fn strong_refused(&mut self, app_call: &AppCall, ask: &Ask, error: &Error) {
        self.coverage.hit("outcome", "invalid_input");
        let long = matches!(ask, Ask::Set { bytes, .. } if *bytes > VALUE_BYTES_MAX as usize);
        if error.kind() != ErrorKind::InvalidInput || !long {
            let why = format!("{app_call:?} was refused: {error}");
            self.oracle.fail("level", why);
        }
    }

    /// Records the Paxos messages that an operation sends.
    pub(crate) fn record_round(&mut self, op: u64, send: &Outgoing) {
        match &send.operation {
            Operation::Prepare(prepare) if self.histories.prepares(op, prepare.ballot) => {
                self.coverage.hit("strong", "another_round");
            }
            Operation::Accept(accept) => {
                if accept.held.is_some() {
                    self.coverage.hit("strong", "value_held");
                }
                let checked = self.histories.proposes(op, accept);
                self.check(checked);
            }
            _ => {}
        }
    }

    pub(crate) fn strong_ends(
        &mut self,
        client: usize,
        op: u64,
        result: Result<StrongDone, Error>,
    ) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        let Action::Strong(ask) = app_call.action.clone() else {
            return;
        };
        let context = self.read_time(app_call.bucket.number);
        match result {
            Ok(done) => {
                self.record_done(op, &ask, &done);
                self.advance_session(client, op, &app_call, &ask, &done);
                let checked = match (&ask, done.written, &done.resolved) {
                    (Ask::Read { .. } | Ask::Look { .. }, _, _) => {
                        self.histories.read(op, &done, context)
                    }
                    (Ask::Increment { .. }, _, _) => {
                        self.histories.incremented(op, &done, context.now_us)
                    }
                    (_, _, Some(said)) => self.histories.resolved(op, said, context.now_us),
                    (_, Some(version), None) => self.histories.written(op, version, context.now_us),
                    (_, None, None) => {
                        self.histories.forget(op);
                        Ok(())
                    }
                };
                self.check(checked);
                self.follow_up(client, &app_call, ask, &done);
            }
            Err(error) => self.strong_failed((client, op), app_call, ask, &error),
        }
    }

    pub(crate) fn read_time(&self, bucket: u32) -> ReadTime {
        ReadTime {
            now_us: self.now_us,
            at_ms: self.true_ms(),
            margin_ms: self.oracle.expiry_margin_ms(),
            floor: self.oracle.floor(bucket),
        }
    }

    /// Checks that a session's read is not stale, and records the version that the session saw.
    fn advance_session(
        &mut self,
        client: usize,
        op: u64,
        app_call: &AppCall,
        ask: &Ask,
        done: &StrongDone,
    ) {
        let version = done.written.or(done.head.map(|head| head.version));
        match ask {
            Ask::Read { .. } | Ask::Look { .. } => {
                let (floor, _) = self.floor_of(client, op);
                let purged = Ballot::last_of(self.oracle.floor(app_call.bucket.number).0);
                let checked = floor.check_register(op, version.unwrap_or(purged), done.stale);
                self.check(checked);
            }
            Ask::Resolve { .. } => return,
            Ask::Set { .. }
            | Ask::Delete { .. }
            | Ask::Touch { .. }
            | Ask::Commit { .. }
            | Ask::Increment { .. } => {}
        }
        if let Some(version) = version {
            let key = (app_call.bucket.number, app_call.key);
            self.session_saw_register(client, key, version, done.stale);
        }
    }

    fn record_done(&mut self, op: u64, ask: &Ask, done: &StrongDone) {
        let Some(asked) = self.histories.under_way(op) else {
            return;
        };
        let by_reserved = asked.by_reserved && asked.prepared.is_empty();
        let name = match ask {
            Ask::Read { stale: true, .. } if done.stale => "stale_read",
            Ask::Read { stale: true, .. } => "stale_read_continued",
            Ask::Read { .. } | Ask::Look { .. } if asked.prepared.is_empty() => "clean_read",
            Ask::Read { .. } | Ask::Look { .. } => "round_read",
            Ask::Touch { .. } if done.written.is_none() => "not_touched",
            Ask::Touch { .. } => "touched",
            Ask::Resolve { .. } => match done.resolved {
                Some(Resolved::Applied { .. }) => "resolved_applied",
                Some(Resolved::NotApplied) | None => "resolved_not_applied",
                Some(Resolved::Forgotten) => "resolved_forgotten",
            },
            Ask::Increment { .. } if done.written.is_none() => "increment_declined",
            Ask::Increment { .. } if asked.prepared.len() > 1 => "increment_retried",
            Ask::Increment { .. } => "incremented",
            Ask::Commit { .. } => "updated",
            Ask::Set { .. } | Ask::Delete { .. } => "written",
        };
        self.coverage.hit("strong", name);
        if by_reserved {
            self.coverage.hit("strong", "one_round_trip");
        }
    }

    /// Continues the update that an operation belongs to, or may schedule a follow-up operation.
    fn follow_up(&mut self, client: usize, app_call: &AppCall, ask: Ask, done: &StrongDone) {
        if let Ask::Look {
            update: Some(mut update),
        } = ask
        {
            let seen = done.head.filter(|_| done.live).map(|head| head.version);
            update.state.saw(seen);
            return self.commit(client, app_call, update);
        }
        if self.quiet || !self.rng.random_bool(self.scenario.follow) {
            return;
        }
        let version = done.written.or(done.head.map(|head| head.version));
        let read = |head_only| Ask::Read {
            head_only,
            stale: false,
        };
        let ask = match (self.rng.random_range(0..10), version) {
            (0..=2, Some(version)) => Ask::Set {
                bytes: 0,
                ttl_ms: None,
                condition: Condition::Version(version),
            },
            (3, _) => read(true),
            _ => read(false),
        };
        let ask = self.or_increment(ask, None);
        let app_call = AppCall {
            action: Action::Strong(ask),
            ..app_call.clone()
        };
        let client = self.rng.random_range(0..self.clients.len());
        let app_call = Box::new(app_call);
        self.schedule(1, Event::Follow { client, app_call });
    }

    fn commit(&mut self, client: usize, app_call: &AppCall, update: Loop) {
        let now_ms = self.client_now(client).mono_ms;
        match update.state.budget_ms(now_ms) {
            Ok(timeout_ms) => {
                let app_call = AppCall {
                    action: Action::Strong(Ask::Commit { update }),
                    timeout_ms,
                    ..app_call.clone()
                };
                let app_call = Box::new(app_call);
                self.schedule(0, Event::Follow { client, app_call });
            }
            Err(_) => self.coverage.hit("strong", "update_late"),
        }
    }

    fn strong_failed(&mut self, at: (usize, u64), app_call: AppCall, ask: Ask, error: &Error) {
        let (client, op) = at;
        // Simulated grace periods can be shorter than a round. A write that is older than the purge
        // floor then has an unknown outcome, even in a quiet cluster.
        let floor = self.oracle.floor(app_call.bucket.number);
        let is_purged = error.op_id().is_some_and(|id| id.since().number <= floor.0);
        if app_call.must_succeed && is_purged {
            self.coverage.hit("exemption", "write_below_floor_failed");
        }
        self.record_error(op, error, app_call.must_succeed && !is_purged);
        let conflict = error.kind() == ErrorKind::Conflict;
        // A conflict can also mean that a `resolve` has aborted the write.
        let not_held = conflict && error.message().contains("the condition does not hold");
        if not_held {
            self.coverage.hit("strong", "conflict");
            let checked = self.histories.not_held(op, self.now_us);
            self.check(checked);
        } else {
            let name = match error.outcome() {
                Some(Outcome::NotApplied) if conflict => "refused_permanently",
                Some(Outcome::NotApplied) => "not_applied",
                Some(Outcome::Unknown) => "unknown",
                None => "failed",
            };
            self.coverage.hit("strong", name);
            let said = (error.outcome(), error.op_id().copied());
            let checked = self.histories.failed(op, said.0, said.1, self.now_us);
            self.check(checked);
        }
        let Ask::Commit { mut update } = ask else {
            return;
        };
        if let Ok(Step::Again) = update.state.after::<()>(Err(error.clone())) {
            self.coverage.hit("strong", "update_again");
            let now_ms = self.client_now(client).mono_ms;
            let Ok(timeout_ms) = update.state.budget_ms(now_ms) else {
                return self.coverage.hit("strong", "update_late");
            };
            let update = Some(update);
            let app_call = AppCall {
                action: Action::Strong(Ask::Look { update }),
                timeout_ms,
                ..app_call
            };
            let app_call = Box::new(app_call);
            self.schedule(0, Event::Follow { client, app_call });
        }
    }

    /// Sometimes pushes the state that a replica has just accepted to another one, as repair may.
    pub(crate) fn repair_register(&mut self, server: usize, bucket: u32, key: &Bytes) {
        if self.quiet || !self.rng.random_bool(self.scenario.repairs) {
            return;
        }
        let at = &self.servers[server];
        let hash = at.view.hash(bucket, key);
        let Some(policy) = at.view.bucket(bucket) else {
            return;
        };
        let replicas = ReplicaSet::of(&at.view, policy, hash);
        let others = replicas.all().filter(|node| *node != at.replica.node);
        let others: Vec<_> = others.collect();
        let learn = learned([&*at.store].iter(), &storage_key(hash, bucket, key));
        if let (Some(learn), Some(other)) = (learn, others.choose(&mut self.rng)) {
            let number = self.next_number();
            let learn = Operation::Learn(Box::new(learn));
            self.ask_peer(server, number, *other, vec![learn]);
        }
    }

    /// The states of a key's replicas that can take part in rounds, and the number of replicas.
    pub(crate) fn acceptors(&self, bucket: &Bucket, key: usize) -> (Vec<Option<Stored>>, usize) {
        let view = &self.operator.view;
        let bytes = key_bytes(key);
        let hash = view.hash(bucket.number, &bytes);
        let storage_key = storage_key(hash, bucket.number, &bytes);
        let replicas: Vec<_> = ReplicaSet::of(view, bucket, hash).all().collect();
        let servers = replicas
            .iter()
            .map(|node| &self.servers[self.server_of(*node)]);
        let there = servers.filter(|at| at.state != State::Perished);
        let stored = there.filter_map(|at| stored(&at.store, &storage_key).ok());
        (stored.collect(), replicas.len())
    }

    /// The final calls of a run. If a majority of a key's replicas can answer, the key must be
    /// readable and writable, and its writes must be resolvable.
    pub(crate) fn call_at_the_end(&mut self, client: usize, bucket: &Bucket, key: usize) {
        let (there, replicas) = self.acceptors(bucket, key);
        if there.len() < majority(replicas) {
            return self.coverage.hit("strong", "majority_lost");
        }
        // A corrupt large value may have been the last copy.
        let readable = self.healthy_replicas(bucket.number, key).len() == there.len();
        let read = Ask::Read {
            head_only: false,
            stale: false,
        };
        let put = Ask::Set {
            bytes: 0,
            ttl_ms: None,
            condition: Condition::Always,
        };
        let open = self.histories.open((bucket.number, key)).into_iter();
        let asks = open.take(RESOLVED_MAX);
        let asks = asks.map(|(write, name)| Ask::Resolve { write, name });
        let asks: Vec<_> = asks.map(|ask| (ask, true)).collect();
        for (ask, must_succeed) in [(read, readable), (put, true)].into_iter().chain(asks) {
            let app_call = AppCall {
                bucket: bucket.clone(),
                key,
                level: None,
                timeout_ms: super::finale::READ_TIMEOUT_MS,
                action: Action::Strong(ask),
                must_succeed,
            };
            self.call(client, app_call);
        }
    }

    /// Checks that the state on a majority of the replicas agrees with the clients' results.
    pub(crate) fn check_registers(&mut self) {
        let view = std::sync::Arc::clone(&self.operator.view);
        let strong = view.buckets.iter().filter(|b| b.mode == Mode::Strong);
        let keys = self.scenario.keys;
        for (bucket, key) in strong.flat_map(|b| (0..keys).map(move |k| (b, k))) {
            if self.unrecoverable.contains(&(bucket.number, key)) {
                continue;
            }
            let (there, replicas) = self.acceptors(bucket, key);
            let accepted = there
                .iter()
                .filter_map(|stored| stored.as_ref()?.accepted());
            let accepted: Vec<_> = accepted.collect();
            let newest = accepted.iter().map(|accepted| accepted.ballot).max();
            let holders = accepted.iter().filter(|a| Some(a.ballot) == newest);
            let holders: Vec<_> = holders.collect();
            if let Some(first) = holders
                .first()
                .filter(|_| holders.len() >= majority(replicas))
            {
                let log = &first.value.register.log;
                let checked = self.histories.remembers((bucket.number, key), log);
                self.check(checked);
            }
        }
        let checked = self.histories.check();
        self.check(checked);
    }
}

/// The history entry for an operation.
fn history_entry(ask: &Ask, task: &Task) -> OpKind {
    let write = |value: Option<Bytes>, condition: &Condition| {
        let condition = match condition {
            Condition::Always => {
                return OpKind::Write(match value {
                    Some(value) => Op::Put { value },
                    None => Op::Delete,
                });
            }
            Condition::Absent => Wanted::Absent,
            Condition::VersionAndExpiry(..) => unreachable!("no workload uses this condition"),
            Condition::Version(version) => Wanted::Version(version.to_string()),
        };
        OpKind::Write(Op::Cas { condition, value })
    };
    match (task, ask) {
        (
            Task::Write(Change::Set {
                value, condition, ..
            }),
            _,
        ) => write(Some(value.clone()), condition),
        (Task::Write(Change::Delete { condition }), _) => write(None, condition),
        (Task::Write(_), _) => OpKind::Touch,
        (Task::Resolve(_), Ask::Resolve { write, .. }) => OpKind::Resolve { write: *write },
        (Task::Read { stale, .. }, _) => OpKind::Read { stale: *stale },
        (Task::Resolve(_), _) => OpKind::Read { stale: true },
    }
}

/// A store's acceptor state for a `strong` key, or an error if it is unreadable.
pub(crate) fn stored(store: &MemoryStore, storage_key: &Bytes) -> Result<Option<Stored>, String> {
    let keys = [storage_key.clone()];
    let entry = store.read(Family::Records, &keys).pop();
    let Some(bytes) = entry.and_then(Result::ok).flatten() else {
        return Ok(None);
    };
    register::decode(bytes).map(Some)
}

/// An acceptor's separately stored value, if any, or an error if it is unreadable.
pub(crate) fn value_separate(
    store: &MemoryStore,
    storage_key: &Bytes,
    stored: &Stored,
) -> Result<Option<Bytes>, String> {
    let Some(accepted) = stored.accepted().filter(|a| a.value.is_separate()) else {
        return Ok(None);
    };
    let keys = [storage_key.clone()];
    let entry = store.read(Family::Values, &keys).pop();
    let bytes = entry.and_then(Result::ok).flatten();
    let bytes = bytes.ok_or("the value is missing")?;
    register::decode_value(bytes, &accepted.value.register.head).map(Some)
}
