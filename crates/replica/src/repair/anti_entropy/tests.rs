//! Tests of anti-entropy over direct calls. Nodes 1, 2 and 3 replicate one partition; 4 is spare.

mod backlog;
mod comparison;
mod depth;
mod future;
mod groups;
mod holders;
mod idle;
mod pacing;
mod proof;
mod purge;
mod recovery;
mod regions;
mod size_limit;

use super::*;
use crate::repair::inheritance::Inheritance;
use crate::repair::marks::{Loss, Marks, RangeMarks};
use crate::rules::{Demand, FullQuota, Mutation};
use crate::storage::Family;
use crate::storage::memory::MemoryStore;
use crate::testing::three_of_four;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Durability, Mode};
use annulet_protocol::codec;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Read, RefusalKind, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::register::message::{Accept, Prepare, Promise, ReadRegister};
use annulet_protocol::register::{Change, Condition, NewValue, Register, Turn};
use annulet_protocol::repair::{Forwarding, RepairAnswer, RepairQuestion};
use annulet_protocol::siblings::message::{AssignDot, Merge};
use annulet_protocol::siblings::{self, Siblings};
use annulet_protocol::view::View;
use bytes::Bytes;

const LWW: u32 = 1;
const SIBLINGS: u32 = 2;
const STRONG: u32 = 3;
const ASYNC: u32 = 4;
const GRACE_MS: u64 = 60_000;
const REPLICAS: [u64; 3] = [1, 2, 3];

struct Node {
    replica: Replica,
    store: MemoryStore,
    marks: RangeMarks,
    fingerprints: Fingerprints,
    logic: AntiEntropy,
    is_up: bool,
    /// The node does not support the questions about pending writes and versions.
    is_outdated: bool,
    takes_values: bool,
    full_quotas: Vec<FullQuota>,
    started_ms: u64,
    /// The forwarding backlog that the node reports.
    forwarding: Vec<Forwarding>,
    /// The node's cross-region loop is waiting for a transfer.
    is_wan_busy: bool,
}

struct Cluster {
    view: View,
    nodes: BTreeMap<u64, Node>,
    now_ms: u64,
    sequence: u64,
    /// The encoded bytes of all anti-entropy questions and answers.
    traffic: usize,
    questions: Vec<RepairQuestion>,
    /// The bytes that the answers have read.
    read: u64,
    /// The bytes that scans have read.
    scanned: usize,
    /// The nodes are too slow to scan the ranges that are due.
    is_purge_stalled: bool,
}

impl Node {
    fn new(id: u64) -> Self {
        Self {
            replica: Replica::new(NodeId(id), Incarnation([id as u8; 16])),
            store: MemoryStore::default(),
            marks: RangeMarks::default(),
            fingerprints: Fingerprints::default(),
            logic: AntiEntropy::default(),
            is_up: true,
            is_outdated: false,
            takes_values: true,
            full_quotas: Vec::new(),
            started_ms: 0,
            forwarding: Vec::new(),
            is_wan_busy: false,
        }
    }

    fn context<'a>(&'a self, view: &'a View, now_ms: u64) -> RequestContext<'a> {
        RequestContext {
            now_ms,
            safe_ms: now_ms,
            started_ms: self.started_ms,
            stamp: Stamp::at(now_ms),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &self.full_quotas,
            view,
            unready: &[],
            marks: &self.marks,
        }
    }

    fn local<'a>(&'a self, view: &'a View, now_ms: u64) -> Local<'a, MemoryStore> {
        Local {
            replica: &self.replica,
            store: &self.store,
            context: self.context(view, now_ms),
            fingerprints: &self.fingerprints,
            takes_values: self.takes_values,
            mono_ms: now_ms,
        }
    }
}

impl Cluster {
    fn new() -> Self {
        let bucket = |number: u32, mode, durability| Bucket {
            mode,
            durability,
            ..Bucket::new(number, &number.to_string())
        };
        let mut view = three_of_four(vec![
            bucket(LWW, Mode::Lww, Durability::Group),
            bucket(SIBLINGS, Mode::Siblings, Durability::Group),
            bucket(STRONG, Mode::Strong, Durability::Group),
            bucket(ASYNC, Mode::Lww, Durability::Async),
        ]);
        for bucket in LWW..=ASYNC {
            view.tip.features.set_grace_ms(bucket, GRACE_MS);
        }
        Self {
            view,
            nodes: (1..=4).map(|id| (id, Node::new(id))).collect(),
            now_ms: 1_000_000_000,
            sequence: 0,
            traffic: 0,
            is_purge_stalled: false,
            questions: Vec::new(),
            read: 0,
            scanned: 0,
        }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn marks(&self, id: u64, bucket: u32) -> Marks {
        self.nodes[&id].marks.at(bucket, KeyHash(0))
    }

    /// The number of records on each replica.
    fn stored(&self) -> [usize; 3] {
        REPLICAS.map(|id| self.nodes[&id].store.entries(Family::Records).len())
    }

    fn decide(&self, id: u64, mutations: &[Mutation]) -> Vec<Answer> {
        let node = &self.nodes[&id];
        let epoch = self.view.ordinal();
        let context = node.context(&self.view, self.now_ms);
        let mutations = mutations.iter().map(|mutation| (epoch, mutation));
        let mut decided = node
            .replica
            .decide(&node.store, context, mutations)
            .unwrap();
        decided.index(&node.fingerprints, &self.view);
        node.store.write(decided.batch).unwrap();
        decided.answers
    }

    fn send(&self, id: u64, operation: Operation) -> Answer {
        let node = &self.nodes[&id];
        let epoch = self.view.ordinal();
        let rules = &node.replica;
        let store = &node.store;
        let context = node.context(&self.view, self.now_ms);
        let mut answers = match Demand::from(operation) {
            Demand::Change(mutation) => self.decide(id, &[mutation]),
            Demand::Read(read) => rules.read(store, context, [(epoch, &read)]).answers,
            Demand::ReadRegister(read) => {
                rules
                    .read_registers(store, context, [(epoch, &read)])
                    .answers
            }
            Demand::Repair(RepairQuestion::Pending(_) | RepairQuestion::Versions(_))
                if node.is_outdated =>
            {
                vec![self.send(id, Operation::Repair(RepairQuestion::Unknown))]
            }
            Demand::Repair(asked) => {
                let fingerprints = &node.fingerprints;
                rules
                    .answer_repairs(store, context, fingerprints, [(epoch, &asked)])
                    .answers
            }
            other => panic!("unexpected {other:?}"),
        };
        let mut answer = answers.pop().unwrap();
        if let Answer::Repair(RepairAnswer::States(states)) = &mut answer {
            states.forwarding.clone_from(&node.forwarding);
        }
        answer
    }

    fn ask(&mut self, id: u64, operations: Vec<Operation>) -> Option<Vec<Answer>> {
        self.nodes[&id].is_up.then(|| {
            self.traffic += codec::encode(&operations).len();
            for operation in &operations {
                if let Operation::Repair(question) = operation {
                    self.questions.push(question.clone());
                }
            }
            let answers: Vec<_> = operations.into_iter().map(|op| self.send(id, op)).collect();
            self.traffic += codec::encode(&answers).len();
            for answer in &answers {
                if let Answer::Repair(answer) = answer {
                    self.read += answer.read_bytes() as u64;
                }
            }
            answers
        })
    }

    fn maintain(&mut self, id: u64, work: Maintenance) -> Progress {
        let node = &self.nodes[&id];
        let context = node.context(&self.view, self.now_ms);
        let done = node
            .replica
            .maintain(&node.store, context, &node.fingerprints, work)
            .unwrap();
        node.store.write(done.batch).unwrap();
        self.scanned += done.progress.bytes;
        if let Some(marks) = done.marks {
            self.node(id).marks = marks;
        }
        done.progress
    }

    /// Lets one node work until it sleeps.
    fn work(&mut self, id: u64) {
        self.work_in(Scope::Region, id);
        if !self.nodes[&id].is_wan_busy {
            self.work_in(Scope::Wan, id);
        }
    }

    fn work_in(&mut self, scope: Scope, id: u64) {
        let mut logic = std::mem::take(&mut self.node(id).logic);
        loop {
            match logic.next(scope, &self.nodes[&id].local(&self.view, self.now_ms)) {
                Action::Ask(requests) => {
                    for (peer, operations) in requests {
                        let answers = self.ask(peer.0, operations);
                        let local = self.nodes[&id].local(&self.view, self.now_ms);
                        logic.handle_answers(scope, &local, peer, answers);
                    }
                }
                Action::Merge(tasks) => {
                    let mutations: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
                    logic.handle_merged(scope, Some(&self.decide(id, &mutations)));
                }
                Action::Maintain(work) => logic.handle_progress(scope, self.maintain(id, work)),
                Action::Sleep(_) => break,
            }
        }
        let mut scan = logic
            .take_due()
            .filter(|_| !self.is_purge_stalled)
            .map(Due::scan);
        while let Some(work) = scan {
            let progress = self.maintain(id, work);
            logic.restore(progress.dropped_early);
            scan = progress.rest;
        }
        self.node(id).logic = logic;
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for id in 1..=self.nodes.len() as u64 {
                if self.nodes[&id].is_up {
                    self.work(id);
                }
            }
        }
    }

    /// Runs until everything written so far can have been purged.
    fn run_past_grace(&mut self) {
        self.run(GRACE_MS / 1_000 + 30);
    }

    fn restart(&mut self, id: u64, loss: Option<Loss>) {
        let node = self.node(id);
        node.marks = RangeMarks::load(&node.store).unwrap();
        let (fingerprints, mut batch) = Fingerprints::load(&node.store);
        batch.extend(loss.map(|loss| node.marks.begin_recovery(loss)));
        node.store.write(batch).unwrap();
        node.fingerprints = fingerprints;
        node.logic = AntiEntropy::default();
    }

    /// Lets a future replica try to inherit its marks.
    fn inherit(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let mut inheritance = Inheritance::of(&node.replica, &self.view, &node.marks).unwrap();
        for (peer, operations) in inheritance.questions() {
            inheritance.take(peer, &self.ask(peer.0, operations).unwrap_or_default());
        }
        let mut work = inheritance.end(&self.nodes[&id].replica, &self.view);
        while let Some(step) = work {
            work = self.maintain(id, step).rest;
        }
    }

    fn report(&self, id: u64) -> RepairReport {
        self.nodes[&id].logic.report(NodeId(id), self.now_ms)
    }

    fn op(&mut self) -> OpId {
        self.sequence += 1;
        OpId {
            client: Incarnation([9; 16]),
            sequence: self.sequence,
            first_sent_ms: self.now_ms,
        }
    }

    /// A new timestamp.
    fn stamp(&mut self) -> Stamp {
        self.sequence += 1;
        Stamp(Stamp::at(self.now_ms).0 + self.sequence)
    }

    /// Writes an `lww` value, or a tombstone, to some nodes.
    fn put(&mut self, to: &[u64], at: (u32, &str), value: Option<&str>, ttl: Option<u64>) -> Write {
        let op = self.op();
        let stamp = self.stamp();
        let bucket = at.0;
        let key = text(at.1);
        let expires_ms = ttl.map(|ms| self.now_ms + ms);
        let write = Write {
            record: Record::seal(
                bucket,
                &key,
                Origin { stamp, op },
                value.map(text),
                expires_ms,
            ),
            bucket,
            key,
            source: Source::FirstHand,
            gone: false,
            forward: false,
        };
        for id in to {
            assert_eq!(
                refusal(&self.send(*id, Operation::Write(write.clone()))),
                None
            );
        }
        write
    }

    fn read(&self, id: u64, bucket_key: (u32, &str)) -> Answer {
        let (bucket, key) = bucket_key;
        self.send(id, Operation::Read(Read::new(bucket, text(key))))
    }

    fn value(&self, id: u64, at: (u32, &str)) -> Option<Bytes> {
        match self.read(id, at) {
            Answer::Found(record) if record.head.is_live(self.now_ms) => Some(record.value),
            Answer::Found(_) | Answer::Absent(_) => None,
            other => panic!("unexpected {other:?}"),
        }
    }

    fn assign_dot_to(&mut self, context: &Siblings, value: &str) -> AssignDot {
        AssignDot {
            bucket: SIBLINGS,
            key: text("k"),
            context: context.seal(SIBLINGS, b"k"),
            write: siblings::Write::seal(SIBLINGS, b"k", self.op(), text(value), None),
            again: false,
            replicas: Vec::new(),
        }
    }

    /// Writes a sibling of key `k` on one node.
    fn assign_dot(&mut self, id: u64, context: &Siblings, value: &str) {
        let assign = self.assign_dot_to(context, value);
        assert_eq!(refusal(&self.send(id, Operation::AssignDot(assign))), None);
    }

    fn merge(&self, id: u64, source: Source, record: &Siblings) -> Answer {
        let merge = Merge {
            bucket: SIBLINGS,
            key: text("k"),
            source,
            record: record.seal(SIBLINGS, b"k"),
            replicas: Vec::new(),
            forward: false,
        };
        self.send(id, Operation::Merge(merge))
    }

    fn siblings(&self, id: u64) -> Siblings {
        match self.read(id, (SIBLINGS, "k")) {
            Answer::Siblings(found) => Siblings::unseal(SIBLINGS, b"k", &found.record).unwrap(),
            Answer::Absent(_) => Siblings::default(),
            other => panic!("unexpected {other:?}"),
        }
    }

    fn ballot(&mut self) -> Ballot {
        Ballot {
            number: self.stamp().0,
            proposer: Incarnation([9; 16]),
        }
    }

    fn prepare(&self, id: u64, ballot: Ballot) -> Answer {
        let prepare = Prepare {
            adds: false,
            bucket: STRONG,
            key: text("k"),
            ballot,
            value_bytes_max: 100,
        };
        self.send(id, Operation::Prepare(prepare))
    }

    /// Has some nodes accept a value, or a tombstone, for the `strong` key `k`.
    fn accept(&mut self, to: &[u64], value: Option<Bytes>, ttl_ms: Option<u64>) -> Turn {
        let turn = Turn {
            ballot: self.ballot(),
            op: self.op(),
            since: None,
            now_ms: self.now_ms,
        };
        let condition = Condition::Always;
        let change = value.map_or(Change::Delete { condition }, |value| Change::Set {
            value,
            expires_at_ms: ttl_ms.map(|ms| self.now_ms + ms),
            condition,
        });
        let changed = Register::unwritten(STRONG, b"k").change((STRONG, b"k"), &turn, &change);
        let NewValue::Is(value) = changed.value else {
            panic!("the write has no value");
        };
        let accept = Box::new(Accept {
            bucket: STRONG,
            key: text("k"),
            ballot: turn.ballot,
            next: Some(turn.ballot.next(turn.ballot.proposer)),
            head: changed.register.head,
            log: changed.register.log,
            value,
            held: None,
        });
        for id in to {
            let answer = self.send(*id, Operation::Accept(accept.clone()));
            assert!(matches!(answer, Answer::Accepted(_)), "{answer:?}");
        }
        turn
    }

    fn register(&self, id: u64) -> Promise {
        let read = ReadRegister {
            bucket: STRONG,
            key: text("k"),
            value_bytes_max: None,
            with_log: true,
        };
        match self.send(id, Operation::ReadRegister(read)) {
            Answer::Promise(promise) => *promise,
            other => panic!("unexpected {other:?}"),
        }
    }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn values(record: &Siblings) -> Vec<Bytes> {
    record.iter().map(|one| one.write.value.clone()).collect()
}

fn refusal(answer: &Answer) -> Option<RefusalKind> {
    match answer {
        Answer::Refused(refusal) => Some(refusal.kind),
        _ => None,
    }
}

fn from(source: Source, write: &Write) -> Operation {
    Operation::Write(Write {
        source,
        ..write.clone()
    })
}
