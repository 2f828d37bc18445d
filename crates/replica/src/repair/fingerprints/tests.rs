use super::*;
use crate::storage::layout::{encode_whole, seal};
use crate::storage::memory::MemoryStore;
use crate::storage::{Change, Family, Store};
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use rand::{Rng, SeedableRng};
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
    storage_key(KeyHash(number << 62 | number << 50), BUCKET, b"key")
}

impl Node {
    fn indexed() -> Self {
        let mut node = Self::default();
        (0..PARTITIONS).for_each(|partition| node.scan(partition, PARTITIONS));
        (0..8).for_each(|number| node.write(number));
        node.store.sync().unwrap();
        node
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
        (self.fingerprints, batch) = Fingerprints::load(&self.store);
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
    for seed in 0..100 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let invalidates = seed % 2 == 0;
        let mut node = Node::indexed();
        for _ in 0..200 {
            let number = random.random_range(0..24);
            match random.random_range(0..12) {
                0 => node.scan(number as u32 % PARTITIONS, PARTITIONS),
                1..=3 => node.checkpoint(1),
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
    for (key, _) in Node::indexed().store.entries(Family::Notes) {
        let mut node = Node::indexed();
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
fn summaries_of_an_older_release_are_used_once_and_converted() {
    for converts in [false, true] {
        let mut node = Node::indexed();
        node.checkpoint(usize::MAX);
        let mut batch = vec![layout::delete_all()];
        for (key, value) in node.store.entries(Family::Notes) {
            let key = [b"Rf", &PARTITIONS.to_be_bytes()[..], &key[3..]].concat();
            let value = seal(value[20..value.len() - 4].to_vec());
            batch.push(Change::Put(Family::Notes, key.into(), value));
        }
        node.store.write(batch).unwrap();
        assert_eq!(node.restart().len(), 4);
        node.write(1);
        while converts && node.fingerprints.needs_checkpoint() {
            node.checkpoint(1);
        }
        assert_eq!(node.restart().len(), if converts { 4 } else { 0 });
    }
}
