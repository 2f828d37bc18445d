//! Runs a simulated node's [workers](annulet_replica::workers), and carries out their actions.
//!
//! A run lasts seconds, so every pause ends at the node's next tick at the latest. Other events can
//! come between a step and each of its actions.

use super::background::{Asked, EVERY_US, PEER_TIMEOUT_US};
use super::network::Link;
use super::repair_faults::RepairFault;
use super::scenario::Micros;
use super::server::State;
use super::wal::LoggedStore;
use super::world::{Event, World};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, DiskState};
use annulet_replica::fair::Pieces;
use annulet_replica::repair::anti_entropy::Local;
use annulet_replica::rules::{Mutation, Task};
use annulet_replica::storage::Store;
use annulet_replica::workers::{
    Action, Driver, Kind, Lane, Node, Notice, Outcome, Request, Runner, Settings, Worker,
};
use bytes::Bytes;
use rand::RngExt;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// How often a step of a worker that is held up checks whether it still is.
const POLL_US: Micros = 20_000;
/// More than any clock is off in the quiet phase, once its client has had a reply.
const SKEW_MS: u64 = 1_000;

/// A worker whose jobs are numbers.
pub(crate) trait Driven: Debug {
    fn turn(&mut self, node: &Node<'_, LoggedStore>, ended: Option<(u64, Outcome)>) -> Turned;
    fn read(&mut self, local: &Local<'_, LoggedStore>, job: u64);
    /// Ends its pause. Returns whether it can take a step now.
    fn hurry(&mut self, now_ms: u64) -> bool;
}

#[derive(Debug)]
struct Numbered<W: Worker> {
    runner: Runner<W>,
    jobs: BTreeMap<u64, W::Job>,
    count: u64,
}

/// What follows from a turn.
pub(crate) struct Turned {
    actions: Vec<(u64, Action)>,
    notices: Vec<Notice>,
    wakes: Vec<Kind>,
    pause_ms: Option<u64>,
}

/// An event of one worker.
#[derive(Debug)]
pub(crate) enum WorkerStep {
    /// Its pause has ended.
    Timer,
    Act(u64, Action),
    End(u64, Outcome),
}

/// Starts workers with these settings.
pub(crate) struct Simulated<'a>(pub(crate) &'a Settings);

impl Driver for Simulated<'_> {
    type Driven = Box<dyn Driven>;

    fn drive<W: Worker<Job: Debug> + Debug + 'static>(self, worker: W) -> Self::Driven {
        Box::new(Numbered {
            runner: Runner::new(worker, self.0, 0),
            jobs: BTreeMap::new(),
            count: 0,
        })
    }
}

impl<W: Worker<Job: Debug> + Debug> Driven for Numbered<W> {
    fn turn(&mut self, node: &Node<'_, LoggedStore>, ended: Option<(u64, Outcome)>) -> Turned {
        let ended = ended.and_then(|(job, outcome)| Some((self.jobs.remove(&job)?, outcome)));
        let plan = self.runner.turn(node, Vec::from_iter(ended));
        let number = |(job, action)| {
            self.count += 1;
            self.jobs.insert(self.count, job);
            (self.count, action)
        };
        Turned {
            actions: plan.actions.into_iter().map(number).collect(),
            notices: plan.notices,
            wakes: plan.wakes,
            pause_ms: self.runner.pause_ms(node.local.mono_ms),
        }
    }

    fn read(&mut self, local: &Local<'_, LoggedStore>, job: u64) {
        let read = self.jobs.remove(&job).map(|one| (job, W::read(local, one)));
        self.jobs.extend(read);
    }

    fn hurry(&mut self, now_ms: u64) -> bool {
        self.runner.hurry();
        self.runner.pause_ms(now_ms).is_some()
    }
}

impl World {
    /// Ends a worker's pause, and gives it a turn unless it waits for an action.
    pub(crate) fn run_worker(&mut self, server: usize, kind: Kind) {
        let is_held = self.is_held(server, kind);
        let worker = self.servers[server].background.workers.get_mut(&kind);
        if !is_held && worker.is_some_and(|worker| worker.hurry(self.now_us / 1_000)) {
            self.worker_turn(server, kind, None);
        }
    }

    pub(crate) fn worker_step(&mut self, server: usize, life: u32, kind: Kind, step: WorkerStep) {
        let at = &mut self.servers[server];
        if at.life != life || at.state != State::Up {
            return;
        }
        if matches!(step, WorkerStep::Timer) {
            at.background.timers.remove(&(kind, self.now_us));
        }
        match step {
            WorkerStep::Timer if self.is_held(server, kind) => {}
            WorkerStep::Timer => self.worker_turn(server, kind, None),
            _ if self.is_held(server, kind) => drop(self.step_after(POLL_US, server, kind, step)),
            WorkerStep::Act(job, action) => self.act(server, kind, job, action),
            WorkerStep::End(job, outcome) => self.worker_turn(server, kind, Some((job, outcome))),
        }
    }

    /// Hands a worker the outcome of an action.
    pub(crate) fn end_job(&mut self, server: usize, kind: Kind, job: u64, outcome: Outcome) {
        let life = self.servers[server].life;
        self.worker_step(server, life, kind, WorkerStep::End(job, outcome));
    }

    /// Answers all of a worker's requests in flight, in place of their peers.
    pub(crate) fn answer_requests(
        &mut self,
        server: usize,
        kind: Kind,
        answers: impl Fn(NodeId) -> Vec<Answer>,
    ) {
        let is_meant = |_: &u64, asked: &mut Asked| asked.kind == kind;
        let asked = &mut self.servers[server].background.asked;
        for (_, asked) in Vec::from_iter(asked.extract_if(.., is_meant)) {
            let answers = self.options.fault.misreport(kind, answers(asked.peer));
            self.end_job(server, kind, asked.job, Outcome::Answers(answers, 0));
        }
    }

    /// A peer's reply to a worker arrives.
    pub(crate) fn worker_answered(&mut self, server: usize, asked: &Asked, answers: Vec<Answer>) {
        let Asked { kind, job, .. } = *asked;
        if kind == Kind::Corruption && self.options.fault.is(RepairFault::RestoredFromOne) {
            self.answer_requests(server, kind, |_| answers.clone());
        }
        let answers = self.options.fault.misreport(kind, answers);
        let took_ms = (self.now_us - asked.sent_us) / 1_000;
        self.end_job(server, kind, job, Outcome::Answers(answers, took_ms));
    }

    fn is_held(&self, server: usize, kind: Kind) -> bool {
        let at = &self.servers[server];
        let repairs_from_us = at.throttled_until_us.max(at.background.repairs_from_us);
        let holds_hints = self.scenario.repair.is_some_and(|one| one.holds_hints);
        let is_held = match kind {
            Kind::AntiEntropy | Kind::Purge => repairs_from_us > self.now_us,
            Kind::Hints => holds_hints && !self.settling.has_converged,
            _ => false,
        };
        is_held || at.stalled_until_us > self.now_us || kind.awaits_view() && !at.has_begun()
    }

    /// Returns the time of the step.
    fn step_after(&mut self, us: Micros, server: usize, kind: Kind, step: WorkerStep) -> Micros {
        let at_us = self.now_us + us + self.rng.random_range(1..=self.scenario.service_us_max);
        let life = self.servers[server].life;
        let step = Box::new((kind, step));
        self.schedule_at(at_us, Event::Worker { server, life, step });
        at_us
    }

    /// Lends a worker out, with the state of its node.
    fn with_worker<T>(
        &mut self,
        server: usize,
        kind: Kind,
        work: impl FnOnce(&mut dyn Driven, &Node<'_, LoggedStore>) -> T,
    ) -> T {
        // A strong write that outlives the grace period may end with an unknown outcome. The final
        // operations must succeed, so nothing as recent as they are is closed.
        let over_ms = self.settling.over_ms.filter(|_| kind == Kind::AntiEntropy);
        let latest_ms = over_ms.map_or(u64::MAX, |ms| ms - SKEW_MS);
        let now_ms = self.server_ms(server).min(latest_ms);
        let space = self.disk_of(server);
        let mut workers = std::mem::take(&mut self.servers[server].background.workers);
        let at = &self.servers[server];
        let node = Node {
            local: Local {
                replica: &at.replica,
                store: &at.store,
                context: at.context(now_ms),
                fingerprints: &at.fingerprints,
                takes_values: !at.disk_full,
                mono_ms: self.now_us / 1_000,
            },
            shared: &at.background.shared,
            settings: &at.background.settings,
            disk: [DiskState::Ok, DiskState::Full][usize::from(at.disk_full)],
            takes_copies: space.is_none_or(|space| space.can_catch_up()),
            takes_moves: space.is_none_or(|space| space.headroom_bytes() > 0),
            has_clients: !self.quiet,
            random: self.rng.random(),
        };
        let worker = workers.get_mut(&kind).expect("the node runs this worker");
        let result = work(&mut **worker, &node);
        self.servers[server].background.workers = workers;
        result
    }

    fn worker_turn(&mut self, server: usize, kind: Kind, ended: Option<(u64, Outcome)>) {
        let turned = self.with_worker(server, kind, |worker, node| worker.turn(node, ended));
        for notice in turned.notices {
            self.handle_notice(server, notice);
        }
        for (job, action) in turned.actions {
            match action {
                Action::Ask(request) if kind != Kind::Eviction => {
                    self.send_request(server, kind, job, request);
                }
                _ => drop(self.step_after(0, server, kind, WorkerStep::Act(job, action))),
            }
        }
        let pause_us = turned.pause_ms.unwrap_or(u64::MAX).saturating_mul(1_000);
        if pause_us < EVERY_US {
            let latest_us = self.now_us + pause_us + self.scenario.service_us_max;
            let timers = &self.servers[server].background.timers;
            if timers.range((kind, 0)..=(kind, latest_us)).next().is_none() {
                let at_us = self.step_after(pause_us, server, kind, WorkerStep::Timer);
                self.servers[server].background.timers.insert((kind, at_us));
            }
        }
        for kind in turned.wakes {
            self.run_worker(server, kind);
        }
    }

    fn handle_notice(&mut self, server: usize, notice: Notice) {
        match notice {
            Notice::Forwarded { dropped: 1.., .. } => {
                self.has_dropped_forwarding = true;
                self.coverage.hit("regions", "dropped");
            }
            Notice::BrakeEased => {
                if !self.servers[server].held.is_empty() {
                    self.schedule_at(self.now_us, Event::BrakeDue { server });
                }
            }
            Notice::FullQuotas(full) => self.servers[server].full_quotas = full,
            // A server only logs or counts these.
            Notice::Error(_)
            | Notice::Unreadable
            | Notice::Corrupt(_)
            | Notice::Restored(..)
            | Notice::CorruptWaiting(_)
            | Notice::Recovering(_)
            | Notice::AsyncWritesGivenUp(_)
            | Notice::Repaired(_)
            | Notice::RepairRead(_)
            | Notice::Hints(_)
            | Notice::Delivered { .. }
            | Notice::Forwarded { .. }
            | Notice::Copied(_)
            | Notice::Rebuilding(_)
            | Notice::SourceCorrupt(..)
            | Notice::UndrainedRecord(_)
            | Notice::UndrainedRange(..)
            | Notice::BucketRemoved(_)
            | Notice::Erased(_)
            | Notice::Limits
            | Notice::Usage(..)
            | Notice::Evicted(..) => {}
        }
    }

    fn send_request(&mut self, server: usize, kind: Kind, job: u64, request: Request) {
        let peer = request.peer;
        let regions = self.scenario.regions;
        let is_near = self.server_of(peer) % regions == server % regions;
        match kind {
            Kind::Hints => self.coverage.hit("background", "hint_batch"),
            Kind::Drain => self.coverage.hit("background", "drain_sent"),
            Kind::Forwarding if is_near => self.coverage.hit("regions", "relayed"),
            Kind::Forwarding => self.coverage.hit("regions", "forwarded"),
            _ => {}
        }
        let timeout_us = match (kind, self.scenario.repair) {
            (Kind::AntiEntropy | Kind::Inheritance, Some(repair)) => repair.timeout_us,
            _ => PEER_TIMEOUT_US,
        };
        let epoch = match request.lane {
            Lane::Prompt(epoch) => epoch,
            _ => self.servers[server].view.ordinal(),
        };
        let number = self.next_number();
        self.ask_peer_within(timeout_us, server, number, peer, epoch, request.operations);
        let asked = Asked {
            kind,
            job,
            peer,
            sent_us: self.now_us,
        };
        self.servers[server].background.asked.insert(number, asked);
    }

    fn act(&mut self, server: usize, kind: Kind, job: u64, action: Action) {
        let outcome = match action {
            Action::Ask(request) if self.server_of(request.peer) == server => {
                Outcome::Answers(self.evict_locally(server, request), 0)
            }
            Action::Ask(_) if self.options.fault.is(RepairFault::EvictedLocally) => Outcome::Done,
            Action::Ask(request) => return self.send_request(server, kind, job, request),
            Action::Write(mutations) => Outcome::Answers(self.write_for(server, mutations), 0),
            Action::Merge(tasks, _) => {
                let mutations = tasks.into_iter().map(Mutation::Task).collect();
                Outcome::Answers(self.write_for(server, mutations), 0)
            }
            Action::Maintain(work, _) => Outcome::Maintained(self.maintain(server, work)),
            Action::Read => {
                self.with_worker(server, kind, |worker, node| worker.read(&node.local, job));
                Outcome::Done
            }
            // Simulated nodes coordinate no Paxos rounds, and record no reads.
            Action::Settle(_) => Outcome::Done,
            Action::AskReads(..) => Outcome::Reads(Vec::new()),
            Action::Erase(position) => {
                // A real erasure leaves no log that a crash could tear.
                let store = &self.servers[server].store;
                store.sync().expect("a store in memory does not fail");
                store.pin();
                Outcome::Erased(position.is_empty().then(|| Bytes::from("half")))
            }
            Action::Probe(mut nodes) => {
                nodes.retain(|node| {
                    let peer = self.server_of(*node);
                    let fate = self.network.fate(Link::Peer(server, peer));
                    self.servers[peer].is_running() && !fate.copies.is_empty()
                });
                Outcome::Reached(nodes)
            }
        };
        self.end_job(server, kind, job, outcome);
    }

    /// Decides a worker's mutations.
    pub(crate) fn write_for(&mut self, server: usize, mutations: Vec<Mutation>) -> Vec<Answer> {
        let mut is_durable = false;
        for mutation in &mutations {
            let Mutation::Task(task) = mutation else {
                continue;
            };
            self.record_task(task);
            match task {
                Task::Note { durable, .. } => is_durable |= durable,
                Task::Copied { .. } => self.record_copied(server),
                // Data that only the corrupt copy held is gone.
                Task::Restore { .. } | Task::RestoreSiblings { .. } => self.oracle.moved(),
                _ => {}
            }
        }
        let epoch = self.servers[server].view.ordinal();
        let mut pieces = Pieces::new(mutations);
        let mut all = Vec::new();
        while let Some(piece) = pieces.next(self.scenario.turn()) {
            let piece: Vec<_> = piece.into_iter().map(|one| (epoch, one)).collect();
            let (answers, _) = self.decide_writes(server, &piece);
            self.log(|| format!("s{server} applies {piece:?}: {answers:?}"));
            all.extend(answers);
        }
        if is_durable {
            let synced = self.servers[server].store.sync();
            synced.expect("a store in memory does not fail");
        }
        all
    }
}
