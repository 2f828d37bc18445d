use super::*;
use crate::storage::layout::{encode_whole, seal};
use crate::storage::memory::MemoryStore;
use crate::storage::{Change, Family, Store};
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const BUCKET: u32 = 1;
const PARTITIONS: u32 = 4;

#[derive(Default)]
struct Node {
    store: MemoryStore,
    fingerprints: Fingerprints,
    writes: u64,
}

/// Key 0 is in partition 0, key 1 in partition 1, and so on.
fn key(number: u64) -> Bytes {
    storage_key(
        KeyHash(number << 62 | number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2),
        BUCKET,
        b"key",
    )
}

impl Node {
    fn indexed() -> Self {
        let mut node = Self::default();
        (0..PARTITIONS).for_each(|partition| node.scan(partition, PARTITIONS));
        (0..8).for_each(|number| node.write(number));
        node.store.sync().unwrap();
        node
    }

    fn deep() -> Self {
        let node = Self::indexed();
        node.fingerprints.set_sizing(Sizing { piece_bytes: 32 });
        (0..PARTITIONS).for_each(|partition| node.scan(partition, PARTITIONS));
        assert!(node.depths().iter().all(|depth| *depth > 1));
        node
    }

    fn depths(&self) -> Vec<u8> {
        let inner = self.fingerprints.lock();
        inner.ranges.values().map(|one| one.totals.depth).collect()
    }

    /// The batch of a put, a put with a TTL, a delete or a purge, in turn.
    fn decide(&mut self, number: u64) -> Batch {
        self.writes += 1;
        let op = OpId {
            client: Incarnation([1; 16]),
            sequence: self.writes,
            first_sent_ms: 1,
        };
        let stamp = Stamp::at(self.writes);
        let value = Bytes::from(vec![0; self.writes as usize % 50]);
        let record =
            |value, expiry| Record::seal(BUCKET, b"key", Origin { stamp, op }, value, expiry);
        let after = match self.writes % 5 {
            0 => None,
            1 => Some(record(None, None)),
            2 => Some(record(Some(value), Some(1_000_000 - self.writes))),
            _ => Some(record(Some(value), None)),
        };
        let after = after.as_ref().map(encode_whole);
        let key = key(number);
        let mut batch = vec![match after.clone() {
            Some(entry) => Change::Put(Family::Records, key.clone(), entry),
            None => Change::Delete(Family::Records, key.clone()),
        }];
        let before = self
            .store
            .read(Family::Records, std::slice::from_ref(&key))
            .remove(0);
        self.fingerprints
            .apply(&[Replaced { key, before, after }], &mut batch);
        batch
    }

    fn write(&mut self, number: u64) {
        let batch = self.decide(number);
        self.store.write(batch).unwrap();
    }

    fn scan(&self, partition: u32, partitions: u32) {
        let mut records = self.store.entries(Family::Records);
        records.retain(|(key, _)| {
            parse_storage_key(key).unwrap().0.partition(partitions) == partition
        });
        let digest = |(key, entry): &(Bytes, Bytes)| (key.clone(), Digest::or_corrupt(key, entry));
        let digests: Vec<_> = records.iter().map(digest).collect();
        let mut batch = Batch::new();
        let range = (BUCKET, partition).into();
        let previous = self
            .fingerprints
            .extend_scan(partitions, range, &digests, None, &mut batch);
        assert_ne!(previous, Some(Previous::Wrong));
        self.store.write(batch).unwrap();
    }

    fn checkpoint(&self, bytes_max: usize) {
        let mut batch = Batch::new();
        self.fingerprints.checkpoint(bytes_max, &mut batch);
        self.store.write(batch).unwrap();
    }

    /// Checks the loaded summaries against a scan, and returns the partitions that have one.
    fn restart(&mut self) -> Vec<u32> {
        let batch;
        let sizing = self.fingerprints.sizing();
        (self.fingerprints, batch) = Fingerprints::load(&self.store);
        self.fingerprints.set_sizing(sizing);
        self.store.write(batch).unwrap();
        self.store.sync().unwrap();
        assert_eq!(
            self.fingerprints
                .mismatches(&self.store.entries(Family::Records)),
            []
        );
        let inner = self.fingerprints.lock();
        inner.ranges.keys().map(|range| range.partition).collect()
    }
}

#[test]
fn summaries_match_a_scan_after_any_crash_of_two_shards() {
    for seed in 0..200 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let invalidates = seed % 2 == 0;
        let mut node = Node::indexed();
        for _ in 0..200 {
            let number = random.random_range(0..24);
            if seed >= 100 && random.random_bool(0.05) {
                let piece_bytes = 64 << random.random_range(0..5);
                node.fingerprints.set_sizing(Sizing { piece_bytes });
            }
            match random.random_range(0..12) {
                0 => node.scan(number as u32 % PARTITIONS, PARTITIONS),
                1..=2 => node.checkpoint(1),
                3 => node.checkpoint(number as usize * 50),
                4 if invalidates => node.fingerprints.record_corrupt(&key(number)),
                5 => {
                    node.store
                        .crash_keeping(random.random_range(0..=node.store.unsynced()));
                    assert!(node.restart().len() == 4 || invalidates, "seed {seed}");
                }
                _ => {
                    let overtaken = node.decide(number);
                    node.write(number + 4);
                    node.store.write(overtaken).unwrap();
                }
            }
        }
    }
}

#[test]
fn a_write_that_bypasses_the_journal_is_a_mismatch() {
    let mut node = Node::indexed();
    let batch = node.decide(2);
    node.store.write(batch[..1].to_vec()).unwrap();
    let (loaded, _) = Fingerprints::load(&node.store);
    let records = node.store.entries(Family::Records);
    assert_eq!(loaded.mismatches(&records), [(BUCKET, 2).into()]);
}

#[test]
fn a_range_with_a_corrupt_record_has_no_summary_after_a_restart() {
    for (is_noted, is_overwritten) in [(true, false), (false, true), (true, true)] {
        let mut node = Node::indexed();
        node.store
            .corrupt(Family::Records, &key(1), |entry| entry[3] ^= 1);
        if is_noted {
            node.fingerprints.record_corrupt(&key(1));
            assert!(node.fingerprints.needs_checkpoint());
        }
        if is_overwritten {
            node.write(1);
        } else {
            node.checkpoint(1);
        }
        assert_eq!(node.restart(), [0, 2, 3]);
    }
}

#[test]
fn any_corrupt_entry_discards_all_summaries() {
    for (key, _) in Node::deep().store.entries(Family::Notes) {
        let mut node = Node::deep();
        node.store
            .corrupt(Family::Notes, &key, |entry| entry[9] ^= 1);
        assert!(node.restart().is_empty());
        assert_eq!(node.store.entries(Family::Notes), []);
    }
}

#[test]
fn a_new_partition_count_discards_the_stored_summaries() {
    let mut node = Node::indexed();
    node.scan(6, 2 * PARTITIONS);
    node.write(3);
    assert_eq!(node.restart(), [6]);
}

#[test]
fn a_long_journal_is_replaced_by_the_summaries_that_changed() {
    let mut node = Node::indexed();
    node.checkpoint(usize::MAX);
    let before = node.store.entries(Family::Notes);
    while !node.fingerprints.needs_checkpoint() {
        assert!(node.writes < 30_000);
        node.write(0);
    }
    node.restart();
    assert!(node.fingerprints.needs_checkpoint());
    node.checkpoint(usize::MAX);
    assert!(!node.fingerprints.needs_checkpoint());
    assert_eq!(node.store.entries(Family::Notes)[1..], before[1..]);
    assert_eq!(node.restart().len(), 4);
}

#[test]
fn summaries_of_a_release_before_0_5_are_deleted_and_a_scan_replaces_them() {
    let mut node = Node::indexed();
    node.checkpoint(usize::MAX);
    let records = node.store.entries(Family::Records);
    let mut batch = vec![layout::delete_all()];
    for (key, value) in node.store.entries(Family::Notes) {
        let key = [b"Rf", &PARTITIONS.to_be_bytes()[..], &key[3..]].concat();
        let value = seal(value[20..value.len() - 4].to_vec());
        batch.push(Change::Put(Family::Notes, key.into(), value));
    }
    node.store.write(batch).unwrap();
    assert!(node.restart().is_empty());
    assert_eq!(node.store.entries(Family::Notes), []);
    assert_eq!(node.store.entries(Family::Records), records);

    (0..PARTITIONS).for_each(|partition| node.scan(partition, PARTITIONS));
    node.write(1);
    assert_eq!(node.restart(), [0, 1, 2, 3]);
}

#[test]
fn a_deep_range_keeps_its_depth_and_stores_only_the_pieces_that_changed() {
    let mut node = Node::deep();
    node.checkpoint(usize::MAX);
    let depths = node.depths();
    let before = node.store.entries(Family::Notes);
    node.write(1);
    node.scan(2, PARTITIONS);
    node.checkpoint(usize::MAX);
    let mut changed = node.store.entries(Family::Notes);
    changed.retain(|entry| !before.contains(entry));
    let kinds: Vec<_> = changed.iter().map(|(key, _)| &key[..3]).collect();
    assert_eq!(kinds, [b"Rfc", b"Rfc", b"Rfd"]);
    node.restart();
    assert_eq!(node.depths(), depths);
}

#[test]
fn a_missing_piece_discards_all_summaries() {
    let keys = Node::deep().store.entries(Family::Notes).into_iter();
    for (key, _) in keys.filter(|(key, _)| key.starts_with(b"Rfd")) {
        let mut node = Node::deep();
        node.store
            .write(vec![Change::Delete(Family::Notes, key)])
            .unwrap();
        assert!(node.restart().is_empty());
    }
}

#[test]
fn pieces_do_not_outlive_their_summary() {
    let mut node = Node::deep();
    let orphaning = Change::Delete(Family::Notes, layout::summary_key((BUCKET, 0).into()));
    node.store.write(vec![orphaning]).unwrap();
    assert_eq!(node.restart(), [1, 2, 3]);
    node.fingerprints.record_corrupt(&key(1));
    node.checkpoint(usize::MAX);
    let mut batch = Batch::new();
    node.fingerprints.remove_bucket(BUCKET, &mut batch);
    node.store.write(batch).unwrap();
    assert_eq!(node.store.entries(Family::Notes), []);
}

#[test]
fn any_run_of_whole_leaves_has_the_fingerprint_of_its_records() {
    let mut node = Node::deep();
    (0..2_000).for_each(|number| node.write(4 * number));
    let records = node.store.entries(Family::Records);
    let leaves = (LEAVES as u64) << node.depths()[0];
    let width = (1 << 62) / leaves;
    let of = |from, end: u64| {
        let token_range = (KeyHash(from), KeyHash(end - 1));
        node.fingerprints
            .of_leaves(PARTITIONS, (BUCKET, 0).into(), token_range)
    };
    let mut random = ChaCha8Rng::seed_from_u64(0);
    for _ in 0..200 {
        let first = random.random_range(0..leaves);
        let run = first * width..random.random_range(first + 1..=leaves) * width;
        let expected = records
            .iter()
            .filter(|(key, _)| run.contains(&parse_storage_key(key).unwrap().0.0))
            .fold(0, |all, (key, entry)| {
                all ^ Digest::or_corrupt(key, entry).fingerprint
            });
        assert_eq!(of(run.start, run.end), Some(expected));
        assert_eq!(of(run.start + width / 2, run.end), None);
    }
}
