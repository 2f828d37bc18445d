//! Tests of the replica rules on node 1 of a two-node cluster:
//!
//! ```text
//! bucket 1  lww, group     replicas 1, 2
//! bucket 2  lww, async     replicas 1, 2
//! bucket 3  siblings       replicas 1, 2
//! bucket 4  lww, group     replica 1 for one half of the ring, 2 for the other
//! bucket 5  siblings       replica 1 for one half of the ring, 2 for the other
//! bucket 6  strong         replicas 1, 2
//! view of epoch 7, whose table is of epoch 5
//! ```

use super::*;
use crate::storage::Change;
use crate::storage::memory::MemoryStore;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ClusterId, Incarnation, OpId};
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_protocol::message::{Hint, Source, Touch, Written};
use annulet_protocol::placement::{Joint, RegionTable, Table};
use annulet_protocol::record::{Kind, Origin, Version};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, Tip};
use annulet_ring::placement::replicas::ReplicaSet;

mod hinted;
mod overwritten;
mod races;
mod siblings;
mod strong;
mod times;
mod token_ranges;

const NOW_MS: u64 = 1_000_000;
const EPOCH: u64 = 7;
const GROUP: u32 = 1;
const LAZY: u32 = 2;
const SIBLINGS: u32 = 3;
const NARROW: u32 = 4;
const NARROW_SIBLINGS: u32 = 5;
const STRONG: u32 = 6;

/// A node and its clock.
struct Rig {
    replica: Replica,
    store: MemoryStore,
    gate: DurabilityBarrier,
    view: View,
    now_ms: u64,
    stamp: Stamp,
    clock_trusted: bool,
    disk_full: bool,
    marks: RangeMarks,
}

impl Rig {
    fn new() -> Self {
        Self {
            replica: Replica::new(NodeId(1), Incarnation([1; 16])),
            store: MemoryStore::default(),
            gate: DurabilityBarrier::default(),
            view: view(),
            now_ms: NOW_MS,
            stamp: Stamp::at(NOW_MS),
            clock_trusted: true,
            disk_full: false,
            marks: RangeMarks::default(),
        }
    }

    fn context(&self) -> RequestContext<'_> {
        RequestContext {
            now_ms: self.now_ms,
            safe_ms: self.now_ms,
            started_ms: 0,
            stamp: self.stamp,
            clock_trusted: self.clock_trusted,
            time_confirmed: true,
            disk_full: self.disk_full,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: &self.marks,
        }
    }

    /// Decides and stores a batch of writes, all sent at `epoch`.
    fn write_all(&mut self, epoch: u64, writes: &[Write]) -> (Vec<Answer>, SyncPoint) {
        let writes: Vec<_> = writes.iter().cloned().map(Mutation::Write).collect();
        self.mutate_all(epoch, &writes)
    }

    /// Decides and stores a batch of mutations, all sent at `epoch`.
    fn mutate_all(&mut self, epoch: u64, mutations: &[Mutation]) -> (Vec<Answer>, SyncPoint) {
        self.stamp = Stamp(self.stamp.0 + 1_000).max(Stamp::at(self.now_ms));
        let with_epoch = mutations.iter().map(|mutation| (epoch, mutation));
        let decided = self.replica.decide(&self.store, self.context(), with_epoch);
        let decided = decided.expect("the in-memory store failed");
        let point = decided.enter(&mut self.gate);
        self.store
            .write(decided.batch)
            .expect("the in-memory store failed");
        (decided.answers, point)
    }

    fn write(&mut self, write: &Write) -> Answer {
        let (mut answers, _) = self.write_all(EPOCH, std::slice::from_ref(write));
        answers.pop().expect("the answer is missing")
    }

    fn mutate(&mut self, mutation: Mutation) -> Answer {
        let (mut answers, _) = self.mutate_all(EPOCH, &[mutation]);
        answers.pop().expect("the answer is missing")
    }

    fn read(&self, epoch: u64, bucket: u32, key: &str, head_only: bool) -> Answer {
        let read = Read {
            head_only,
            ..Read::new(bucket, Bytes::copy_from_slice(key.as_bytes()))
        };
        self.answer(epoch, &read)
    }

    fn answer(&self, epoch: u64, read: &Read) -> Answer {
        let mut answers = self
            .replica
            .read(&self.store, self.context(), [(epoch, read)]);
        answers.answers.pop().expect("the answer is missing")
    }

    fn found(&self, bucket: u32, key: &str) -> Option<Record> {
        match self.read(EPOCH, bucket, key, false) {
            Answer::Found(record) => Some(record),
            Answer::Absent(_) => None,
            other => panic!("unexpected answer to a read: {other:?}"),
        }
    }

    fn storage_key(&self, bucket: u32, key: &str) -> Bytes {
        let hash = self.view.hash(bucket, key.as_bytes());
        storage_key(hash, bucket, key.as_bytes())
    }
}

fn member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    }
}

fn view() -> View {
    let bucket = |number: u32, mode, durability, replicas| Bucket {
        mode,
        durability,
        replicas,
        ..Bucket::new(number, &format!("b{number}"))
    };
    // Two partitions, whose preference lists start with different nodes.
    let replica_nodes = [0, 1, 1, 0];
    let view = View {
        cluster: ClusterId::default(),
        name: "test".into(),
        seed: 0,
        epoch: EPOCH,
        value_bytes_max: 10_000,
        members: vec![member(1), member(2)].into(),
        table: Table {
            partitions: 2,
            epoch: 5,
            list_length: 2,
            regions: vec![RegionTable::new("", 2, 2, replica_nodes)],
            ..Table::default()
        },
        buckets: vec![
            bucket(GROUP, Mode::Lww, Durability::Group, 2),
            bucket(LAZY, Mode::Lww, Durability::Async, 2),
            bucket(SIBLINGS, Mode::Siblings, Durability::Group, 2),
            bucket(NARROW, Mode::Lww, Durability::Group, 1),
            bucket(NARROW_SIBLINGS, Mode::Siblings, Durability::Group, 1),
            bucket(STRONG, Mode::Strong, Durability::Group, 2),
        ],
        tip: Tip::default(),
    };
    view.validate().expect("the view is invalid");
    view
}

/// A client write of `value`, or a delete, with timestamp `stamp_ms`.
fn put(bucket: u32, key: &str, stamp_ms: u64, value: Option<Bytes>) -> Write {
    let op = OpId {
        client: Incarnation([3; 16]),
        sequence: stamp_ms,
        first_sent_ms: stamp_ms,
    };
    let origin = Origin {
        stamp: Stamp::at(stamp_ms),
        op,
    };
    Write {
        bucket,
        key: Bytes::copy_from_slice(key.as_bytes()),
        source: Source::FirstHand,
        record: Record::seal(bucket, key.as_bytes(), origin, value, None),
        gone: false,
        forward: false,
    }
}

fn text(text: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(text.as_bytes()))
}

fn repair(write: Write) -> Write {
    Write {
        source: Source::Repair,
        ..write
    }
}

fn refused(answer: &Answer) -> Option<RefusalKind> {
    match answer {
        Answer::Refused(refusal) => Some(refusal.kind),
        _ => None,
    }
}

fn version(write: &Write) -> Version {
    write.record.head.version
}

const WRITTEN: Answer = Answer::Written(Written::new(None));

#[test]
fn each_invalid_request_gets_its_own_refusal_kind() {
    let mut rig = Rig::new();
    let foreign = (0..99).map(|n| format!("key {n}")).find(|key| {
        let bucket = rig.view.bucket(NARROW).expect("the bucket is missing");
        !ReplicaSet::of(&rig.view, bucket, rig.view.hash(NARROW, key.as_bytes()))
            .contains(NodeId(1))
    });
    let foreign = foreign.expect("no key belongs to the other node");
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    // Simulate a deleted bucket.
    rig.view.buckets.retain(|bucket| bucket.number != LAZY);
    for (epoch, bucket, key, kind) in [
        (4, GROUP, "k", RefusalKind::StaleEpoch),
        (8, GROUP, "k", RefusalKind::Behind),
        (7, GROUP, "", RefusalKind::TooLarge),
        (7, GROUP, &long, RefusalKind::TooLarge),
        (7, LAZY, "k", RefusalKind::UnknownBucket),
        (7, 99, "k", RefusalKind::Behind),
        (7, STRONG, "k", RefusalKind::WrongMode),
        (7, NARROW, &foreign, RefusalKind::NotReplica),
    ] {
        let answer = rig.read(epoch, bucket, key, false);
        assert_eq!(refused(&answer), Some(kind), "reading {key:.9}");
        let (answers, _) = rig.write_all(epoch, &[put(bucket, key, NOW_MS, text("v"))]);
        assert_eq!(refused(&answers[0]), Some(kind), "writing {key:.9}");
    }
    for epoch in 5..=7 {
        assert_eq!(
            refused(&rig.read(epoch, GROUP, "k", false)),
            None,
            "epoch {epoch}"
        );
    }
}

#[test]
fn old_epoch_is_stale_only_for_partitions_whose_lists_changed() {
    let mut rig = Rig::new();
    let partition = |key: &str| rig.view.hash(GROUP, key.as_bytes()).partition(2);
    let in_partition = |wanted| {
        let keys = (0..99).map(|n| format!("key {n}"));
        let mut keys = keys.filter(|key| partition(key) == wanted);
        keys.next().expect("no key is in the partition")
    };
    let changed = in_partition(0);
    let other = in_partition(1);
    let next = Joint {
        partition: 0,
        region: String::new(),
        next: vec![1, 0],
    };
    rig.view.table.open(next, EPOCH);
    let stale = Some(RefusalKind::StaleEpoch);
    for (epoch, key, kind) in [
        (6, &changed, stale),
        (7, &changed, None),
        (6, &other, None),
        (4, &other, stale),
    ] {
        assert_eq!(
            refused(&rig.read(epoch, GROUP, key, false)),
            kind,
            "{epoch} {key}"
        );
        let (answers, _) = rig.write_all(epoch, &[put(GROUP, key, NOW_MS, text("v"))]);
        assert_eq!(refused(&answers[0]), kind, "{epoch} {key}");
    }
}

#[test]
fn future_replica_accepts_writes_until_the_move_is_aborted() {
    let mut rig = Rig::new();
    let key = (0..99).map(|n| format!("key {n}")).find(|key| {
        let bucket = rig.view.bucket(NARROW).expect("the bucket is missing");
        !ReplicaSet::of(&rig.view, bucket, rig.view.hash(NARROW, key.as_bytes()))
            .contains(NodeId(1))
    });
    let key = key.expect("no key belongs to the other node");
    let write = [put(NARROW, &key, NOW_MS, text("v"))];
    let (answers, _) = rig.write_all(EPOCH, &write);
    assert_eq!(refused(&answers[0]), Some(RefusalKind::NotReplica));
    let partition = rig.view.hash(NARROW, key.as_bytes()).partition(2);
    let next = Joint {
        partition,
        region: String::new(),
        next: vec![0, 1],
    };
    rig.view.table.open(next, EPOCH);
    let (answers, _) = rig.write_all(EPOCH, &write);
    assert_eq!(refused(&answers[0]), Some(RefusalKind::Behind));
    rig.marks = crate::testing::inherited(&rig.view);
    let (answers, _) = rig.write_all(EPOCH, &write);
    assert_eq!(answers, [WRITTEN]);
    rig.view.table.settle(partition, false, EPOCH);
    let (answers, _) = rig.write_all(EPOCH, &write);
    assert_eq!(refused(&answers[0]), Some(RefusalKind::NotReplica));
}

#[test]
fn oversized_record_or_one_with_a_bad_checksum_is_refused() {
    let mut rig = Rig::new();
    let mut corrupt = put(GROUP, "k", NOW_MS, text("v"));
    corrupt.record.value = Bytes::from_static(b"w");
    assert_eq!(
        refused(&rig.write(&corrupt)),
        Some(RefusalKind::BadChecksum)
    );
    let long = put(GROUP, "k", NOW_MS, Some(vec![0; 10_001].into()));
    assert_eq!(refused(&rig.write(&long)), Some(RefusalKind::TooLarge));
    assert_eq!(rig.found(GROUP, "k"), None);
}

#[test]
fn higher_version_wins_in_any_order_of_arrival() {
    let old = put(GROUP, "k", NOW_MS, text("old"));
    let new = put(GROUP, "k", NOW_MS + 1, text("new"));
    for (first, second, superseded) in [
        (&old, &new, None),
        (&new, &old, Some(version(&new))),
        (&new, &new, None),
    ] {
        let mut rig = Rig::new();
        assert_eq!(rig.write(first), WRITTEN);
        assert_eq!(rig.write(second), Answer::Written(Written::new(superseded)));
        assert_eq!(rig.found(GROUP, "k"), Some(new.record.clone()));
    }
}

#[test]
fn later_expiry_update_wins_for_the_same_version() {
    let mut rig = Rig::new();
    let plain = put(GROUP, "k", NOW_MS, text("v"));
    let mut touched = plain.clone();
    let op = touched.record.head.op;
    let origin = Origin {
        stamp: Stamp::at(NOW_MS),
        op,
    };
    touched.record = Record::seal(GROUP, b"k", origin, text("v"), Some(NOW_MS + 50));
    assert_eq!(
        version(&plain),
        version(&touched),
        "the expiry must not affect the version"
    );
    rig.write(&touched);
    assert_eq!(rig.write(&plain), WRITTEN);
    assert_eq!(rig.found(GROUP, "k"), Some(touched.record));
}

#[test]
fn a_delete_leaves_a_tombstone_that_older_writes_do_not_undo() {
    let mut rig = Rig::new();
    let delete = put(GROUP, "k", NOW_MS + 5, None);
    assert_eq!(rig.write(&delete), WRITTEN);
    let late = repair(put(GROUP, "k", NOW_MS + 4, text("late")));
    let superseded = Some(version(&delete));
    assert_eq!(rig.write(&late), Answer::Written(Written::new(superseded)));
    assert_eq!(
        rig.found(GROUP, "k").map(|r| r.head.kind),
        Some(Kind::Tombstone)
    );
}

#[test]
fn client_timestamp_too_far_ahead_is_refused_unless_superseded() {
    let mut rig = Rig::new();
    let limit_ms = NOW_MS + rig.replica.skew_ms_max;
    assert_eq!(
        rig.write(&put(GROUP, "at the limit", limit_ms, text("v"))),
        WRITTEN
    );
    let ahead = put(GROUP, "k", limit_ms + 2, text("v"));
    assert_eq!(refused(&rig.write(&ahead)), Some(RefusalKind::SkewedClock));
    let incoming = repair(put(GROUP, "k", limit_ms + 3, text("brought")));
    assert_eq!(rig.write(&incoming), WRITTEN, "repairs skip the skew check");
    let superseded = Some(version(&incoming));
    assert_eq!(rig.write(&ahead), Answer::Written(Written::new(superseded)));
    let further = put(GROUP, "k", limit_ms + 5, text("v"));
    assert_eq!(
        refused(&rig.write(&further)),
        Some(RefusalKind::SkewedClock)
    );
}

#[test]
fn node_with_an_untrusted_clock_accepts_only_repairs() {
    let mut rig = Rig::new();
    rig.clock_trusted = false;
    let write = put(GROUP, "k", NOW_MS, text("v"));
    assert_eq!(refused(&rig.write(&write)), Some(RefusalKind::SkewedClock));
    assert_eq!(rig.write(&repair(write)), WRITTEN);
}

#[test]
fn batch_has_the_same_effect_as_sequential_writes() {
    let writes = [
        put(GROUP, "k", NOW_MS + 1, text("first")),
        put(GROUP, "k", NOW_MS + 3, Some(vec![1; 5_000].into())),
        put(GROUP, "k", NOW_MS + 2, text("late")),
        put(GROUP, "other", NOW_MS, text("v")),
        put(SIBLINGS, "k", NOW_MS, text("v")),
        put(GROUP, "k", NOW_MS + 4, text("last")),
    ];
    let mut together = Rig::new();
    let mut unbatched = Rig::new();
    let (answers, _) = together.write_all(EPOCH, &writes);
    let one_by_one: Vec<_> = writes.iter().map(|write| unbatched.write(write)).collect();
    assert_eq!(answers, one_by_one);
    for family in [Family::Records, Family::Values] {
        assert_eq!(
            together.store.entries(family),
            unbatched.store.entries(family)
        );
    }
    assert_eq!(
        together.store.entries(Family::Values),
        [],
        "the large value was not removed with its record"
    );
}

#[test]
fn large_value_is_stored_separately_from_its_header() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, Some(vec![7; 5_000].into()));
    assert_eq!(rig.write(&write), WRITTEN);
    assert_eq!(rig.store.entries(Family::Values).len(), 1);
    assert_eq!(rig.found(GROUP, "k"), Some(write.record.clone()));
    let head = rig.read(EPOCH, GROUP, "k", true);
    assert_eq!(head, Answer::FoundHead(write.record.head));
}

#[test]
fn corrupt_record_refuses_reads_and_writes() {
    let mut rig = Rig::new();
    rig.write(&put(GROUP, "k", NOW_MS, text("v")));
    let key = rig.storage_key(GROUP, "k");
    // Corrupt the timestamp, which decides which version wins.
    rig.store
        .corrupt(Family::Records, &key, |bytes| bytes[2] ^= 0x40);
    for head_only in [false, true] {
        let answer = rig.read(EPOCH, GROUP, "k", head_only);
        assert_eq!(refused(&answer), Some(RefusalKind::Corrupt));
    }
    let newer = put(GROUP, "k", NOW_MS + 1, text("newer"));
    assert_eq!(refused(&rig.write(&newer)), Some(RefusalKind::Corrupt));
}

#[test]
fn missing_or_mismatched_large_value_is_corruption() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, Some(vec![7; 5_000].into()));
    rig.write(&write);
    let key = rig.storage_key(GROUP, "k");
    rig.store
        .corrupt(Family::Values, &key, |bytes| bytes[0] ^= 1);
    let answer = rig.read(EPOCH, GROUP, "k", false);
    assert_eq!(refused(&answer), Some(RefusalKind::Corrupt));
    let gone = vec![Change::Delete(Family::Values, key)];
    rig.store.write(gone).expect("the in-memory store failed");
    let answer = rig.read(EPOCH, GROUP, "k", false);
    assert_eq!(refused(&answer), Some(RefusalKind::Corrupt));
    let head = rig.read(EPOCH, GROUP, "k", true);
    assert_eq!(
        head,
        Answer::FoundHead(write.record.head),
        "the header should still be readable"
    );
}

#[test]
fn answers_wait_for_the_sync_of_the_writes_they_depend_on() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, text("v"));
    let (_, first) = rig.write_all(EPOCH, std::slice::from_ref(&write));
    assert!(
        !rig.gate.is_open(first),
        "the write should wait for its sync"
    );
    let (_, again) = rig.write_all(EPOCH, std::slice::from_ref(&write));
    assert_eq!(again, first, "a retry should wait for the same sync");
    let read = Read::new(GROUP, write.key.clone());
    let seen = rig
        .replica
        .read(&rig.store, rig.context(), [(EPOCH, &read)]);
    assert_eq!(
        rig.gate.rests_on(seen.touched),
        first,
        "a read of the write should wait for the same sync"
    );
    rig.gate.synced(first);
    assert!(rig.gate.is_open(again));
    let (_, point) = rig.write_all(EPOCH, &[put(LAZY, "k", NOW_MS, text("v"))]);
    assert_eq!(point, SyncPoint::NONE, "an async write should not wait");
}
