use super::*;
use crate::storage::wrap::Plain;
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_replica::storage::memory::MemoryStore;
use xxhash_rust::xxh3::xxh3_64_with_seed;

fn key(number: u64) -> Bytes {
    storage_key(KeyHash(number / 2), (number % 2) as u32, b"key")
}

#[test]
fn prefetched_reads_equal_the_store_after_any_writes() {
    let keys: Vec<_> = (0..16).map(key).collect();
    let whole = Span::token_range(KeyHash(1), KeyHash(6), usize::MAX, usize::MAX).in_bucket(1);
    for seed in 0..2_000 {
        let store = MemoryStore::default();
        let aheads = ReadAheads::default();
        let write = |step: u8| {
            let random = xxh3_64_with_seed(&[step], seed);
            let batch = vec![match random / 16 % 60 {
                0 => Change::DeleteBucket(1),
                1 => Change::DeleteRange(Family::Records, key(random % 16), None),
                2..25 => Change::Delete(Family::Records, key(random % 16)),
                _ => Change::Put(Family::Records, key(random % 16), vec![step].into()),
            }];
            store.write(batch.clone()).unwrap();
            aheads.record_write(&batch);
        };
        let span = Span {
            entries_max: 1 + seed as usize % 6,
            ..whole.clone()
        };
        (0..20).for_each(write);
        let ahead = aheads.begin();
        (20..23).for_each(write);
        let recording = Recording(Plain(&store), &ahead);
        recording.read(Family::Records, &keys[..12]);
        recording.range(Family::Records, &span).unwrap();
        (23..33).for_each(write);

        let prefetched = Prefetched::new(&store, [&*ahead]);
        assert_eq!(
            prefetched.read(Family::Records, &keys),
            store.read(Family::Records, &keys)
        );
        let Slice { mut entries, cut } = prefetched.range(Family::Records, &span).unwrap();
        if cut {
            let rest = whole.clone().after(&entries.last().unwrap().0);
            entries.extend(store.range(Family::Records, &rest).unwrap().entries);
        }
        assert_eq!(
            entries,
            store.range(Family::Records, &whole).unwrap().entries,
            "seed {seed}"
        );
    }
}
