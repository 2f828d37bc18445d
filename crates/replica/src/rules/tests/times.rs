//! Tests of expiry (touches, sweeps and the headers of expired records) and corruption repair.

use super::*;
use crate::repair::corruption::CorruptionRepair;
use crate::repair::sweep::Sweep;
use annulet_protocol::message::Lacking;
use annulet_protocol::record::Expiry;

/// A touch of the version that `write` stores.
fn touch(write: &Write, stamp_ms: u64, at_ms: u64) -> Mutation {
    let version = version(write);
    let stamp = Stamp::at(stamp_ms);
    Mutation::Touch(Touch {
        bucket: write.bucket,
        key: write.key.clone(),
        version,
        expiry: Expiry::seal(write.bucket, &write.key, &version, at_ms, stamp),
        forward: false,
    })
}

fn expiring(key: &str, value: Option<Bytes>, at_ms: u64) -> Write {
    let write = put(GROUP, key, NOW_MS, value.clone());
    let origin = Origin {
        stamp: Stamp::at(NOW_MS),
        op: write.record.head.op,
    };
    let record = Record::seal(GROUP, key.as_bytes(), origin, value, Some(at_ms));
    Write { record, ..write }
}

impl Rig {
    fn expiry_ms(&self, key: &str) -> Option<u64> {
        let record = self.found(GROUP, key).expect("the record is missing");
        assert_eq!(record.verify(GROUP, key.as_bytes()), Ok(()));
        record.head.expiry.map(|expiry| expiry.at_ms)
    }

    /// Runs one full sweep, applies its tasks and returns their number.
    fn sweep(&mut self) -> usize {
        let mut sweep = Sweep::default();
        let mut tasks = Vec::new();
        loop {
            let found = sweep.step(&self.store, &self.view, self.now_ms).unwrap();
            tasks.extend(found.tasks.into_iter().map(Mutation::Task));
            if found.ends_pass {
                break;
            }
        }
        self.mutate_all(EPOCH, &tasks);
        tasks.len()
    }
}

#[test]
fn a_touch_sets_the_expiry_of_exactly_its_version() {
    let mut rig = Rig::new();
    for length in [1, 5_000] {
        let write = put(
            GROUP,
            "k",
            NOW_MS + length / 9,
            Some(vec![7; length as usize].into()),
        );
        rig.write(&write);
        assert_eq!(rig.mutate(touch(&write, NOW_MS + 1, NOW_MS + 50)), WRITTEN);
        assert_eq!(rig.expiry_ms("k"), Some(NOW_MS + 50));
        assert_eq!(rig.mutate(touch(&write, NOW_MS, NOW_MS + 90)), WRITTEN);
        assert_eq!(
            rig.expiry_ms("k"),
            Some(NOW_MS + 50),
            "an older touch took effect"
        );
        assert_eq!(rig.mutate(touch(&write, NOW_MS + 2, 0)), WRITTEN);
        assert_eq!(rig.expiry_ms("k"), Some(0), "never");
        assert_eq!(rig.found(GROUP, "k").unwrap().value, write.record.value);
    }
}

#[test]
fn a_touch_neither_overwrites_nor_undeletes() {
    let mut rig = Rig::new();
    let old = put(GROUP, "k", NOW_MS, text("old"));
    let answer = rig.mutate(touch(&old, NOW_MS, NOW_MS + 50));
    assert_eq!(answer, Answer::Lacking(Lacking {}), "no record is stored");
    for newer in [text("new"), None] {
        let newer = put(GROUP, "k", NOW_MS + 1, newer);
        rig.write(&newer);
        let answer = rig.mutate(touch(&old, NOW_MS + 5, NOW_MS + 50));
        let superseded = Some(version(&newer));
        assert_eq!(answer, Answer::Written(Written::new(superseded)));
        assert_eq!(rig.found(GROUP, "k"), Some(newer.record));
    }
    let to_come = put(GROUP, "k", NOW_MS + 9, text("to come"));
    let answer = rig.mutate(touch(&to_come, NOW_MS, NOW_MS + 50));
    assert_eq!(
        answer,
        Answer::Lacking(Lacking {}),
        "only an older version is stored"
    );
}

#[test]
fn a_touch_is_checked_like_a_write() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, text("v"));
    rig.write(&write);
    let ahead = rig.mutate(touch(&write, NOW_MS + 5_000, NOW_MS + 9_000));
    assert_eq!(refused(&ahead), Some(RefusalKind::SkewedClock));
    let Mutation::Touch(mut touch) = touch(&write, NOW_MS, NOW_MS + 50) else {
        unreachable!("`touch` returns a touch");
    };
    touch.expiry.at_ms += 1;
    let corrupt = rig.mutate(Mutation::Touch(touch));
    assert_eq!(refused(&corrupt), Some(RefusalKind::BadChecksum));
    assert_eq!(rig.expiry_ms("k"), None);
}

#[test]
fn a_touch_in_a_batch_sees_the_write_before_it() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, Some(vec![7; 5_000].into()));
    let batch = [
        Mutation::Write(write.clone()),
        touch(&write, NOW_MS, NOW_MS + 50),
    ];
    let (answers, point) = rig.mutate_all(EPOCH, &batch);
    assert_eq!(answers, [WRITTEN, WRITTEN]);
    assert!(!rig.gate.is_open(point));
    assert_eq!(rig.expiry_ms("k"), Some(NOW_MS + 50));
}

#[test]
fn sweep_drops_a_long_expired_value_and_keeps_its_header() {
    for length in [1, 5_000] {
        let mut rig = Rig::new();
        let write = expiring("k", Some(vec![7; length].into()), NOW_MS + 50);
        rig.write(&write);
        rig.write(&put(GROUP, "for ever", NOW_MS, text("v")));
        rig.write(&put(GROUP, "deleted", NOW_MS, None));
        rig.now_ms += 3_600_000;
        assert_eq!(rig.sweep(), 0, "swept within the margin for clock skew");
        rig.now_ms += 51;
        assert_eq!(rig.sweep(), 1);
        assert_eq!(rig.store.entries(Family::Values), []);
        for head_only in [false, true] {
            let answer = rig.read(EPOCH, GROUP, "k", head_only);
            assert_eq!(answer, Answer::FoundHead(write.record.head));
        }
        assert_eq!(rig.sweep(), 0, "once");
        let bytes: usize = rig
            .store
            .entries(Family::Records)
            .iter()
            .map(|(_, e)| e.len())
            .sum();
        assert!(bytes < 300, "{bytes}");

        let late = rig.mutate(touch(&write, NOW_MS + 1, rig.now_ms + 50));
        assert_eq!(
            late,
            Answer::Lacking(Lacking {}),
            "a touch cannot renew a record without its value"
        );
        let mut renewed = repair(write);
        let version = version(&renewed);
        let stamp = Stamp::at(NOW_MS + 1);
        let expiry = Expiry::seal(GROUP, b"k", &version, rig.now_ms + 50, stamp);
        renewed.record.head.expiry = Some(expiry);
        assert_eq!(rig.write(&renewed), WRITTEN);
        assert_eq!(rig.found(GROUP, "k"), Some(renewed.record));
    }
}

#[test]
fn header_only_repair_write_is_accepted_only_after_expiry() {
    let mut rig = Rig::new();
    let write = repair(expiring("k", text("v"), NOW_MS + 50));
    let mut gone = Write {
        gone: true,
        ..write.clone()
    };
    gone.record.value = Bytes::new();
    let first_hand = Write {
        source: Source::FirstHand,
        ..gone.clone()
    };
    assert_eq!(refused(&rig.write(&gone)), Some(RefusalKind::BadChecksum));
    rig.now_ms += 50;
    assert_eq!(
        refused(&rig.write(&first_hand)),
        Some(RefusalKind::BadChecksum)
    );
    let mut corrupt = gone.clone();
    corrupt.record.head.version.stamp = Stamp::at(1);
    assert_eq!(
        refused(&rig.write(&corrupt)),
        Some(RefusalKind::BadChecksum)
    );
    rig.write(&put(GROUP, "k", NOW_MS - 1, Some(vec![7; 5_000].into())));
    assert_eq!(rig.write(&gone), WRITTEN);
    let answer = rig.read(EPOCH, GROUP, "k", false);
    assert_eq!(answer, Answer::FoundHead(write.record.head));
    assert_eq!(rig.store.entries(Family::Values), []);
    assert_eq!(
        rig.write(&write),
        WRITTEN,
        "rewriting the same record should succeed"
    );
    assert_eq!(rig.read(EPOCH, GROUP, "k", false), answer);
}

#[test]
fn record_renewed_after_the_sweep_found_it_keeps_its_value() {
    let mut rig = Rig::new();
    let write = expiring("k", text("v"), NOW_MS + 50);
    rig.write(&write);
    rig.now_ms += 3_700_000;
    let found = Sweep::default()
        .step(&rig.store, &rig.view, rig.now_ms)
        .unwrap();
    let [task] = &found.tasks[..] else {
        panic!("{found:?}");
    };
    rig.mutate(touch(&write, NOW_MS + 1, rig.now_ms + 50));
    rig.mutate(Mutation::Task(task.clone()));
    assert_eq!(rig.found(GROUP, "k").unwrap().value, write.record.value);
}

#[test]
fn records_of_deleted_buckets_are_removed_but_not_of_future_buckets() {
    let mut rig = Rig::new();
    rig.write(&put(GROUP, "k", NOW_MS, Some(vec![7; 5_000].into())));
    rig.write(&put(LAZY, "k", NOW_MS, text("v")));
    rig.view.buckets.retain(|bucket| bucket.number != GROUP);
    let mut remover = crate::repair::deleted::BucketRemover::default();
    let tasks = remover
        .step(&rig.store, &rig.view, rig.replica.node)
        .unwrap()
        .unwrap();
    let tasks: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
    rig.mutate_all(EPOCH, &tasks);
    assert_eq!(rig.store.entries(Family::Records).len(), 1);
    assert_eq!(rig.store.entries(Family::Values), []);
    rig.view.buckets.clear();
    assert_eq!(
        remover.step(&rig.store, &rig.view, rig.replica.node),
        Ok(None)
    );
}

#[test]
fn hints_are_not_quarantined_for_their_age() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, text("v"));
    let hint = Hint {
        bucket: GROUP,
        key: write.key.clone(),
        targets: vec![NodeId(2)],
        source: Source::FirstHand,
        record: write.record,
    };
    assert_eq!(rig.mutate(Mutation::Hint(hint)), WRITTEN);
    rig.now_ms += 100 * annulet_protocol::limits::GRACE_MS;
    assert_eq!(rig.sweep(), 0);
    let tally = crate::hints::store::Tally::of(&rig.store).unwrap();
    assert_eq!((tally.quarantined, tally.waiting.len()), (0, 1));
}

#[test]
fn full_disk_accepts_only_deletes_repairs_and_touches() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, text("v"));
    rig.write(&write);
    rig.disk_full = true;
    let more = put(GROUP, "k", NOW_MS + 1, text("more"));
    assert_eq!(refused(&rig.write(&more)), Some(RefusalKind::Full));
    assert_eq!(rig.write(&repair(more)), WRITTEN);
    assert_eq!(rig.mutate(touch(&write, NOW_MS, NOW_MS + 9)), {
        let superseded = rig.found(GROUP, "k").map(|record| record.head.version);
        Answer::Written(Written::new(superseded))
    });
    assert_eq!(rig.write(&put(GROUP, "k", NOW_MS + 2, None)), WRITTEN);
}

/// Repairs a corrupt record from the other replica's `answer`, and returns what is then stored.
fn restored(rig: &mut Rig, restorer: &mut CorruptionRepair, answer: Answer) -> Option<Answer> {
    let key = rig.storage_key(GROUP, "k");
    assert!(restorer.record(key.clone(), rig.now_ms));
    assert!(!restorer.record(key, rig.now_ms), "once");
    let due = restorer.due(&rig.view, NodeId(1), rig.now_ms);
    assert_eq!(due, None, "repair should wait for operations in flight");
    rig.now_ms += restorer.wait_ms;
    let inquiry = restorer.due(&rig.view, NodeId(1), rig.now_ms).unwrap();
    assert_eq!(inquiry.replicas[..], [NodeId(2)]);
    assert_eq!(
        restorer.due(&rig.view, NodeId(1), rig.now_ms),
        None,
        "only one inquiry may be in flight"
    );
    let answers = vec![(NodeId(2), answer)];
    let task = restorer.handle_answers(&rig.view, NodeId(1), &inquiry, answers)?;
    assert_eq!(restorer.count(), 0);
    assert_eq!(rig.mutate(Mutation::Task(task)), WRITTEN);
    Some(rig.read(EPOCH, GROUP, "k", false))
}

#[test]
fn corrupt_record_is_restored_from_the_other_replicas() {
    let value = Some(Bytes::from(vec![7; 5_000]));
    for family in [Family::Records, Family::Values] {
        let held = put(GROUP, "k", NOW_MS, value.clone()).record;
        let expired = expiring("k", value.clone(), NOW_MS + 5).record.head;
        for (answer, expected) in [
            (Answer::Found(held.clone()), Some(Answer::Found(held))),
            (Answer::FoundHead(expired), Some(Answer::FoundHead(expired))),
            (
                Answer::Refused(Refusal::new(RefusalKind::Overloaded, "busy")),
                None,
            ),
        ] {
            let mut rig = Rig::new();
            rig.write(&put(GROUP, "k", NOW_MS, value.clone()));
            let key = rig.storage_key(GROUP, "k");
            rig.store.corrupt(family, &key, |bytes| bytes[5] ^= 1);
            let answer = restored(&mut rig, &mut CorruptionRepair::default(), answer);
            assert_eq!(answer, expected, "{family:?}");
        }
    }
}

#[test]
fn corrupt_record_that_no_other_replica_has_is_removed() {
    let mut rig = Rig::new();
    rig.write(&put(GROUP, "k", NOW_MS, text("v")));
    let key = rig.storage_key(GROUP, "k");
    rig.store
        .corrupt(Family::Records, &key, |bytes| bytes[5] ^= 1);
    let absent = Answer::Absent(Absent::default());
    let answer = restored(&mut rig, &mut CorruptionRepair::default(), absent.clone());
    assert_eq!(answer, Some(absent));
}

#[test]
fn corruption_repair_skips_a_key_without_other_replicas() {
    let mut rig = Rig::new();
    let mut restorer = CorruptionRepair::default();
    let hash = |key: &str| rig.view.hash(NARROW, key.as_bytes());
    let bucket = rig.view.bucket(NARROW).unwrap();
    let key = (0..)
        .map(|n| format!("key {n}"))
        .find(|key| ReplicaSet::of(&rig.view, bucket, hash(key)).contains(NodeId(1)));
    restorer.record(rig.storage_key(NARROW, &key.unwrap()), 0);
    let other = rig.storage_key(GROUP, "k");
    restorer.record(other.clone(), 1);
    rig.now_ms += restorer.wait_ms;
    let inquiry = restorer.due(&rig.view, NodeId(1), rig.now_ms);
    assert_eq!(inquiry.map(|inquiry| inquiry.key), Some(other));
    assert_eq!(restorer.count(), 1);
}

#[test]
fn unanswered_inquiry_does_not_block_repair_of_other_records() {
    let rig = Rig::new();
    let mut restorer = CorruptionRepair::new(0);
    for key in 0..12 {
        restorer.record(rig.storage_key(GROUP, &key.to_string()), 0);
    }
    let mut asked = std::collections::BTreeSet::new();
    for turn in 0..12 {
        let inquiry = restorer.due(&rig.view, NodeId(1), turn * 2_000);
        asked.insert(inquiry.unwrap().key);
    }
    assert_eq!(asked.len(), 12);
}
