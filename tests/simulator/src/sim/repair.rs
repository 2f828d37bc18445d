//! Anti-entropy, purging and the inheritance of marks on simulated nodes, driven as the server
//! drives them.

use super::background::Asked;
use super::scenario::Micros;
use super::server::{Server, State};
use super::world::{Event, World};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::anti_entropy::{Action, AntiEntropy, Local, Scope};
use annulet_replica::repair::digest::Digest;
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::repair::inheritance::Inheritance;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::repair::marks::{Loss, RangeMarks};
use annulet_replica::rules::{Decided, Mutation, Task};
use annulet_replica::storage::{Family, Store};
use rand::Rng;

/// How often a node that does not serve yet checks whether it does.
const POLL_US: Micros = 20_000;

/// More than any clock is off in the quiet phase, once its client has had a reply.
const SKEW_MS: u64 = 1_000;

/// The background tasks of one node. They are in memory only.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    logic: AntiEntropy,
    started_us: Micros,
    /// The requests of each loop's comparison that are neither answered nor timed out.
    unanswered: [usize; 2],
}

/// The next step of a task. Other events can come between a decision and its write.
#[derive(Debug)]
pub(crate) enum RepairStep {
    Decide(Scope),
    Merge(Scope, Vec<Task>),
    Maintain(Scope, Maintenance),
}

impl Server {
    /// Loads the marks and fingerprints at a start. A `loss` begins a recovery.
    pub(crate) fn open_ranges(&mut self, loss: Option<Loss>) {
        self.marks = RangeMarks::load(&self.store).expect("metadata is never corrupt here");
        let mut batch;
        (self.fingerprints, batch) = Fingerprints::load(&self.store);
        batch.extend(loss.map(|loss| self.marks.begin_recovery(loss)));
        let written = self.store.write(batch).and_then(|()| self.store.sync());
        written.expect("a store in memory does not fail");
    }

    /// Updates the fingerprints. Checkpoints are frequent and take one range at a time, so that
    /// crashes interrupt them.
    pub(crate) fn index(&self, decided: &mut Decided, now_ms: u64) {
        decided.index(&self.fingerprints, &self.view);
        if !decided.replaced.is_empty() && now_ms.is_multiple_of(4) {
            self.fingerprints.checkpoint(1, &mut decided.batch);
        }
    }

    /// The token ranges that must be cleared, or inherit their marks, before they are streamed.
    pub(crate) fn unstreamable(&self) -> Vec<OwnershipChange> {
        let inheritance = Inheritance::of(&self.replica, &self.view, &self.marks);
        let pending = inheritance.iter().flat_map(Inheritance::pending);
        self.unready.iter().cloned().chain(pending).collect()
    }
}

impl World {
    /// Compares the fingerprints that a starting node loads with a full scan of its store.
    pub(crate) fn check_stored_fingerprints(&mut self, server: usize) {
        let store = &self.servers[server].store;
        let records = store.entries(Family::Records);
        let mut wrong = Fingerprints::load(store).0.mismatches(&records);
        // A node cannot know of a flipped bit before it reads the record.
        let corrupt = records
            .iter()
            .filter(|(key, entry)| Digest::of(key, entry).is_err());
        for (_, bucket, _) in corrupt.filter_map(|(key, _)| parse_storage_key(key)) {
            wrong.retain(|range| range.bucket != bucket);
        }
        if !wrong.is_empty() {
            let why = format!("node {server} loads stale fingerprints of {wrong:?}");
            self.oracle.fail("fingerprints", why);
        }
    }

    /// Starts anti-entropy on a node that has just started.
    pub(crate) fn begin_repair(&mut self, server: usize) {
        let Some(repair) = self.scenario.repair else {
            return;
        };
        let at = &mut self.servers[server];
        at.tasks = Tasks {
            logic: AntiEntropy::new(repair.timing),
            started_us: self.now_us,
            ..Tasks::default()
        };
        // A reply from before the crash could complete a quorum with votes cast after the merge.
        let wait_ms = match at.marks.loss() {
            Some(Loss::Synced) => self.scenario.timeout_ms_max + 1,
            Some(Loss::Async) | None => 0,
        };
        // In one region, the second loop only sleeps.
        for scope in Scope::ALL.into_iter().take(self.scenario.regions) {
            self.repair_after(wait_ms * 1_000, server, RepairStep::Decide(scope));
        }
    }

    fn repair_after(&mut self, least_us: Micros, server: usize, step: RepairStep) {
        let delay_us = least_us + self.rng.random_range(1..=self.scenario.service_us_max);
        let life = self.servers[server].life;
        let step = Box::new(step);
        self.schedule(delay_us, Event::Repair { server, life, step });
    }

    pub(crate) fn repair_step(&mut self, server: usize, life: u32, step: RepairStep) {
        let at = &self.servers[server];
        if at.life != life || at.state != State::Up {
            return;
        }
        if at.stalled_until_us.max(at.throttled_until_us) > self.now_us || !at.has_begun() {
            return self.repair_after(POLL_US, server, step);
        }
        let scope = match step {
            RepairStep::Decide(scope) => scope,
            RepairStep::Merge(scope, tasks) => {
                tasks.iter().for_each(|task| self.record_task(task));
                let epoch = self.servers[server].view.ordinal();
                let tasks = tasks.into_iter().map(|task| (epoch, Mutation::Task(task)));
                let tasks: Vec<_> = tasks.collect();
                let (answers, _) = self.decide_writes(server, &tasks);
                self.log(|| format!("s{server} merges {tasks:?}: {answers:?}"));
                let logic = &mut self.servers[server].tasks.logic;
                logic.handle_merged(scope, Some(&answers));
                scope
            }
            RepairStep::Maintain(scope, work) => {
                let progress = self.maintain(server, work);
                self.servers[server]
                    .tasks
                    .logic
                    .handle_progress(scope, progress);
                scope
            }
        };
        self.decide_repair(server, scope);
    }

    fn decide_repair(&mut self, server: usize, scope: Scope) {
        let (wait_ms, step) = match self.with_local(server, |logic, local| logic.next(scope, local))
        {
            Action::Ask(requests) => {
                self.servers[server].tasks.unanswered[scope as usize] = requests.len();
                return self.ask_replicas(server, requests, |peer| Asked::Comparison(scope, peer));
            }
            Action::Merge(tasks) => (0, RepairStep::Merge(scope, tasks)),
            Action::Maintain(work) => (0, RepairStep::Maintain(scope, work)),
            Action::Sleep(ms) => (ms, RepairStep::Decide(scope)),
        };
        self.repair_after(wait_ms * 1_000, server, step);
    }

    pub(crate) fn with_local<T>(
        &mut self,
        server: usize,
        work: impl FnOnce(&mut AntiEntropy, &Local<'_, super::wal::LoggedStore>) -> T,
    ) -> T {
        // A strong write that outlives the grace period may end with an unknown outcome. The final
        // operations must succeed, so nothing as recent as they are is closed.
        let latest_ms = self.settling.over_ms.map_or(u64::MAX, |ms| ms - SKEW_MS);
        let now_ms = self.server_ms(server).min(latest_ms);
        let mut logic = std::mem::take(&mut self.servers[server].tasks.logic);
        let at = &self.servers[server];
        let local = Local {
            replica: &at.replica,
            store: &at.store,
            context: at.context(now_ms),
            fingerprints: &at.fingerprints,
            takes_values: !at.disk_full,
            mono_ms: (self.now_us - at.tasks.started_us) / 1_000,
        };
        let result = work(&mut logic, &local);
        self.servers[server].tasks.logic = logic;
        result
    }

    fn ask_replicas(
        &mut self,
        server: usize,
        requests: Vec<(NodeId, Vec<Operation>)>,
        asked: impl Fn(NodeId) -> Asked,
    ) {
        let timeout_us = self.scenario.repair.map_or(0, |repair| repair.timeout_us);
        for (peer, operations) in requests {
            let number = self.next_number();
            let epoch = self.servers[server].view.ordinal();
            self.ask_peer_within(timeout_us, server, number, peer, epoch, operations);
            let background = &mut self.servers[server].background;
            background.asked.insert(number, asked(peer));
        }
    }

    /// A replica has answered a comparison. `None`: the request timed out.
    pub(crate) fn compared(
        &mut self,
        server: usize,
        scope: Scope,
        peer: NodeId,
        answers: Option<Vec<Answer>>,
    ) {
        self.with_local(server, |logic, local| {
            logic.handle_answers(scope, local, peer, answers);
        });
        let unanswered = &mut self.servers[server].tasks.unanswered[scope as usize];
        *unanswered -= 1;
        if *unanswered == 0 {
            self.repair_after(0, server, RepairStep::Decide(scope));
        }
    }

    /// Does one step of maintenance. New marks are synced before they take effect.
    pub(crate) fn maintain(&mut self, server: usize, work: Maintenance) -> Progress {
        let at = &self.servers[server];
        let context = at.context(self.server_ms(server));
        let submitted = work.clone();
        let done = at
            .replica
            .maintain(&at.store, context, &at.fingerprints, work);
        let done = done.expect("a store in memory does not fail");
        self.record_maintenance(server, &submitted, &done);
        let at = &mut self.servers[server];
        if !done.batch.is_empty() {
            let written = at.store.write(done.batch);
            written.expect("a store in memory does not fail");
        }
        if let Some(marks) = done.marks {
            at.store.sync().expect("a store in memory does not fail");
            at.marks = marks;
        }
        at.background.shared.record_corrupt(&done.progress.corrupt);
        done.progress
    }
}
