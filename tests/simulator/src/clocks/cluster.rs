//! Nodes with their own clocks. Messages between them take no time.

use super::{DAY_MS, Fault, MINUTE_MS, MODES};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::features;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use annulet_protocol::limits::GRACE_MS_MIN;
use annulet_protocol::message::{Answer, Operation, Written};
use annulet_protocol::time::node::NodeClock;
use annulet_protocol::time::{Now, Sample};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_replica::repair::anti_entropy::{Action, AntiEntropy, Due, Local, Scope};
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::repair::sweep::{Found, Sweep};
use annulet_replica::rules::{Demand, Mutation, Replica, RequestContext, Task};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Family, Store};
use annulet_ring::cluster::Plan;
use annulet_ring::peers::heartbeat::INTERVAL_MS;
use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

const IN_MEMORY: &str = "a store in memory does not fail";

pub(super) struct Cluster {
    pub(super) view: Arc<View>,
    pub(super) nodes: Vec<Node>,
    pub(super) true_ms: u64,
    pub(super) rng: ChaCha8Rng,
    pub(super) fault: Option<Fault>,
}

pub(super) struct Node {
    pub(super) skew_ms: i64,
    /// It reaches no other node, but clients reach it.
    pub(super) is_cut_off: bool,
    pub(super) marks: RangeMarks,
    /// When it started, by true time. `None`: it is down.
    started_ms: Option<u64>,
    clock: NodeClock,
    stored_safe_ms: Option<u64>,
    replica: Replica,
    store: MemoryStore,
    fingerprints: Fingerprints,
    anti_entropy: AntiEntropy,
}

pub(super) fn bucket_of(mode: Mode) -> u32 {
    mode as u32 + 1
}

pub(super) fn key_bytes(key: usize) -> Bytes {
    format!("key {key}").into()
}

impl Cluster {
    pub(super) fn new(seed: u64, count: usize, fault: Option<Fault>) -> Self {
        let view = Arc::new(first_view(seed, count));
        let mono_ms = 0;
        let wall_ms = 1_700_000_000_000;
        let node = |id: &NodeId| Node {
            skew_ms: 0,
            is_cut_off: false,
            marks: RangeMarks::default(),
            started_ms: None,
            clock: NodeClock::new(None, Now::new(mono_ms, wall_ms)),
            stored_safe_ms: None,
            replica: Replica::new(*id, Incarnation::default()),
            store: MemoryStore::default(),
            fingerprints: Fingerprints::default(),
            anti_entropy: AntiEntropy::default(),
        };
        let mut cluster = Self {
            nodes: view.members.ids().iter().map(node).collect(),
            view,
            true_ms: wall_ms,
            rng: ChaCha8Rng::seed_from_u64(seed),
            fault,
        };
        (0..count).for_each(|node| cluster.start(node));
        cluster.wait(2 * INTERVAL_MS);
        cluster
    }

    /// Starts a node, unless it is running.
    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].started_ms.is_none() {
            let now = self.now(node);
            let at = &mut self.nodes[node];
            at.started_ms = Some(self.true_ms);
            at.clock = NodeClock::new(at.stored_safe_ms, now);
            at.replica.incarnation = Incarnation(self.rng.random());
            at.anti_entropy = AntiEntropy::default();
            self.send_heartbeats(node);
        }
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.nodes[node].started_ms = None;
    }

    /// Lets time pass, in which the nodes do their background work.
    pub(super) fn wait(&mut self, ms: u64) {
        let until_ms = self.true_ms + ms;
        while (self.true_ms + 1).next_multiple_of(INTERVAL_MS) <= until_ms {
            self.true_ms = (self.true_ms + 1).next_multiple_of(INTERVAL_MS);
            for node in 0..self.nodes.len() {
                if self.nodes[node].started_ms.is_some() {
                    self.send_heartbeats(node);
                    if self.true_ms.is_multiple_of(MINUTE_MS) {
                        self.sweep(node);
                    }
                    self.repair(node);
                }
            }
        }
        self.true_ms = until_ms;
    }

    pub(super) fn index(&self, id: NodeId) -> usize {
        self.view.place(id).expect("no node leaves")
    }

    /// The time that a node puts in its replies.
    pub(super) fn reported_ms(&self, node: usize) -> u64 {
        match self.fault {
            Some(Fault::OwnClockReported) => self.now(node).wall_ms,
            _ => self.context(node).now_ms,
        }
    }

    pub(super) fn safe_ms(&self, node: usize) -> u64 {
        self.context(node).safe_ms
    }

    /// A node's answer. `None`: it is down.
    pub(super) fn answer(&self, id: NodeId, operation: Operation) -> Option<Answer> {
        let node = self.index(id);
        let at = &self.nodes[node];
        let context = self.context(node);
        let epoch = self.view.ordinal();
        let rules = &at.replica;
        let store = &at.store;
        at.started_ms?;
        let mut read = match Demand::from(operation) {
            Demand::Change(mutation) => return self.decide(node, &[mutation]).pop(),
            Demand::Replicated => return Some(Answer::Written(Written::default())),
            Demand::Read(read) => rules.read(store, context, [(epoch, &read)]),
            Demand::ReadRegister(read) => rules.read_registers(store, context, [(epoch, &read)]),
            Demand::Repair(asked) => {
                rules.answer_repairs(store, context, &at.fingerprints, [(epoch, &asked)])
            }
            other => unreachable!("nothing sends {other:?}"),
        };
        read.answers.pop()
    }

    /// Drops the `lww` values of a node that would have expired by tomorrow.
    pub(super) fn drop_values_early(&self, node: usize) {
        let mut tasks = self.swept(node, self.true_ms + DAY_MS as u64).tasks;
        tasks.retain(|task| matches!(task, Task::Expire { .. }));
        self.apply(node, tasks);
    }

    /// How many values a node lacks that have not expired.
    pub(super) fn dropped_early(&self, node: usize) -> usize {
        self.swept(node, self.true_ms).dropped_early.len()
    }

    /// Whether any node has a record of this key, in any bucket.
    pub(super) fn holds(&self, key: usize) -> bool {
        let nodes = self.nodes.iter();
        let mut all = nodes.flat_map(|at| at.store.entries(Family::Records));
        all.any(|(stored, _)| stored.ends_with(&key_bytes(key)))
    }

    /// The highest `closed` mark.
    pub(super) fn closed_ms(&self) -> u64 {
        let marks = |at: &Node| MODES.map(|mode| at.marks.at(bucket_of(mode), KeyHash(0)).closed);
        self.nodes
            .iter()
            .flat_map(marks)
            .max()
            .map_or(0, Stamp::millis)
    }

    fn now(&self, node: usize) -> Now {
        let at = &self.nodes[node];
        Now::new(
            at.started_ms.map_or(0, |ms| self.true_ms - ms),
            self.true_ms.saturating_add_signed(at.skew_ms),
        )
    }

    fn context(&self, node: usize) -> RequestContext<'_> {
        let time = self.nodes[node].clock.time();
        let now = self.now(node);
        let follows = self.fault == Some(Fault::PurgeFollowsJump) && time.is_confirmed;
        let now_ms = time.now_ms(now);
        RequestContext {
            now_ms,
            safe_ms: if follows { now_ms } else { time.safe_ms(now) },
            started_ms: 0,
            stamp: Stamp::at(now_ms),
            clock_trusted: !time.is_skewed(),
            time_confirmed: time.was_confirmed(),
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: &self.nodes[node].marks,
        }
    }

    fn reaches(&self, node: usize, peer: usize) -> bool {
        let is_connected = |at: &Node| at.started_ms.is_some() && !at.is_cut_off;
        node != peer && is_connected(&self.nodes[node]) && is_connected(&self.nodes[peer])
    }

    fn send_heartbeats(&mut self, node: usize) {
        let now = self.now(node);
        let count = self.nodes.len();
        for peer in 0..count {
            if self.reaches(node, peer) {
                let at = &self.nodes[peer];
                let theirs = self.now(peer);
                let id = at.replica.node;
                let safe_ms = at.clock.time().reported_safe_ms(theirs);
                let wall = Sample {
                    time_ms: theirs.wall_ms,
                    took_ms: 0,
                };
                self.nodes[node].clock.handle_sample(id, wall, safe_ms, now);
            }
        }
        let at = &mut self.nodes[node];
        at.clock.evaluate(count - 1, now);
        at.stored_safe_ms = at.clock.time().stored_safe_ms(now);
    }

    fn swept(&self, node: usize, safe_ms: u64) -> Found {
        let found = Sweep::default().step(&self.nodes[node].store, &self.view, safe_ms);
        found.expect(IN_MEMORY)
    }

    fn sweep(&self, node: usize) {
        let time = self.nodes[node].clock.time();
        let now = self.now(node);
        let safe_ms = match self.fault {
            Some(Fault::UnconfirmedSweep) if !time.was_confirmed() => now.wall_ms,
            Some(Fault::SweepFollowsJump) if time.is_confirmed => time.now_ms(now),
            _ => time.safe_ms(now),
        };
        let found = self.swept(node, safe_ms);
        for key in &found.dropped_early {
            self.nodes[node].fingerprints.record_corrupt(key);
        }
        self.apply(node, found.tasks);
    }

    fn apply(&self, node: usize, tasks: Vec<Task>) -> Vec<Answer> {
        self.decide(node, &Vec::from_iter(tasks.into_iter().map(Mutation::Task)))
    }

    fn decide(&self, node: usize, mutations: &[Mutation]) -> Vec<Answer> {
        let at = &self.nodes[node];
        let epoch = self.view.ordinal();
        let mutations = mutations.iter().map(|mutation| (epoch, mutation));
        let decided = at.replica.decide(&at.store, self.context(node), mutations);
        let mut decided = decided.expect(IN_MEMORY);
        decided.index(&at.fingerprints, &self.view);
        at.store.write(decided.batch).expect(IN_MEMORY);
        decided.answers
    }

    /// Runs a node's anti-entropy until it sleeps.
    fn repair(&mut self, node: usize) {
        let mut logic = std::mem::take(&mut self.nodes[node].anti_entropy);
        loop {
            let at = &self.nodes[node];
            let context = self.context(node);
            let local = Local {
                replica: &at.replica,
                store: &at.store,
                context,
                fingerprints: &at.fingerprints,
                takes_values: true,
                mono_ms: self.now(node).mono_ms,
            };
            match logic.next(Scope::Region, &local) {
                Action::Ask(requests) => {
                    for (peer, operations) in requests {
                        let answers = operations.into_iter().map(|one| self.answer(peer, one));
                        let is_reached = self.reaches(node, self.index(peer));
                        let answers = if is_reached { answers.collect() } else { None };
                        logic.handle_answers(Scope::Region, &local, peer, answers);
                    }
                }
                Action::Merge(tasks) => {
                    logic.handle_merged(Scope::Region, Some(&self.apply(node, tasks)));
                }
                Action::Maintain(work) => {
                    logic.handle_progress(Scope::Region, self.maintain(node, work));
                }
                Action::Sleep(_) => break,
            }
        }
        let mut scan = logic.take_due().map(Due::scan);
        while let Some(work) = scan {
            let progress = self.maintain(node, work);
            logic.restore(progress.dropped_early);
            scan = progress.rest;
        }
        self.nodes[node].anti_entropy = logic;
    }

    fn maintain(&mut self, node: usize, work: Maintenance) -> Progress {
        let at = &self.nodes[node];
        let context = self.context(node);
        let done = at
            .replica
            .maintain(&at.store, context, &at.fingerprints, work);
        let mut done = done.expect(IN_MEMORY);
        at.store.write(done.batch).expect(IN_MEMORY);
        if let Some(marks) = done.marks {
            self.nodes[node].marks = marks;
        }
        if self.fault == Some(Fault::DroppedValueIgnored) {
            done.progress.dropped_early.clear();
        }
        done.progress
    }
}

/// One partition, and a bucket of each mode with the shortest grace period.
fn first_view(seed: u64, count: usize) -> View {
    let bucket = |mode| Bucket {
        mode,
        ..Bucket::new(bucket_of(mode), &mode.to_string())
    };
    let plan = Plan {
        cluster: ClusterId::default(),
        name: "simulated".into(),
        seed,
        epoch: 1,
        value_bytes_max: 1 << 10,
        partitions: 1,
        list_length: count.min(3),
        members: (0..count)
            .map(|index| crate::sim::member(index, 1))
            .collect(),
        buckets: MODES.map(bucket).into(),
    };
    let mut view = plan.view().expect("the plan is valid");
    view.tip.features.set_level(features::SUPPORTED);
    for mode in MODES {
        view.tip
            .features
            .set_grace_ms(bucket_of(mode), GRACE_MS_MIN);
    }
    annulet_ring::metadata::begin(view)
}
