//! Runs the shipped replica code on one key.
//!
//! A replica's state is interned as a [`Node`], so the code runs once for each distinct input and a
//! search only handles small numbers. The replicas are interchangeable, so each runs as node 1.

use crate::mixed::Mixed;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::{RangeId, RangeState, Ranges, RepairAnswer, RepairQuestion};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::repair::anti_entropy::{Action, AntiEntropy, Local, Scope};
use annulet_replica::repair::corruption::CorruptionRepair;
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::repair::marks::{Marks, RangeMarks};
use annulet_replica::rules::{Demand, Mutation, Replica, RequestContext};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Change, Family, Store};
use annulet_ring::cluster::Plan;
use bytes::Bytes;
use std::collections::HashMap;

pub(crate) const BUCKET: u32 = 1;
pub(crate) const KEY: Bytes = Bytes::from_static(b"k");
/// The clock of every replica. It is later than all writes, so any of them can arrive late.
pub(crate) const NOW_MS: u64 = 200;
const OWN: NodeId = NodeId(1);
const RANGE: RangeId = RangeId {
    bucket: BUCKET,
    partition: 0,
};
const CORRUPT: Bytes = Bytes::from_static(&[0xff]);
const RELIABLE: &str = "the in-memory store does not fail";

pub(crate) type Memo<K, V> = HashMap<K, V, Mixed>;

/// The state of one replica. The default has no record and no marks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Node(u16);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Stored {
    entry: Option<Bytes>,
    /// The entry that the fingerprints describe. Corruption changes the entry but not this.
    indexed: Option<Bytes>,
    marks: Marks,
}

/// A replica, ready to run.
struct Running {
    store: MemoryStore,
    fingerprints: Fingerprints,
    marks: RangeMarks,
}

/// All replica states found so far, and the transitions between them.
pub(crate) struct Replicas {
    pub(super) rules: Replica,
    is_faulty: bool,
    view: View,
    key: Bytes,
    states: Vec<(Stored, RangeState)>,
    numbers: Memo<Stored, Node>,
    marked: Memo<(Node, Marks), Node>,
    scanned: Memo<Node, Node>,
    detected: Memo<Node, Node>,
    pulled: Memo<(Node, Node), (Node, Stamp)>,
}

impl Replicas {
    pub(crate) fn new(mode: Mode) -> Self {
        let view = view(mode);
        let mut replicas = Self {
            rules: Replica::new(OWN, Incarnation([1; 16])),
            key: storage_key(view.hash(BUCKET, &KEY), BUCKET, &KEY),
            is_faulty: false,
            view,
            states: Vec::new(),
            numbers: Memo::default(),
            marked: Memo::default(),
            scanned: Memo::default(),
            detected: Memo::default(),
            pulled: Memo::default(),
        };
        replicas.intern(Stored::default());
        replicas
    }

    #[cfg(feature = "faults")]
    pub(crate) fn with_fault(mut self, fault: Option<annulet_replica::rules::Fault>) -> Self {
        (self.rules.fault, self.is_faulty) = (fault, fault.is_some());
        self
    }

    /// Whether the replicas have a deliberate bug. Convergence is then not checked, so that a trace
    /// ends at the harm that the bug does to data.
    pub(crate) fn is_faulty(&self) -> bool {
        self.is_faulty
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    pub(crate) fn marks(&self, node: Node) -> Marks {
        self.stored(node).marks
    }

    pub(crate) fn is_empty(&self, node: Node) -> bool {
        self.stored(node).entry.is_none()
    }

    /// The state that the replica reports to its peers.
    pub(super) fn reported(&self, node: Node) -> RangeState {
        self.states[usize::from(node.0)].1
    }

    /// Answers a request. The caller remembers the result.
    pub(crate) fn send(&mut self, node: Node, operation: Operation) -> (Node, Answer) {
        let running = self.start(self.stored(node));
        let answer = self.answer(&running, operation.into());
        (self.stop(node, &running), answer)
    }

    pub(super) fn mark(&mut self, node: Node, marks: Marks) -> Node {
        if let Some(after) = self.marked.get(&(node, marks)) {
            return *after;
        }
        let stored = self.stored(node).clone();
        let after = self.intern(Stored { marks, ..stored });
        *self.marked.entry((node, marks)).or_insert(after)
    }

    /// Scans the range, which purges the dead records below the floor.
    pub(super) fn scan(&mut self, node: Node) -> Node {
        if let Some(after) = self.scanned.get(&node) {
            return *after;
        }
        let running = self.start(self.stored(node));
        self.run_scan(&running);
        let after = self.stop(node, &running);
        *self.scanned.entry(node).or_insert(after)
    }

    /// Runs one pass of anti-entropy against one peer. Also returns the timestamp up to which that
    /// counts as a merge of the peer's records.
    pub(super) fn pull(&mut self, node: Node, peer: Node) -> (Node, Stamp) {
        if let Some(pulled) = self.pulled.get(&(node, peer)) {
            return *pulled;
        }
        let running = self.start(self.stored(node));
        let merged = self.run_pass(&running, &self.start(self.stored(peer)));
        let after = self.stop(node, &running);
        *self.pulled.entry((node, peer)).or_insert((after, merged))
    }

    /// Makes the stored record unreadable.
    pub(super) fn corrupt(&mut self, node: Node) -> Node {
        let entry = Some(CORRUPT);
        let stored = self.stored(node).clone();
        self.intern(Stored { entry, ..stored })
    }

    /// The replica finds its record corrupt, and scans the range again.
    pub(super) fn detect(&mut self, node: Node) -> Node {
        if let Some(after) = self.detected.get(&node) {
            return *after;
        }
        let running = self.start(self.stored(node));
        running.fingerprints.record_corrupt(&self.key);
        let after = self.stop(node, &running);
        *self.detected.entry(node).or_insert(after)
    }

    /// Replaces a corrupt record, given the two other replicas' answers to a read.
    pub(super) fn restore(&mut self, node: Node, answers: [Answer; 2]) -> Node {
        let mut repair = CorruptionRepair::new(0);
        repair.record(self.key.clone(), 0);
        let inquiry = repair.due(&self.view, OWN, 0).expect("it is due at once");
        let answers = inquiry.replicas.iter().copied().zip(answers).collect();
        let task = repair.handle_answers(&self.view, OWN, &inquiry, answers);
        let task = task.expect("both other replicas have answered");
        let running = self.start(self.stored(node));
        self.answer(&running, Demand::Change(Mutation::Task(task)));
        self.stop(node, &running)
    }

    fn stored(&self, node: Node) -> &Stored {
        &self.states[usize::from(node.0)].0
    }

    fn intern(&mut self, stored: Stored) -> Node {
        if let Some(node) = self.numbers.get(&stored) {
            return *node;
        }
        let node = Node(u16::try_from(self.states.len()).expect("scenarios are small"));
        let question = RepairQuestion::Ranges(Ranges {
            partitions: 1,
            ranges: vec![RANGE],
        });
        let reported = match self.answer(&self.start(&stored), Demand::Repair(question)) {
            Answer::Repair(RepairAnswer::States(answer)) => answer.states[0],
            _ => None,
        };
        let reported = reported.expect("a current replica reports its state");
        self.states.push((stored.clone(), reported));
        *self.numbers.entry(stored).or_insert(node)
    }

    fn start(&self, stored: &Stored) -> Running {
        let mut running = Running {
            store: MemoryStore::default(),
            fingerprints: Fingerprints::default(),
            marks: RangeMarks::default(),
        };
        let put = |store: &MemoryStore, entry: &Option<Bytes>| {
            let put = |entry| Change::Put(Family::Records, self.key.clone(), entry);
            let batch = entry.iter().cloned().map(put).collect();
            store.write(batch).expect(RELIABLE);
        };
        // Without marks, the scan only builds the fingerprints.
        put(&running.store, &stored.indexed);
        self.run_scan(&running);
        put(&running.store, &stored.entry);
        let token_range = KeyHash::token_range(0, 1);
        let marks = stored.marks;
        running
            .marks
            .set(BUCKET, token_range, marks, &mut Vec::new());
        running
    }

    /// The state of a replica that was started from `before`.
    fn stop(&mut self, before: Node, running: &Running) -> Node {
        let entry = running.store.entries(Family::Records).pop();
        let entry = entry.map(|(_, entry)| entry);
        let fingerprint = running.fingerprints.totals(1, RANGE).map(|t| t.fingerprint);
        let stored = self.stored(before).clone();
        let is_same = entry == stored.entry && fingerprint == self.reported(before).fingerprint;
        let indexed = if is_same {
            stored.indexed
        } else {
            entry.clone()
        };
        self.intern(Stored {
            entry,
            indexed,
            marks: stored.marks,
        })
    }

    fn context<'a>(&'a self, running: &'a Running) -> RequestContext<'a> {
        RequestContext {
            now_ms: NOW_MS,
            safe_ms: NOW_MS,
            started_ms: 0,
            stamp: Stamp::at(NOW_MS),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: &running.marks,
        }
    }

    fn answer(&self, running: &Running, demand: Demand) -> Answer {
        let rules = &self.rules;
        let context = self.context(running);
        let epoch = self.view.ordinal();
        let store = &running.store;
        let fingerprints = &running.fingerprints;
        let mut answers = match demand {
            Demand::Change(mutation) => {
                let decided = rules.decide(store, context, [(epoch, &mutation)]);
                let mut decided = decided.expect(RELIABLE);
                decided.index(fingerprints, context.view);
                store.write(decided.batch).expect(RELIABLE);
                decided.answers
            }
            Demand::Read(read) => rules.read(store, context, [(epoch, &read)]).answers,
            Demand::ReadRegister(read) => {
                let reads = [(epoch, &read)];
                rules.read_registers(store, context, reads).answers
            }
            Demand::Repair(question) => {
                let asked = [(epoch, &question)];
                let read = rules.answer_repairs(store, context, fingerprints, asked);
                read.answers
            }
            other => unreachable!("the models do not send {other:?}"),
        };
        answers.pop().expect("each request has an answer")
    }

    fn run_scan(&self, running: &Running) {
        let scan = Maintenance::Scan {
            partitions: 1,
            ranges: [RANGE].into(),
        };
        let store = &running.store;
        let fingerprints = &running.fingerprints;
        let context = self.context(running);
        let done = self.rules.maintain(store, context, fingerprints, scan);
        store.write(done.expect(RELIABLE).batch).expect(RELIABLE);
    }

    /// `peer` answers for both other replicas, so the `merged` mark that the pass proposes is the
    /// one that this peer allows. Scans and changes of marks are separate steps of the models.
    fn run_pass(&self, own: &Running, peer: &Running) -> Stamp {
        let local = Local {
            replica: &self.rules,
            store: &own.store,
            context: self.context(own),
            fingerprints: &own.fingerprints,
            takes_values: true,
            mono_ms: 0,
        };
        let mut logic = AntiEntropy::default();
        loop {
            match logic.next(Scope::Region, &local) {
                Action::Ask(requests) => {
                    for (node, operations) in requests {
                        let answer = |operation: Operation| self.answer(peer, operation.into());
                        let answers = operations.into_iter().map(answer).collect();
                        logic.handle_answers(Scope::Region, &local, node, Some(answers));
                    }
                }
                Action::Merge(tasks) => {
                    let merge = |task| self.answer(own, Demand::Change(Mutation::Task(task)));
                    let answers: Vec<_> = tasks.into_iter().map(merge).collect();
                    logic.handle_merged(Scope::Region, Some(&answers));
                }
                Action::Maintain(Maintenance::Mark { changes, .. }) => {
                    return changes[0].marks.merged;
                }
                Action::Maintain(_) => logic.handle_progress(Scope::Region, Progress::default()),
                Action::Sleep(_) => return Stamp::default(),
            }
        }
    }
}

/// Three nodes that replicate the one partition of one bucket.
fn view(mode: Mode) -> View {
    let member = |id: u64| Member {
        id: NodeId(id),
        address: format!("node-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([1; 16]),
        name: "model".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1 << 10,
        partitions: 1,
        list_length: 3,
        members: (1..=3).map(member).collect(),
        buckets: vec![Bucket {
            mode,
            ..Bucket::new(BUCKET, "model")
        }],
    };
    plan.view().expect("the plan is valid")
}
