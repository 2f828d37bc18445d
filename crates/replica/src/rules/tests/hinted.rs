//! Tests of storing and replaying hints. Each key of bucket 4 has one replica, so the other node
//! stores its hints.

use super::*;
use crate::hints::replay::Replayer;
use crate::hints::store::{StoredHint, Tally, Waiting, waiting_for};
use crate::rebalance::drain;
use crate::repair::marks::Marks;
use std::assert_matches;

/// A key of bucket 4 whose replica is node 2.
fn foreign(rig: &Rig) -> String {
    key_of(rig, NodeId(2), 0)
}

/// The n-th key of bucket 4 that is stored on `replica`.
fn key_of(rig: &Rig, replica: NodeId, n: usize) -> String {
    let bucket = rig.view.bucket(NARROW).unwrap();
    let owned = |key: &String| {
        let hash = rig.view.hash(NARROW, key.as_bytes());
        ReplicaSet::of(&rig.view, bucket, hash).contains(replica)
    };
    (0..)
        .map(|n| format!("key {n}"))
        .filter(owned)
        .nth(n)
        .unwrap()
}

fn hint(key: &str, stamp_ms: u64, value: Option<Bytes>) -> Hint {
    let Write {
        bucket,
        key,
        source,
        record,
        ..
    } = put(NARROW, key, stamp_ms, value);
    Hint {
        bucket,
        key,
        targets: vec![NodeId(2)],
        source,
        record,
    }
}

#[test]
fn drain_is_not_finished_while_the_node_stores_hints() {
    let mut rig = Rig::new();
    assert_eq!(drain::is_over(&rig.store), Ok(true));
    let key = foreign(&rig);
    assert_eq!(rig.keep(&hint(&key, NOW_MS, text("v"))), WRITTEN);
    assert_eq!(drain::is_over(&rig.store), Ok(false));
    let key = rig.storage_key(NARROW, &key);
    rig.mutate(Mutation::Task(Task::Discard { key }));
    assert_eq!(drain::is_over(&rig.store), Ok(true));
}

#[test]
fn decommissioning_node_without_ranges_refuses_hints() {
    let mut rig = Rig::new();
    let key = foreign(&rig);
    let leaves = rig.view.place(rig.replica.node).unwrap();
    rig.view.members[leaves].state = MemberState::Leaving;
    assert_eq!(
        rig.keep(&hint(&key, NOW_MS, text("v"))),
        WRITTEN,
        "a node that still owns ranges should accept hints"
    );
    for partition in 0..rig.view.table.partitions {
        rig.view.table.regions[0].set(partition, &[1 - leaves as u32]);
    }
    let refused = rig.keep(&hint(&key, NOW_MS + 1, text("w")));
    assert_matches!(&refused, Answer::Refused(refusal) if refusal.kind == RefusalKind::NotReplica);
}

impl Rig {
    fn keep(&mut self, hint: &Hint) -> Answer {
        self.mutate(Mutation::Hint(hint.clone()))
    }

    fn kept(&self, key: &str) -> Option<StoredHint> {
        let key = self.storage_key(NARROW, key);
        crate::hints::store::read(&self.store, &[key])
            .pop()
            .unwrap()
            .unwrap()
    }

    fn tally(&self) -> Tally {
        Tally::of(&self.store).unwrap()
    }

    fn read_hinted(&self, key: &str) -> Answer {
        let read = Read::new(NARROW, Bytes::copy_from_slice(key.as_bytes()));
        self.answer(
            EPOCH,
            &Read {
                hinted: true,
                ..read
            },
        )
    }

    /// Replays all due hints to a replica that always gives `answer`. Returns the writes sent.
    fn deliver(&mut self, replayer: &mut Replayer, answer: &Answer) -> Vec<Write> {
        let mut sent = Vec::new();
        for replica in replayer.due(&self.tally(), self.now_ms) {
            let batch = replayer.next_batch(&self.store, &self.view, NodeId(1), replica);
            let batch = batch.unwrap();
            let answers = vec![answer.clone(); batch.items.len()];
            let tasks = replayer.handle_answers(&batch, Some(&answers), self.now_ms, 0);
            sent.extend(
                batch
                    .items
                    .into_iter()
                    .filter_map(|item| write_of(item.operation)),
            );
            let own = batch.own.into_iter();
            let tasks = batch.tasks.into_iter().chain(tasks).map(Mutation::Task);
            let mutations: Vec<_> = own.chain(tasks).collect();
            let (answers, _) = self.mutate_all(EPOCH, &mutations);
            assert!(
                answers.iter().all(|answer| *answer == WRITTEN),
                "{answers:?}"
            );
        }
        sent
    }
}

#[test]
fn hint_is_stored_until_its_replica_acknowledges_it() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    let hint = hint(&key, NOW_MS, text("v"));
    assert_eq!(rig.keep(&hint), WRITTEN);
    assert_eq!(
        rig.read(EPOCH, NARROW, &key, false),
        rig.read(EPOCH, NARROW, &key, true)
    );
    assert_eq!(
        refused(&rig.read(EPOCH, NARROW, &key, false)),
        Some(RefusalKind::NotReplica),
        "a hint must not make its holder a replica"
    );
    assert_eq!(rig.read_hinted(&key), Answer::Found(hint.record.clone()));
    assert_eq!(rig.tally().waiting, [(NodeId(2), 1)].into());

    let busy = Answer::Refused(Refusal::new(RefusalKind::Overloaded, "busy"));
    assert_eq!(rig.deliver(&mut replayer, &busy).len(), 1);
    assert_eq!(
        rig.deliver(&mut replayer, &WRITTEN),
        [],
        "the retry was not delayed"
    );
    rig.now_ms += 60_000;
    let sent = rig.deliver(&mut replayer, &WRITTEN);
    assert_eq!(sent.len(), 1);
    assert_eq!(
        (&sent[0].record, sent[0].source),
        (&hint.record, Source::Handoff)
    );
    assert_eq!(rig.kept(&key), None);
    assert_eq!(rig.tally(), Tally::default());
    for family in [Family::Hints, Family::Records] {
        assert_eq!(rig.store.entries(family), []);
    }
    assert_eq!(rig.read_hinted(&key), Answer::Absent(Absent::default()));
}

#[test]
fn newer_of_two_hints_for_a_key_is_kept_in_any_order() {
    let mut rig = Rig::new();
    let key = foreign(&rig);
    let old = hint(&key, NOW_MS, text("old"));
    let new = hint(&key, NOW_MS + 1, None);
    for order in [[&old, &new], [&new, &old], [&new, &new]] {
        let mut rig = Rig::new();
        for hint in order {
            assert_eq!(rig.keep(hint), WRITTEN);
        }
        assert_eq!(
            rig.kept(&key).unwrap().record,
            HintRecord::Lww(new.record.clone())
        );
        assert_eq!(rig.tally().waiting, [(NodeId(2), 1)].into());
        assert_eq!(
            rig.store.entries(Family::Notes).len(),
            2,
            "expected one note and the tally"
        );
    }
    // Both in one batch.
    let both = [old.clone(), new.clone()].map(Mutation::Hint);
    rig.mutate_all(EPOCH, &both);
    assert_eq!(
        rig.kept(&key).unwrap().record,
        HintRecord::Lww(new.record.clone())
    );
    assert_eq!(rig.tally().waiting, [(NodeId(2), 1)].into());
}

#[test]
fn newer_hint_that_arrives_during_delivery_is_kept() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    rig.keep(&hint(&key, NOW_MS, text("old")));
    let batch = replayer
        .next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2))
        .unwrap();
    let newer = hint(&key, NOW_MS + 1, text("new"));
    rig.keep(&newer);
    for task in replayer.handle_answers(&batch, Some(&[WRITTEN]), rig.now_ms, 0) {
        rig.mutate(Mutation::Task(task));
    }
    assert_eq!(
        rig.kept(&key).map(|kept| kept.record),
        Some(HintRecord::Lww(newer.record.clone()))
    );
}

#[test]
fn invalid_hints_are_refused() {
    let mut rig = Rig::new();
    let key = foreign(&rig);
    let own = key_of(&rig, NodeId(1), 0);
    let good = hint(&key, NOW_MS, text("v"));
    let for_replicas = |replicas: &[u64]| Hint {
        targets: replicas.iter().copied().map(NodeId).collect(),
        ..good.clone()
    };
    let mut corrupt = good.clone();
    corrupt.record.value = Bytes::from_static(b"w");
    for (hint, kind) in [
        (for_replicas(&[]), RefusalKind::NotReplica),
        (for_replicas(&[1]), RefusalKind::NotReplica),
        (for_replicas(&[2, 2]), RefusalKind::NotReplica),
        (for_replicas(&[9]), RefusalKind::NotReplica),
        (hint(&own, NOW_MS, text("v")), RefusalKind::NotReplica),
        (
            hint(&key, NOW_MS + 5_000, text("v")),
            RefusalKind::SkewedClock,
        ),
        (corrupt, RefusalKind::BadChecksum),
    ] {
        assert_eq!(refused(&rig.keep(&hint)), Some(kind), "{hint:?}");
    }
    assert_eq!(rig.store.entries(Family::Hints), []);
    let ahead = hint(&key, NOW_MS + 5_000, text("v"));
    let seen_elsewhere = Hint {
        source: Source::Repair,
        ..ahead
    };
    assert_eq!(
        rig.keep(&seen_elsewhere),
        WRITTEN,
        "a replica has already checked the timestamp of a repair write"
    );
}

#[test]
fn hints_stay_within_their_size_limit() {
    let mut rig = Rig::new();
    rig.replica.hint_bytes_max = 3_000;
    let keys: Vec<_> = (0..9).map(|n| key_of(&rig, NodeId(2), n)).collect();
    let value = || Some(Bytes::from(vec![7; 1_000]));
    let taken = keys
        .iter()
        .take_while(|key| rig.keep(&hint(key, NOW_MS, value())) == WRITTEN)
        .count();
    assert_eq!(taken, 2);
    let more = hint(&keys[taken], NOW_MS, value());
    assert_eq!(refused(&rig.keep(&more)), Some(RefusalKind::Full));
    let newer = hint(&keys[0], NOW_MS + 1, value());
    assert_eq!(
        rig.keep(&newer),
        WRITTEN,
        "replacing a hint needs no extra space"
    );
    assert!(rig.tally().bytes <= 3_000);
    let both = keys[..2].iter().map(|key| {
        Mutation::Task(Task::Discard {
            key: rig.storage_key(NARROW, key),
        })
    });
    let both: Vec<_> = both.collect();
    rig.mutate_all(EPOCH, &both);
    assert_eq!(rig.tally(), Tally::default());
    assert_eq!(rig.keep(&more), WRITTEN);
}

#[test]
fn quarantined_hint_is_listed_and_not_delivered() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    let old = hint(&key, NOW_MS, text("v"));
    rig.keep(&old);
    let storage_key = rig.storage_key(NARROW, &key);
    let quarantined = Task::QuarantineHint {
        key: storage_key.clone(),
    };
    rig.mutate(Mutation::Task(quarantined));
    assert_eq!(rig.deliver(&mut replayer, &WRITTEN), []);
    assert_eq!(
        crate::hints::store::quarantined_keys(&rig.store, 9).unwrap(),
        [storage_key]
    );
    let tally = rig.tally();
    assert_eq!((tally.quarantined, tally.waiting.len()), (1, 0));
    // The key may have been deleted and purged since, so reads ignore the hint.
    assert_matches!(rig.read_hinted(&key), Answer::Absent(_));
    let newer = hint(&key, NOW_MS + 1, text("newer"));
    assert_eq!(rig.keep(&newer), WRITTEN);
    assert_eq!(
        rig.deliver(&mut replayer, &WRITTEN).len(),
        1,
        "a newer hint should be delivered"
    );
    assert_eq!(rig.tally(), Tally::default());
}

#[test]
fn hint_is_delivered_to_the_node_that_replaced_its_target() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    let hint = hint(&key, NOW_MS, text("v"));
    rig.keep(&hint);
    // This node becomes the replica of every key.
    (0..2).for_each(|partition| rig.view.table.regions[0].set(partition, &[0, 1]));
    assert_eq!(rig.deliver(&mut replayer, &WRITTEN), []);
    assert_eq!(rig.found(NARROW, &key), Some(hint.record));
    assert_eq!(rig.tally(), Tally::default());
}

#[test]
fn hints_of_a_moved_partition_do_not_wait_for_the_down_former_replica() {
    let mut rig = Rig::new();
    rig.view.table.halve();
    let mut replayer = Replayer::default();
    for n in 0..40 {
        rig.keep(&hint(&key_of(&rig, NodeId(2), n), NOW_MS, text("v")));
    }
    for _ in 0..8 {
        rig.now_ms += 60_000;
        let batch = replayer.next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2));
        replayer.handle_answers(&batch.unwrap(), None, rig.now_ms, 0);
    }
    // This node takes over the partition of the last pending hint.
    let partitions = rig.view.table.partitions;
    let partition_of = |waiting: &Waiting| {
        let (hash, ..) = annulet_protocol::hash::parse_storage_key(&waiting.key).unwrap();
        hash.partition(partitions)
    };
    let waiting = waiting_for(&rig.store, NodeId(2), b"", 99).unwrap();
    let last = partition_of(&waiting[39]);
    rig.view.table.regions[0].set(last, &[0]);
    let stays = |waiting: &&Waiting| partition_of(waiting) != last;
    let stay: Vec<_> = waiting.iter().filter(stays).cloned().collect();
    let batch = replayer.next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2));
    let batch = batch.unwrap();
    assert!(batch.items.len() <= 1, "{batch:?}");
    rig.mutate_all(EPOCH, &batch.own);
    assert_eq!(waiting_for(&rig.store, NodeId(2), b"", 99).unwrap(), stay);
}

#[test]
fn large_hints_are_applied_locally_in_bounded_batches() {
    let mut rig = Rig::new();
    rig.view.value_bytes_max = 2 << 20;
    let mut replayer = Replayer::default();
    let value = Bytes::from(vec![7; 1 << 20]);
    for n in 0..6 {
        let key = key_of(&rig, NodeId(2), n);
        assert_eq!(rig.keep(&hint(&key, NOW_MS, Some(value.clone()))), WRITTEN);
    }
    // This node becomes the replica of every key.
    (0..2).for_each(|partition| rig.view.table.regions[0].set(partition, &[0, 1]));
    assert_eq!(rig.deliver(&mut replayer, &WRITTEN), []);
    assert_eq!(rig.tally().waiting, [(NodeId(2), 2)].into());
    assert_eq!(rig.deliver(&mut replayer, &WRITTEN), []);
    assert_eq!(rig.tally(), Tally::default());
}

#[test]
fn a_hint_that_is_too_old_for_its_holder_as_the_only_replica_is_quarantined() {
    let mut rig = Rig::new();
    let key = foreign(&rig);
    assert_eq!(rig.keep(&hint(&key, NOW_MS, text("v"))), WRITTEN);
    (0..2).for_each(|partition| rig.view.table.regions[0].set(partition, &[0, 1]));
    let marks = Marks {
        closed: Stamp::at(NOW_MS + 1),
        ..Marks::default()
    };
    let all = (KeyHash(0), KeyHash(u64::MAX));
    rig.marks.set(NARROW, all, marks, &mut Vec::new());
    let batch = Replayer::default().next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2));
    let own = batch.unwrap().own;
    rig.mutate_all(EPOCH, &own);
    assert_eq!((rig.tally().quarantined, rig.tally().waiting.len()), (1, 0));
    assert!(rig.kept(&key).is_some());
}

#[test]
fn hints_of_deleted_buckets_are_discarded_but_not_of_future_buckets() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    rig.keep(&hint(&key, NOW_MS, text("v")));
    let bucket = rig.view.bucket(NARROW).unwrap().clone();
    rig.view.buckets.retain(|bucket| bucket.number < NARROW);
    assert_eq!(rig.deliver(&mut replayer, &WRITTEN), []);
    assert_eq!(
        rig.tally().waiting.len(),
        1,
        "the bucket may be one that this view does not know yet"
    );
    rig.view.buckets.push(Bucket {
        number: bucket.number + 1,
        ..bucket
    });
    rig.now_ms += 60_000;
    rig.deliver(&mut replayer, &WRITTEN);
    assert_eq!(rig.tally(), Tally::default());
}

#[test]
fn hints_are_delivered_in_batches_in_hash_order() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let keys: Vec<_> = (0..300).map(|n| key_of(&rig, NodeId(2), n)).collect();
    let all: Vec<_> = keys
        .iter()
        .map(|key| Mutation::Hint(hint(key, NOW_MS, text("v"))))
        .collect();
    rig.mutate_all(EPOCH, &all);
    let mut sent = Vec::new();
    for expected in [128, 128, 44] {
        let batch = rig.deliver(&mut replayer, &WRITTEN);
        assert_eq!(batch.len(), expected);
        sent.extend(
            batch
                .into_iter()
                .map(|write| rig.view.hash(NARROW, &write.key)),
        );
    }
    assert!(sent.is_sorted());
    assert_eq!(rig.tally(), Tally::default());
    assert_eq!(waiting_for(&rig.store, NodeId(2), b"", 9).unwrap(), []);
}

#[test]
fn delivery_to_an_unreachable_replica_backs_off() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    rig.keep(&hint(&foreign(&rig), NOW_MS, text("v")));
    let mut tries = Vec::new();
    for _ in 0..300_000 / 100 {
        rig.now_ms += 100;
        for replica in replayer.due(&rig.tally(), rig.now_ms) {
            let batch = replayer
                .next_batch(&rig.store, &rig.view, NodeId(1), replica)
                .unwrap();
            assert_eq!(
                replayer.due(&rig.tally(), rig.now_ms),
                [],
                "only one batch may be in flight"
            );
            replayer.handle_answers(&batch, None, rig.now_ms, rig.now_ms);
            tries.push(rig.now_ms);
        }
    }
    assert!((10..40).contains(&tries.len()), "{tries:?}");
    replayer.handle_sign_of_life(NodeId(2));
    assert_eq!(replayer.due(&rig.tally(), rig.now_ms), [NodeId(2)]);
}

#[test]
fn undeliverable_hint_does_not_block_the_others() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let names: Vec<String> = (0..2_000).map(|number| number.to_string()).collect();
    let is_foreign = |name: &&String| {
        let hash = rig.view.hash(NARROW, name.as_bytes());
        !ReplicaSet::of(&rig.view, rig.view.bucket(NARROW).unwrap(), hash).contains(NodeId(1))
    };
    let foreign: Vec<_> = names.iter().filter(is_foreign).take(40).cloned().collect();
    for name in &foreign {
        rig.keep(&hint(name, NOW_MS, text("v")));
    }
    // Any request that contains this record gets no answer.
    let poison = rig.storage_key(NARROW, &foreign[17]);
    let mut taken = 0;
    for _ in 0..200 {
        rig.now_ms += 60_000;
        let batch = replayer.next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2));
        let batch = batch.unwrap();
        let refused = batch.items.iter().any(|item| item.key == poison);
        let answers = vec![WRITTEN; batch.items.len()];
        let answers = (!refused).then_some(&answers[..]);
        let tasks = replayer.handle_answers(&batch, answers, rig.now_ms, 0);
        taken += tasks.len();
        for task in tasks {
            rig.mutate(Mutation::Task(task));
        }
    }
    assert_eq!(taken, 39);
    assert_eq!(rig.tally().waiting, [(NodeId(2), 1)].into());
}

#[test]
fn hints_wait_for_their_sync() {
    let mut rig = Rig::new();
    let hint = hint(&foreign(&rig), NOW_MS, text("v"));
    let (_, point) = rig.mutate_all(EPOCH, &[Mutation::Hint(hint.clone())]);
    assert!(!rig.gate.is_open(point));
    let read = Read {
        hinted: true,
        ..Read::new(NARROW, hint.key)
    };
    let seen = rig
        .replica
        .read(&rig.store, rig.context(), [(EPOCH, &read)]);
    assert_eq!(rig.gate.rests_on(seen.touched), point);
}

fn write_of(operation: annulet_protocol::message::Operation) -> Option<Write> {
    match operation {
        annulet_protocol::message::Operation::Write(write) => Some(write),
        _ => None,
    }
}

#[test]
fn most_recently_tried_targets_are_retried_last() {
    let rig = Rig::new();
    let mut replayer = Replayer::default();
    let tally = Tally {
        waiting: (1..=20).map(|id| (NodeId(id), 1)).collect(),
        ..Tally::default()
    };
    for id in 1..=10 {
        let batch = replayer.next_batch(&rig.store, &rig.view, NodeId(1), NodeId(id));
        replayer.handle_answers(&batch.unwrap(), None, 0, 0);
    }
    let expected: Vec<_> = (11..=20).map(NodeId).collect();
    assert_eq!(replayer.due(&tally, 60_000)[..10], expected);
}

#[test]
fn other_targets_stay_due_while_a_batch_is_being_built() {
    let mut replayer = Replayer::default();
    let tally = Tally {
        waiting: [(NodeId(2), 1), (NodeId(3), 1)].into(),
        ..Tally::default()
    };
    let part = replayer.part(NodeId(2)).unwrap();
    assert!(
        replayer.part(NodeId(2)).is_none(),
        "only one batch per target at a time"
    );
    assert_eq!(replayer.due(&tally, 0), [NodeId(3)]);
    replayer.join(part);
    assert_eq!(replayer.due(&tally, 0).len(), 2);
}

#[test]
fn hint_is_kept_if_its_holder_stops_being_the_replica_mid_delivery() {
    let mut rig = Rig::new();
    let mut replayer = Replayer::default();
    let key = foreign(&rig);
    rig.keep(&hint(&key, NOW_MS, text("v")));
    let before = rig.view.clone();
    (0..2).for_each(|partition| rig.view.table.regions[0].set(partition, &[0, 1]));
    let batch = replayer.next_batch(&rig.store, &rig.view, NodeId(1), NodeId(2));
    let batch = batch.unwrap();
    // The preference lists change while the batch is in flight.
    rig.view = before;
    let tasks = replayer.handle_answers(&batch, None, rig.now_ms, 0);
    let tasks = batch.tasks.into_iter().chain(tasks).map(Mutation::Task);
    let mutations: Vec<_> = batch.own.into_iter().chain(tasks).collect();
    let (answers, _) = rig.mutate_all(EPOCH, &mutations);
    assert_eq!(refused(&answers[0]), Some(RefusalKind::NotReplica));
    assert!(rig.kept(&key).is_some());
}
