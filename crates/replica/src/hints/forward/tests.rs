//! Forwarding between nodes 1 to 3 in the north and 4 to 6 in the south.

use super::*;
use crate::repair::marks::RangeMarks;
use crate::rules::{Demand, Mutation, Replica, RequestContext};
use crate::storage::Store;
use crate::storage::memory::MemoryStore;
use crate::testing::two_regions;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Operation, Refusal, RefusalKind, Source, Write, Written};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::repair::States;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;

const NOW_MS: u64 = 1_000_000;
const WRITTEN: Answer = Answer::Written(Written::new(None));

struct Node {
    replica: Replica,
    store: MemoryStore,
    view: View,
    forwarder: Forwarder,
    stamp: Stamp,
    /// The monotonic clock.
    mono_ms: u64,
}

impl Node {
    fn new(id: u64) -> Self {
        Self {
            replica: Replica::new(NodeId(id), Incarnation([1; 16])),
            store: MemoryStore::default(),
            view: two_regions(vec![Bucket::new(1, "b")]),
            forwarder: Forwarder::default(),
            stamp: Stamp::at(NOW_MS),
            mono_ms: 0,
        }
    }

    /// Returns whether the answer waits for a sync.
    fn apply(&mut self, mutation: &Mutation) -> bool {
        self.stamp.0 += 1;
        let context = RequestContext {
            now_ms: NOW_MS,
            safe_ms: NOW_MS,
            started_ms: 0,
            stamp: self.stamp,
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: RangeMarks::NONE,
        };
        let decided = self.replica.decide(&self.store, context, [(3, mutation)]);
        let decided = decided.unwrap();
        assert_eq!(decided.answers, [WRITTEN]);
        self.store.write(decided.batch).unwrap();
        self.forwarder.handle_queued(&decided.forwarded);
        decided.needs_sync
    }

    fn put(&mut self, key: &str, version: u64) -> bool {
        self.put_value(key, version, version.to_string().into())
    }

    fn put_value(&mut self, key: &str, version: u64, value: Bytes) -> bool {
        let origin = Origin {
            stamp: Stamp::at(NOW_MS + version),
            op: OpId::default(),
        };
        self.apply(&Mutation::Write(Write {
            bucket: 1,
            key: Bytes::copy_from_slice(key.as_bytes()),
            source: Source::FirstHand,
            record: Record::seal(1, key.as_bytes(), origin, Some(value), None),
            gone: false,
            forward: true,
        }))
    }

    /// Waits for the next turn, and returns its requests. Empty if no turn is due.
    fn requests_within(&mut self, bytes_max: u64) -> Vec<ForwardRequest> {
        self.mono_ms = self.mono_ms.max(self.forwarder.next_wake_ms().unwrap_or(0));
        let turn = self.forwarder.next(bytes_max, self.mono_ms);
        let batch = turn.map(|turn| turn.read(&self.store, &self.view));
        batch.map_or(Vec::new(), |batch| {
            self.forwarder.start(batch, self.mono_ms)
        })
    }

    fn requests(&mut self) -> Vec<ForwardRequest> {
        self.requests_within(u64::MAX)
    }

    /// Gives every operation the same answer, or none. Returns the number of dropped hints.
    fn finish(&mut self, requests: Vec<ForwardRequest>, answer: Option<&Answer>) -> u64 {
        let mut dropped = 0;
        for request in requests {
            let answers = request.operations.iter().filter_map(|_| answer.cloned());
            let answers: Vec<_> = answers.collect();
            let outcome = Outcome::of(request, &answers);
            if let Some(task) = outcome.task() {
                self.apply(&Mutation::Task(task));
            }
            dropped += outcome.dropped();
            self.forwarder.finish(outcome, self.mono_ms);
        }
        dropped
    }

    /// The forwarding state that the node reports to its peers during anti-entropy.
    fn announced(&self) -> Vec<Forwarding> {
        let states = States {
            time_ms: 0,
            states: Vec::new(),
            formers: Vec::new(),
            forwarding: Vec::new(),
        };
        let mut answers = [Answer::Repair(RepairAnswer::States(states))];
        self.forwarder
            .annotate(&mut answers, &self.view, self.mono_ms);
        let [Answer::Repair(RepairAnswer::States(states))] = answers else {
            panic!("the answer has changed its kind");
        };
        states.forwarding
    }

    fn stored_bytes(&self) -> u64 {
        let backlog = queue::backlog(&self.store, Incarnation([2; 16])).unwrap();
        backlog.iter().map(|queued| queued.bytes).sum()
    }
}

/// The target, value and `forward` flag of each write.
fn writes(requests: &[ForwardRequest]) -> Vec<(u64, &[u8], bool)> {
    let mut writes = Vec::new();
    for request in requests {
        for operation in &request.operations {
            let (Operation::Write(write), Some(node)) = (operation, request.target) else {
                panic!("{operation:?}");
            };
            writes.push((node.0, &write.record.value[..], write.forward));
        }
    }
    writes
}

fn refused(kind: RefusalKind) -> Answer {
    Answer::Refused(Refusal::new(kind, ""))
}

#[test]
fn latest_value_crosses_once_and_the_other_region_replicates_it() {
    let mut north = Node::new(1);
    let mut south = Node::new(4);
    north.put("k", 1);
    north.put("k", 2);
    let requests = north.requests();
    assert_eq!(writes(&requests), [(4, &b"2"[..], true)]);
    let Demand::Change(mutation) = requests[0].operations[0].clone().into() else {
        panic!("not a write");
    };
    south.apply(&mutation);
    north.finish(requests, Some(&WRITTEN));
    assert_eq!((north.forwarder.bytes(), north.stored_bytes()), (0, 0));
    for node in [5, 6] {
        assert_eq!(writes(&south.requests()), [(node, &b"2"[..], false)]);
    }
    assert!(south.requests().is_empty());
}

#[test]
fn a_hint_is_durable_even_if_its_write_changes_nothing_and_survives_a_restart() {
    let mut north = Node::new(1);
    assert!(north.put("k", 1) && north.put("k", 1));
    let own = queue::backlog(&north.store, north.replica.incarnation);
    assert_eq!(own, Ok(Vec::new()), "they were reported when stored");
    north.forwarder = Forwarder::default();
    let backlogs = |node: &Node| node.forwarder.backlogs(&node.view, NodeId(1), NOW_MS + 700);
    assert_eq!(backlogs(&north), None, "unknown until the hints are loaded");
    let stored = queue::backlog(&north.store, Incarnation([2; 16])).unwrap();
    north.forwarder.handle_backlog(&stored);
    let [south] = &backlogs(&north).unwrap()[..] else {
        panic!("there is one other region");
    };
    assert_eq!((&*south.region, south.lag_ms), ("south", 700));
    assert!(south.bytes > north.stored_bytes());
    let requests = north.requests();
    assert_eq!(writes(&requests).len(), 1);
    north.finish(requests, Some(&WRITTEN));
    let south = backlogs(&north).unwrap().remove(0);
    assert_eq!((south.lag_ms, south.bytes), (0, 0));
}

#[test]
fn another_replica_of_the_region_stands_in_for_one_that_fails() {
    let mut north = Node::new(1);
    north.put("k", 1);
    let busy = refused(RefusalKind::Overloaded);
    let full = refused(RefusalKind::Full);
    for (node, answer) in [
        (4, None),
        (5, Some(&busy)),
        (6, Some(&full)),
        (4, Some(&WRITTEN)),
    ] {
        let requests = north.requests();
        assert_eq!(writes(&requests)[0].0, node);
        assert_eq!(north.finish(requests, answer), 0);
    }
    assert_eq!(north.forwarder.next_wake_ms(), None);
}

#[test]
fn a_write_that_no_replica_accepts_is_counted_as_dropped() {
    for (kind, attempts) in [(RefusalKind::Full, 4), (RefusalKind::Closed, 1)] {
        let mut north = Node::new(1);
        north.put("k", 1);
        let attempt = |_| {
            let requests = north.requests();
            north.finish(requests, Some(&refused(kind)))
        };
        assert_eq!((0..attempts).map(attempt).sum::<u64>(), 1, "{kind:?}");
        assert_eq!(north.stored_bytes(), 0);
    }
}

#[test]
fn later_writes_pass_a_large_value_and_a_second_large_value_waits() {
    let mut north = Node::new(1);
    for key in ["large", "second"] {
        north.put_value(key, 1, vec![0; 1 << 20].into());
    }
    let large = north.requests();
    assert_eq!(writes(&large).len(), 1);
    north.put("small", 2);
    let small = north.requests();
    assert_eq!(writes(&small)[0].1, b"2");
    north.finish(small, Some(&WRITTEN));
    assert!(north.requests().is_empty());
    north.finish(large, Some(&WRITTEN));
    let second = north.requests();
    north.finish(second, Some(&WRITTEN));
    assert_eq!(north.stored_bytes(), 0);
}

#[test]
fn a_record_that_breaks_its_request_delays_only_itself() {
    let mut north = Node::new(1);
    for version in 1..=20 {
        north.put(&format!("k{version}"), version);
    }
    let hint_bytes = north.stored_bytes() / 20;
    for _ in 0..60 {
        for request in north.requests() {
            let request = vec![request];
            let is_sound = writes(&request).iter().all(|write| write.1 != b"1");
            north.finish(request, is_sound.then_some(&WRITTEN));
        }
    }
    assert_eq!(north.stored_bytes(), hint_bytes);
    assert_eq!(north.announced(), [], "anti-entropy no longer waits for it");
}

#[test]
fn peers_learn_the_oldest_waiting_write_and_whether_delivery_has_stalled() {
    let mut north = Node::new(1);
    let mut announced = Vec::new();
    for version in 1..=30 {
        north.put(&format!("k{version}"), version);
        let requests = north.requests();
        north.finish(requests, None);
        announced.extend(north.announced());
    }
    let first = &announced[0];
    let last = &announced[29];
    assert_eq!((&*first.region, first.oldest.millis()), ("south", NOW_MS));
    assert!(!first.stalled && last.stalled);
}

#[test]
fn a_hint_that_is_stored_during_a_request_is_sent_next() {
    let mut north = Node::new(1);
    north.put("k", 1);
    let first = north.requests();
    north.put("k", 2);
    north.finish(first, Some(&WRITTEN));
    assert_eq!(writes(&north.requests()), [(4, &b"2"[..], true)]);
}

#[test]
fn full_queues_drop_their_oldest_hints_even_while_the_region_is_unreachable() {
    let mut north = Node::new(1);
    for version in 1..=5 {
        north.put(&format!("k{version}"), version);
    }
    let bytes_max = north.forwarder.bytes() * 2 / 5;
    let failed = north.requests();
    north.finish(failed, None);
    let dropping = north.requests_within(bytes_max);
    assert_eq!(writes(&dropping), []);
    assert_eq!(north.finish(dropping, None), 3);
    assert_eq!(north.stored_bytes(), bytes_max);
    let rest = north.requests_within(bytes_max);
    assert_eq!(writes(&rest), [(5, &b"4"[..], true), (5, b"5", true)]);
}

#[test]
fn nothing_is_forwarded_out_of_a_buckets_home_regions() {
    let mut north = Node::new(1);
    let features = &mut north.view.tip.features;
    features.set_bucket_regions(1, vec!["north".into()]);
    north.put("k", 1);
    assert_eq!(north.stored_bytes(), 0);
}

#[test]
fn the_disk_format_never_changes() {
    let hint = Queued::new(Destination::Node(NodeId(2)), Stamp(3), b"k");
    let key = hint.key(Incarnation([5; 16]));
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "0401000000000000000200000000000000030505050505050505");
    assert_eq!(Queued::of(&key, b"k"), Some(hint));
}
