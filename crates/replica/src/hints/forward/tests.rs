//! Forwarding between nodes 1 to 3 in the north and 4 to 6 in the south.

use super::*;
use crate::repair::marks::RangeMarks;
use crate::rules::{Demand, Moment, Mutation, Replica};
use crate::storage::Store;
use crate::storage::memory::MemoryStore;
use crate::testing::two_regions;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Operation, Refusal, Source, Write, Written};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::view::View;
use bytes::Bytes;

const NOW_MS: u64 = 1_000_000;
const WRITTEN: Answer = Answer::Written(Written { superseded: None });

struct Node {
    replica: Replica,
    store: MemoryStore,
    view: View,
    forwarder: Forwarder,
    stamp: Stamp,
}

impl Node {
    fn new(id: u64) -> Self {
        Self {
            replica: Replica::new(NodeId(id), Incarnation([1; 16])),
            store: MemoryStore::default(),
            view: two_regions(vec![Bucket::new(1, "b")]),
            forwarder: Forwarder::default(),
            stamp: Stamp::at(NOW_MS),
        }
    }

    /// Returns whether the answer waits for a sync.
    fn apply(&mut self, mutation: &Mutation) -> bool {
        self.stamp.0 += 1;
        let moment = Moment {
            now_ms: NOW_MS,
            safe_ms: NOW_MS,
            started_ms: 0,
            stamp: self.stamp,
            clock_trusted: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: RangeMarks::NONE,
        };
        let decided = self.replica.decide(&self.store, moment, [(3, mutation)]);
        let decided = decided.unwrap();
        assert_eq!(decided.answers, [WRITTEN]);
        self.store.write(decided.batch).unwrap();
        self.forwarder.handle_queued(&decided.forwarded);
        decided.needs_sync
    }

    fn put(&mut self, key: &str, version: u64) -> bool {
        let origin = Origin {
            stamp: Stamp::at(NOW_MS + version),
            op: OpId::default(),
        };
        let value = Some(version.to_string().into());
        self.apply(&Mutation::Write(Write {
            bucket: 1,
            key: Bytes::copy_from_slice(key.as_bytes()),
            source: Source::FirstHand,
            record: Record::seal(1, key.as_bytes(), origin, value, None),
            gone: false,
            forward: true,
        }))
    }

    fn batch(&mut self, bytes_max: u64, now_ms: u64) -> Option<ForwardBatch> {
        let turn = self.forwarder.next(bytes_max, now_ms)?;
        Some(turn.read(&self.store, &self.view))
    }

    fn finish(&mut self, batch: ForwardBatch, answer: Option<Answer>, now_ms: u64) {
        let reply = |(_, all): &(_, Vec<_>)| all.iter().filter_map(|_| answer.clone()).collect();
        let replies: Vec<_> = batch.requests.iter().map(reply).collect();
        let outcome = Outcome::of(batch, &replies);
        if let Some(task) = outcome.task() {
            self.apply(&Mutation::Task(task));
        }
        self.forwarder.finish(&outcome, now_ms);
    }

    fn stored_bytes(&self) -> u64 {
        let backlog = queue::backlog(&self.store, Incarnation([2; 16])).unwrap();
        backlog.iter().map(|queued| queued.bytes).sum()
    }
}

/// The target, value and `forward` flag of each write.
fn writes(batch: &ForwardBatch) -> Vec<(u64, &[u8], bool)> {
    let mut writes = Vec::new();
    for (node, operations) in &batch.requests {
        for operation in operations {
            let Operation::Write(write) = operation else {
                panic!("{operation:?}");
            };
            writes.push((node.0, &write.record.value[..], write.forward));
        }
    }
    writes
}

#[test]
fn one_copy_of_the_latest_value_crosses_and_the_other_region_spreads_it() {
    let (mut north, mut south) = (Node::new(1), Node::new(4));
    north.put("k", 1);
    north.put("k", 2);
    let batch = north.batch(u64::MAX, 0).unwrap();
    assert_eq!(writes(&batch), [(4, &b"2"[..], true)]);
    let Demand::Change(mutation) = batch.requests[0].1[0].clone().into() else {
        panic!("not a write");
    };
    south.apply(&mutation);
    north.finish(batch, Some(WRITTEN), 0);
    assert_eq!((north.forwarder.bytes(), north.stored_bytes()), (0, 0));
    for node in [5, 6] {
        let batch = south.batch(u64::MAX, 0).unwrap();
        assert_eq!(writes(&batch), [(node, &b"2"[..], false)]);
    }
    assert!(south.batch(u64::MAX, 0).is_none());
}

#[test]
fn a_hint_is_durable_even_if_its_write_changes_nothing_and_survives_a_restart() {
    let mut north = Node::new(1);
    assert!(north.put("k", 1) && north.put("k", 1));
    let own = queue::backlog(&north.store, north.replica.incarnation);
    assert_eq!(own, Ok(Vec::new()), "they were reported when stored");
    north.forwarder = Forwarder::default();
    let backlog = queue::backlog(&north.store, Incarnation([2; 16])).unwrap();
    north.forwarder.handle_queued(&backlog);
    assert_eq!(north.forwarder.lag_ms(NOW_MS + 700), 700);
    assert_eq!(writes(&north.batch(u64::MAX, 0).unwrap()).len(), 1);
}

#[test]
fn another_replica_of_the_region_stands_in_for_one_that_fails() {
    let mut north = Node::new(1);
    north.put("k", 1);
    let busy = Answer::Refused(Refusal::new(RefusalKind::Overloaded, ""));
    let closed = Answer::Refused(Refusal::new(RefusalKind::Closed, ""));
    let attempts = [(4, None), (5, Some(busy)), (6, None), (4, Some(closed))];
    for (node, answer) in attempts {
        let now_ms = north.forwarder.next_wake_ms().unwrap();
        let batch = north.batch(u64::MAX, now_ms).unwrap();
        assert_eq!(writes(&batch)[0].0, node);
        north.finish(batch, answer, now_ms);
    }
    assert_eq!(north.forwarder.next_wake_ms(), None);
}

#[test]
fn a_hint_that_is_stored_during_a_batch_is_sent_next() {
    let mut north = Node::new(1);
    north.put("k", 1);
    let batch = north.batch(u64::MAX, 0).unwrap();
    north.put("k", 2);
    assert!(north.batch(u64::MAX, 0).is_none(), "one batch at a time");
    north.finish(batch, Some(WRITTEN), 0);
    let next = north.batch(u64::MAX, PAUSE_MS).unwrap();
    assert_eq!(writes(&next), [(4, &b"2"[..], true)]);
}

#[test]
fn full_queues_drop_their_oldest_hints_even_while_the_region_is_unreachable() {
    let mut north = Node::new(1);
    for version in 1..=5 {
        north.put(&format!("k{version}"), version);
    }
    let bytes_max = north.forwarder.bytes() * 2 / 5;
    let failed = north.batch(u64::MAX, 0).unwrap();
    north.finish(failed, None, 0);
    let dropping = north.batch(bytes_max, 0).unwrap();
    assert_eq!((dropping.dropped, dropping.requests.len()), (3, 0));
    north.finish(dropping, None, 0);
    assert_eq!(north.stored_bytes(), bytes_max);
    let rest = north.batch(bytes_max, PAUSE_MS_MAX).unwrap();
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
