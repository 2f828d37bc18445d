//! Tests of siblings on one node, and of their replication to another.

mod large_values;

use super::*;
use crate::hints::replay::Replayer;
use crate::hints::store::Tally;
use crate::repair::corruption::CorruptionRepair;
use crate::repair::sweep::{EXPIRED_KEPT_MS, Sweep};
use crate::storage::{Slice, Span};
use annulet_protocol::limits::{GRACE_MS, SIBLINGS_MAX, SIBLINGS_WARNED};
use annulet_protocol::message::Operation;
use annulet_protocol::siblings::message::{AssignDot, Merge};
use annulet_protocol::siblings::{Actor, Write as Value};
use std::assert_matches;
use std::cell::Cell;

const WRITTEN: Answer = Answer::Written(Written::new(None));

fn value(bucket: u32, key: &str, sequence: u64, bytes: Bytes) -> Value {
    let op = OpId {
        client: Incarnation([3; 16]),
        sequence,
        first_sent_ms: NOW_MS,
    };
    Value::seal(bucket, key.as_bytes(), op, bytes, None)
}

pub(super) fn assign_dot_in(
    bucket: u32,
    key: &str,
    sequence: u64,
    context: &Siblings,
) -> AssignDot {
    let bytes = Bytes::from(format!("v{sequence}"));
    AssignDot {
        bucket,
        key: Bytes::copy_from_slice(key.as_bytes()),
        context: context.seal(bucket, key.as_bytes()),
        write: value(bucket, key, sequence, bytes),
        again: false,
        replicas: Vec::new(),
    }
}

pub(super) fn assign_dot(sequence: u64, context: &Siblings) -> AssignDot {
    assign_dot_in(SIBLINGS, "k", sequence, context)
}

fn merge(source: Source, record: &Siblings) -> Merge {
    Merge {
        bucket: SIBLINGS,
        key: "k".into(),
        source,
        record: record.seal(SIBLINGS, b"k"),
        replicas: Vec::new(),
        forward: false,
    }
}

fn numbers(record: &Siblings) -> Vec<u64> {
    record.iter().map(|one| one.write.op.sequence).collect()
}

fn kind(answer: &Answer) -> Option<RefusalKind> {
    match answer {
        Answer::Refused(refusal) => Some(refusal.kind),
        _ => None,
    }
}

impl Rig {
    /// The record stored under the test key.
    pub(super) fn record(&self) -> Siblings {
        match self.read(EPOCH, SIBLINGS, "k", false) {
            Answer::Siblings(found) if !found.bare => {
                Siblings::unseal(SIBLINGS, b"k", &found.record).expect("the record is corrupt")
            }
            Answer::Absent(_) => Siblings::default(),
            other => panic!("unexpected answer to a read: {other:?}"),
        }
    }

    /// Runs a put that must succeed. Returns the record in its answer, with the value filled in.
    pub(super) fn assigned(&mut self, assign: &AssignDot) -> Siblings {
        match self.mutate(Mutation::AssignDot(assign.clone())) {
            Answer::DotAssigned(assigned) => {
                let record = Siblings::unseal(assign.bucket, &assign.key, &assigned.record);
                let record = record.expect("the record is corrupt");
                record.with_value(&assign.write.op, assign.write.value.clone())
            }
            other => panic!("unexpected answer to a put: {other:?}"),
        }
    }
}

#[test]
fn put_replaces_exactly_the_values_in_its_context() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let first = rig.assigned(&assign_dot(1, &nothing));
    assert_eq!(
        first,
        rig.record(),
        "the answer should hold the whole record"
    );
    rig.assigned(&assign_dot(2, &nothing));
    assert_eq!(numbers(&rig.record()), [1, 2]);
    rig.assigned(&assign_dot(3, &first.context()));
    assert_eq!(numbers(&rig.record()), [2, 3]);
    let all = rig.record().context();
    assert_eq!(
        rig.mutate(Mutation::Merge(merge(Source::FirstHand, &all))),
        WRITTEN
    );
    assert_eq!(
        numbers(&rig.record()),
        [0; 0],
        "merging the context should delete its values"
    );
    rig.assigned(&assign_dot(3, &nothing));
    assert_eq!(
        numbers(&rig.record()),
        [0; 0],
        "a retried put was applied twice"
    );
}

#[test]
fn answer_waits_for_the_sync_of_every_write_it_depends_on() {
    let mut rig = Rig::new();
    let put = assign_dot(1, &Siblings::default());
    let (_, point) = rig.mutate_all(EPOCH, &[Mutation::AssignDot(put.clone())]);
    assert!(!rig.gate.is_open(point));
    // A retry changes nothing, but its answer reveals state that is not yet durable.
    let (_, again) = rig.mutate_all(EPOCH, &[Mutation::AssignDot(put)]);
    assert_eq!(again, point);
    let compare = Mutation::Compare(Compare {
        bucket: SIBLINGS,
        key: "k".into(),
        fingerprint: rig.record().fingerprint(),
    });
    assert_eq!(rig.mutate_all(EPOCH, &[compare]), (vec![WRITTEN], point));
    rig.gate.synced(point);
    let other = Mutation::Compare(Compare {
        bucket: SIBLINGS,
        key: "k".into(),
        fingerprint: 1,
    });
    assert_eq!(
        rig.mutate(other),
        Answer::Lacking(annulet_protocol::message::Lacking {})
    );
}

#[test]
fn dots_are_unique_within_a_batch_and_across_restarts() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let both: Vec<_> = [1, 2]
        .map(|n| Mutation::AssignDot(assign_dot(n, &nothing)))
        .into();
    rig.mutate_all(EPOCH, &both);
    let dots =
        |record: &Siblings| -> Vec<_> { record.iter().flat_map(|one| one.dots.clone()).collect() };
    let before = dots(&rig.record());
    assert_ne!(before[0].dot.stamp, before[1].dot.stamp);
    // The second incarnation has lost all data, and its clock is where the first one started.
    let mut again = Rig::new();
    again.replica.incarnation = Incarnation([2; 16]);
    again.mutate_all(EPOCH, &both[..1]);
    assert!(
        dots(&again.record())
            .iter()
            .all(|sibling_dot| !before.contains(sibling_dot))
    );
    let merged = rig.record().merge(&again.record());
    assert_eq!(numbers(&merged), [1, 2]);
}

#[test]
fn writes_beyond_sibling_size_or_clock_limits_are_refused() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    for number in 1..=SIBLINGS_MAX as u64 {
        rig.assigned(&assign_dot(number, &nothing));
    }
    let full = rig.record();
    let more = rig.mutate(Mutation::AssignDot(assign_dot(500, &nothing)));
    assert_eq!(kind(&more), Some(RefusalKind::Conflict));
    assert_eq!(rig.record(), full);
    let long = AssignDot {
        write: value(SIBLINGS, "k", 501, vec![0; 10_001].into()),
        ..assign_dot(501, &nothing)
    };
    let refused = rig.mutate(Mutation::AssignDot(long));
    assert_eq!(kind(&refused), Some(RefusalKind::TooLarge));
    rig.assigned(&assign_dot(502, &full.context()));
    assert_eq!(numbers(&rig.record()), [502]);

    let mut ahead = Rig::new();
    ahead.now_ms = NOW_MS + rig.replica.skew_ms_max + 5_000;
    let early = ahead.assigned(&assign_dot(1, &nothing));
    for source in [Source::FirstHand, Source::Repair] {
        let answer = rig.mutate(Mutation::Merge(merge(source, &early)));
        let expected = (source == Source::FirstHand).then_some(RefusalKind::SkewedClock);
        assert_eq!(kind(&answer), expected, "{source:?}");
    }
    let answer = rig.mutate(Mutation::Merge(merge(Source::FirstHand, &early)));
    assert_eq!(
        answer, WRITTEN,
        "the key already holds an equally late timestamp"
    );
    let mut based = Siblings::default();
    rig.now_ms = 2 * GRACE_MS;
    based.raise(Stamp::at(rig.now_ms - GRACE_MS + 2_000));
    for source in [Source::FirstHand, Source::Repair] {
        let answer = rig.mutate(Mutation::Merge(merge(source, &based)));
        assert_eq!(kind(&answer), Some(RefusalKind::SkewedClock), "{source:?}");
    }
}

#[test]
fn write_with_a_bad_checksum_or_wrong_mode_is_refused() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let good = assign_dot(1, &nothing);
    let bad_value = AssignDot {
        write: Value {
            value: "other".into(),
            ..good.write.clone()
        },
        ..good.clone()
    };
    let bad_context = AssignDot {
        context: nothing.seal(SIBLINGS, b"another"),
        ..good.clone()
    };
    for bad in [bad_value, bad_context] {
        let answer = rig.mutate(Mutation::AssignDot(bad));
        assert_eq!(kind(&answer), Some(RefusalKind::BadChecksum));
    }
    let record = rig.assigned(&good);
    let without = record.clone().with_value(&good.write.op, Bytes::new());
    let answer = rig.mutate(Mutation::Merge(merge(Source::Repair, &without)));
    assert_eq!(kind(&answer), Some(RefusalKind::BadChecksum));
    let wrong = assign_dot_in(GROUP, "k", 1, &nothing);
    assert_eq!(
        kind(&rig.mutate(Mutation::AssignDot(wrong))),
        Some(RefusalKind::WrongMode)
    );
}

#[test]
fn sibling_explosions_are_counted() {
    let rig = Rig::new();
    let nothing = Siblings::default();
    let all: Vec<_> = (1..=SIBLINGS_WARNED as u64 + 2)
        .map(|number| Mutation::AssignDot(assign_dot(number, &nothing)))
        .collect();
    let with_epoch = all.iter().map(|mutation| (EPOCH, mutation));
    let decided = rig.replica.decide(&rig.store, rig.context(), with_epoch);
    assert_eq!(decided.unwrap().sibling_explosions, [SIBLINGS, SIBLINGS]);
    assert_eq!(rig.record(), nothing, "deciding alone must not write");
}

impl Rig {
    /// Corrupts the record of the test key.
    fn corrupt_record(&mut self) {
        let key = self.storage_key(SIBLINGS, "k");
        let corruption = Change::Put(Family::Records, key, "damaged".into());
        self.store.write(vec![corruption]).unwrap();
    }

    /// Restores the record from another replica's answer.
    fn restore_record(&mut self, said: Answer) {
        let key = self.storage_key(SIBLINGS, "k");
        let mut restorer = CorruptionRepair::new(0);
        restorer.record(key, NOW_MS);
        let inquiry = restorer
            .due(&self.view, NodeId(1), NOW_MS)
            .expect("no repair is due");
        let answers = vec![(NodeId(2), said)];
        let task = restorer.handle_answers(&self.view, NodeId(1), &inquiry, answers);
        let task = Mutation::Task(task.expect("no repair although the other replica answered"));
        let (_, point) = self.mutate_all(EPOCH, &[task]);
        assert!(
            !self.gate.is_open(point),
            "the restored record is visible before it is durable"
        );
    }
}

#[test]
fn corrupt_record_is_restored_under_a_new_actor() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let elsewhere = rig.assigned(&assign_dot(1, &nothing));
    let lost = rig.assigned(&assign_dot(2, &nothing));
    rig.corrupt_record();
    let answer = rig.mutate(Mutation::AssignDot(assign_dot(3, &nothing)));
    assert_eq!(kind(&answer), Some(RefusalKind::Corrupt));

    rig.restore_record(Answer::Siblings(
        annulet_protocol::siblings::message::Found {
            record: elsewhere.seal(SIBLINGS, b"k"),
            bare: false,
        },
    ));
    assert_eq!(rig.record(), elsewhere);
    rig.assigned(&assign_dot(3, &nothing));
    // The write lost here may still reach other replicas, so it must not count as overwritten.
    assert_eq!(numbers(&rig.record().merge(&lost)), [1, 2, 3]);
}

#[test]
fn corrupt_record_that_no_peer_has_is_reset_under_a_new_actor() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let lost = rig.assigned(&assign_dot(1, &nothing));
    rig.corrupt_record();
    rig.restore_record(Answer::Absent(Default::default()));
    assert_eq!(rig.record(), nothing, "the record was not repaired");
    // A delete with an empty context must not bring back the previous actor.
    rig.mutate(Mutation::Merge(merge(Source::FirstHand, &nothing)));
    rig.assigned(&assign_dot(2, &nothing));
    // A fallback node may still hold the write that only this replica had.
    assert_eq!(numbers(&rig.record().merge(&lost)), [1, 2]);
}

#[test]
fn sweep_removes_expired_siblings() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let op = assign_dot(1, &nothing).write.op;
    let write = Value::seal(SIBLINGS, b"k", op, "v".into(), Some(NOW_MS + 10));
    rig.assigned(&AssignDot {
        write,
        ..assign_dot(1, &nothing)
    });
    rig.assigned(&assign_dot(2, &nothing));
    let tasks = |rig: &Rig, now_ms| {
        let found = Sweep::default().step(&rig.store, &rig.view, now_ms);
        found.unwrap().tasks
    };
    assert_eq!(tasks(&rig, NOW_MS + EXPIRED_KEPT_MS), []);
    let found = tasks(&rig, NOW_MS + EXPIRED_KEPT_MS + 10);
    assert_eq!(found.len(), 1);
    let before = rig.record();
    rig.mutate(Mutation::Task(found[0].clone()));
    assert_eq!(numbers(&rig.record()), [2]);
    assert_eq!(
        numbers(&before.merge(&rig.record())),
        [2],
        "a merge resurrected the expired value"
    );
}

/// A put at `at_ms` of a value that expires 10 ms later.
fn brief(sequence: u64, at_ms: u64, bytes: usize) -> AssignDot {
    let nothing = Siblings::default();
    let mut op = assign_dot(sequence, &nothing).write.op;
    op.first_sent_ms = at_ms;
    let value = Bytes::from(vec![b'v'; bytes]);
    AssignDot {
        write: Value::seal(SIBLINGS, b"k", op, value, Some(at_ms + 10)),
        ..assign_dot(sequence, &nothing)
    }
}

#[test]
fn expired_siblings_do_not_block_new_writes() {
    // Covers the limit on the number of siblings, and the limit of 10,000 bytes.
    for (bytes, times) in [(1, 3 * SIBLINGS_MAX as u64), (3_000, 20)] {
        let mut rig = Rig::new();
        for number in 1..=times {
            rig.now_ms += 11;
            let now_ms = rig.now_ms;
            let record = rig.assigned(&brief(number, now_ms, bytes));
            assert!(record.iter().len() <= SIBLINGS_WARNED);
            assert!(numbers(&record).contains(&number));
        }
    }
}

#[test]
fn put_drops_siblings_only_if_expired_by_client_and_node_clocks() {
    let mut rig = Rig::new();
    let many = SIBLINGS_WARNED as u64;
    for number in 1..=many {
        rig.assigned(&brief(number, NOW_MS, 1));
    }
    // Either the writer's clock or this node's is behind.
    rig.assigned(&brief(many + 1, NOW_MS, 1));
    rig.now_ms += 100;
    let record = rig.assigned(&brief(many + 2, NOW_MS + 9, 1));
    assert_eq!(record.iter().len(), SIBLINGS_WARNED + 2);
    rig.now_ms = NOW_MS;
    let record = rig.assigned(&brief(many + 3, NOW_MS + 100, 1));
    assert_eq!(record.iter().len(), SIBLINGS_WARNED + 3);
    rig.now_ms += 100;
    let record = rig.assigned(&brief(many + 4, NOW_MS + 100, 1));
    assert_eq!(numbers(&record), [many + 3, many + 4]);
}

#[test]
fn fallback_node_coordinates_writes_and_delivers_them_as_a_hint() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let mut keys = (0..).map(|n| format!("key {n}"));
    let key = keys.find(|key| {
        let answer = rig.read(EPOCH, NARROW_SIBLINGS, key, false);
        kind(&answer) == Some(RefusalKind::NotReplica)
    });
    let key = key.expect("half of the keys belong to the other node");
    let kept = |number| AssignDot {
        replicas: vec![NodeId(2)],
        ..assign_dot_in(NARROW_SIBLINGS, &key, number, &nothing)
    };
    let not_ours = assign_dot_in(NARROW_SIBLINGS, &key, 1, &nothing);
    let answer = rig.mutate(Mutation::AssignDot(not_ours));
    assert_eq!(kind(&answer), Some(RefusalKind::NotReplica));
    let first = rig.assigned(&kept(1));
    let both = rig.assigned(&kept(2));
    assert_eq!((numbers(&first), numbers(&both)), (vec![1], vec![1, 2]));
    let hinted = Read {
        hinted: true,
        ..Read::new(NARROW_SIBLINGS, Bytes::copy_from_slice(key.as_bytes()))
    };
    let Answer::Siblings(found) = rig.answer(EPOCH, &hinted) else {
        panic!("the hint is missing");
    };
    let shown = Siblings::unseal(NARROW_SIBLINGS, key.as_bytes(), &found.record);
    assert_eq!(shown.unwrap(), both);

    // The hint is delivered. A write that arrives meanwhile waits for the next delivery.
    let mut replayer = Replayer::default();
    let batch = replayer
        .next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2))
        .unwrap();
    let [item] = &batch.items[..] else {
        panic!("expected one hint")
    };
    let Operation::Merge(sent) = &item.operation else {
        panic!("expected a merge")
    };
    let sent = Siblings::unseal(NARROW_SIBLINGS, key.as_bytes(), &sent.record);
    assert_eq!(sent.unwrap(), both);
    rig.assigned(&kept(3));
    let tasks = replayer.handle_answers(&batch, Some(&[WRITTEN]), NOW_MS, 0);
    for task in tasks.clone() {
        rig.mutate(Mutation::Task(task));
    }
    assert_eq!(
        Tally::of(&rig.store).unwrap().waiting,
        [(NodeId(2), 1)].into()
    );
    let batch = replayer
        .next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2))
        .unwrap();
    for task in replayer.handle_answers(&batch, Some(&[WRITTEN]), NOW_MS, 0) {
        rig.mutate(Mutation::Task(task));
    }
    assert_eq!(Tally::of(&rig.store).unwrap(), Tally::default());
    // A new hint for the key starts under another actor, and does not supersede the first.
    let fresh = rig.assigned(&kept(4));
    assert_eq!(numbers(&fresh.merge(&both)), [1, 2, 4]);
}

#[test]
fn context_that_contains_siblings_is_refused() {
    let mut rig = Rig::new();
    let mut other = Rig::new();
    let seen = other.assigned(&assign_dot(1, &Siblings::default()));
    let put = AssignDot {
        context: seen.bare().seal(SIBLINGS, b"k"),
        ..assign_dot(2, &Siblings::default())
    };
    let answer = rig.mutate(Mutation::AssignDot(put));
    assert_eq!(kind(&answer), Some(RefusalKind::BadChecksum));
    assert_eq!(rig.record(), Siblings::default());
}

#[test]
fn context_that_would_exceed_the_actor_limit_is_refused() {
    let mut rig = Rig::new();
    let actors = |nodes: std::ops::Range<u64>| {
        let mut all = Siblings::default();
        for node in nodes {
            let actor = Actor {
                node: NodeId(node),
                incarnation: Incarnation([9; 16]),
                tenure: 0,
            };
            let mut one = Siblings::default();
            let write = (value(SIBLINGS, "k", node, Bytes::new()), false);
            let put = one.put(&Siblings::default(), write, (actor, Stamp::at(NOW_MS)), 1);
            put.expect("a put to an empty record failed");
            let mut context = one.context();
            context.forget_past(u64::MAX);
            all.absorb(&context);
        }
        all
    };
    let known = merge(Source::Repair, &actors(0..9_000));
    assert_eq!(rig.mutate(Mutation::Merge(known)), WRITTEN);
    let held = rig.record();
    let put = assign_dot(1, &actors(9_000..18_000));
    let answer = rig.mutate(Mutation::AssignDot(put));
    assert_eq!(kind(&answer), Some(RefusalKind::Full));
    assert_eq!(rig.record(), held, "the record changed");
}

#[test]
fn dots_stay_near_the_clock_after_it_is_set_back() {
    let mut rig = Rig::new();
    // Timestamps keep rising after a clock that was minutes ahead is corrected.
    rig.stamp = Stamp::at(NOW_MS + 20 * 60_000);
    for number in 1..=2 {
        let record = rig.assigned(&assign_dot(number, &Siblings::default()));
        assert!(record.newest().millis() <= NOW_MS + rig.replica.skew_ms_max);
        assert_eq!(
            record.iter().len(),
            number as usize,
            "each write should get its own dot"
        );
    }
}

#[test]
fn merge_that_would_make_the_record_unreplicable_is_refused() {
    let mut rig = Rig::new();
    rig.view.value_bytes_max = 1_000;
    let long = |number: u64| {
        let write = value(SIBLINGS, "k", number, vec![1; 1_000].into());
        let actor = Actor {
            node: NodeId(number),
            incarnation: Incarnation([9; 16]),
            tenure: 0,
        };
        let mut record = Siblings::default();
        let nothing = Siblings::default();
        let assigned = record.put(&nothing, (write, false), (actor, Stamp::at(NOW_MS)), 1_000);
        assigned.expect("a put to an empty record failed");
        record
    };
    for number in 1..=4 {
        let merge = merge(Source::Repair, &long(number));
        assert_eq!(rig.mutate(Mutation::Merge(merge)), WRITTEN);
    }
    let held = rig.record();
    let fifth = Mutation::Merge(merge(Source::Repair, &long(5)));
    assert_eq!(kind(&rig.mutate(fifth.clone())), Some(RefusalKind::Full));
    assert_eq!(rig.record(), held);
    let seen = Mutation::Merge(merge(Source::FirstHand, &held.context()));
    assert_eq!(rig.mutate(seen), WRITTEN);
    assert_eq!(rig.mutate(fifth), WRITTEN, "the delete should free space");
    let ahead = Stamp::at(NOW_MS + 400 * 24 * 3_600_000);
    let actor = Actor {
        node: NodeId(1),
        incarnation: Incarnation([1; 16]),
        tenure: 5,
    };
    let mut record = Siblings::default();
    let write = value(SIBLINGS, "k", 6, "v".into());
    let write = Value::seal(
        SIBLINGS,
        b"k",
        OpId {
            first_sent_ms: ahead.millis(),
            ..write.op
        },
        write.value,
        None,
    );
    let put = record.put(&Siblings::default(), (write, false), (actor, ahead), 1_000);
    put.expect("a put to an empty record failed");
    let merge = merge(Source::Repair, &record);
    let answer = rig.mutate(Mutation::Merge(merge));
    assert_eq!(kind(&answer), Some(RefusalKind::BadChecksum));
}

#[test]
fn after_concurrent_writes_a_page_has_the_same_siblings_as_a_read() {
    let mut rig = Rig::new();
    for sequence in 1..=2 {
        rig.assigned(&assign_dot(sequence, &Siblings::default()));
        for (most, head_only) in [(0, true), (u32::MAX, false)] {
            let read = rig.read(EPOCH, SIBLINGS, "k", head_only);
            assert_eq!(rig.paged(SIBLINGS, most), Some(read));
        }
    }
}

#[test]
fn listing_marks_a_record_without_values_as_absent() {
    let mut rig = Rig::new();
    assert_eq!(rig.listed(SIBLINGS, b"k"), None);
    rig.assigned(&assign_dot(1, &Siblings::default()));
    let absent = |rig: &Rig| {
        rig.listed(SIBLINGS, b"k")
            .expect("the key is not listed")
            .absent
    };
    assert_eq!(absent(&rig), None);
    let seen = rig.record().context();
    rig.mutate(Mutation::Merge(merge(Source::FirstHand, &seen)));
    assert_eq!(absent(&rig), Some(rig.record().fingerprint()));
}

#[test]
fn puts_beyond_the_batch_read_budget_are_refused_and_can_be_retried() {
    let mut rig = Rig::new();
    rig.view.value_bytes_max = 8 << 20;
    let nothing = Siblings::default();
    for replicas in [vec![], vec![NodeId(2)]] {
        let write = value(SIBLINGS, "k", 1, Bytes::from(vec![1; 7 << 20]));
        let long = AssignDot {
            write,
            replicas: replicas.clone(),
            ..assign_dot(1, &nothing)
        };
        assert_matches!(
            rig.mutate(Mutation::AssignDot(long)),
            Answer::DotAssigned(_)
        );
        let put = Mutation::AssignDot(AssignDot {
            replicas,
            ..assign_dot(2, &nothing)
        });
        let puts = vec![put.clone(); 8];
        let (answers, _) = rig.mutate_all(EPOCH, &puts);
        let is_refused = |a: &&Answer| kind(a) == Some(RefusalKind::Overloaded);
        assert_eq!(answers.iter().filter(is_refused).count(), 5);
        assert_matches!(rig.mutate(put), Answer::DotAssigned(_));
    }
}

/// A store that asserts that each read asks for few records.
struct Watched<'a> {
    store: &'a MemoryStore,
    /// The number of reads of large values and hints.
    long: Cell<usize>,
}

impl Store for Watched<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        assert!(keys.len() <= READ_AT_ONCE, "{} at once", keys.len());
        let is_long = matches!(family, Family::Values | Family::Hints);
        self.long.set(self.long.get() + usize::from(is_long));
        self.store.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.store.range(family, span)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.store.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }
}

#[test]
fn records_beyond_the_batch_read_budget_are_not_read() {
    let mut rig = Rig::new();
    rig.view.value_bytes_max = 8 << 20;
    let nothing = Siblings::default();
    let brings_nothing = |replicas| Merge {
        replicas,
        ..merge(Source::Repair, &nothing)
    };
    for replicas in [vec![], vec![NodeId(2)]] {
        let long = AssignDot {
            write: value(SIBLINGS, "k", 1, Bytes::from(vec![1; 7 << 20])),
            replicas,
            ..assign_dot(1, &nothing)
        };
        let assigned = rig.mutate(Mutation::AssignDot(long));
        assert_matches!(assigned, Answer::DotAssigned(_));
    }
    let compare = Mutation::Compare(Compare {
        bucket: SIBLINGS,
        key: "k".into(),
        fingerprint: 1,
    });
    for asked in [
        compare,
        Mutation::Merge(brings_nothing(vec![])),
        Mutation::Merge(brings_nothing(vec![NodeId(2)])),
    ] {
        let batch = vec![asked; 100];
        let store = Watched {
            store: &rig.store,
            long: Cell::new(0),
        };
        let batch = batch.iter().map(|asked| (EPOCH, asked));
        let decided = rig.replica.decide(&store, rig.context(), batch);
        let answers = decided.expect("the in-memory store failed").answers;
        let is_refused = |a: &&Answer| kind(a) == Some(RefusalKind::Overloaded);
        assert_eq!(answers.iter().filter(is_refused).count(), 97);
        assert_eq!(store.long.get(), 3);
    }
}

#[test]
fn batch_read_budget_counts_records_with_empty_values() {
    let nothing = Siblings::default();
    let alone = |number: u64| {
        let actor = Actor {
            node: NodeId(number),
            incarnation: Incarnation([1; 16]),
            tenure: 5,
        };
        let write = value(SIBLINGS, "k", number, Bytes::new());
        let mut record = Siblings::default();
        let put = record.put(&nothing, (write, false), (actor, Stamp::at(NOW_MS)), 0);
        put.expect("a put to an empty record failed");
        record
    };
    let mut records: Vec<_> = (0..1 << 13).map(alone).collect();
    while records.len() > 1 {
        let pairs = records.as_chunks::<2>().0.iter();
        records = pairs.map(|pair| pair[0].merge(&pair[1])).collect();
    }
    let mut rig = Rig::new();
    let brings = |record| Mutation::Merge(merge(Source::Repair, record));
    assert_eq!(rig.mutate(brings(&records[0])), WRITTEN);
    let again = vec![brings(&nothing); 32];
    let (answers, _) = rig.mutate_all(EPOCH, &again);
    assert_eq!(answers[0], WRITTEN);
    assert_eq!(kind(&answers[31]), Some(RefusalKind::Overloaded));
}

#[test]
fn node_assigns_dots_as_a_new_actor_after_an_aborted_move() {
    let mut rig = Rig::new();
    let first = rig.assigned(&assign_dot(1, &Siblings::default()));
    let partition = rig.view.hash(SIBLINGS, b"k").partition(2);
    let joint = Joint {
        partition,
        region: String::new(),
        next: vec![1],
    };
    rig.view.table.open(joint, EPOCH);
    rig.view.table.settle(partition, false, EPOCH);
    let second = rig.assigned(&assign_dot(2, &first.context()));
    let actor = |record: &Siblings| record.iter().next().map(|one| one.dots[0].dot.actor);
    let first = actor(&first).unwrap();
    let second = actor(&second).unwrap();
    assert_eq!(first.incarnation, second.incarnation);
    assert_ne!(first.tenure, second.tenure);
}
