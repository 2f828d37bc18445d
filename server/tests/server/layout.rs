//! Records are ordered by bucket on disk, but are read and deleted by storage key.

use crate::storage::{SIZES, files, open};
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Change, Family, Span, Store};
use annulet_server::storage::Engine;
use annulet_server::storage::rocks::RocksStore;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const BUCKETS: [u32; 5] = [0, 1, 2, 256, u32::MAX];

/// Deterministic choices among few values, so that keys and bounds often meet.
struct Choices(u64);

impl Choices {
    fn of<T: Copy>(&mut self, values: &[T]) -> T {
        self.0 += 1;
        values[xxh3_64(&self.0.to_be_bytes()) as usize % values.len()]
    }

    fn key(&mut self) -> Bytes {
        let hash = KeyHash(self.of(&[0, 1, 255, 256, 1 << 63, u64::MAX]));
        let name = self.of(&[&b"\0"[..], b"a", b"ab", b"\xff"]);
        storage_key(hash, self.of(&BUCKETS), name)
    }

    fn bound(&mut self) -> Bytes {
        let mut key = self.key();
        key.truncate(self.of(&[0, 3, 8, 8, 9, 11, 12, 20, 20]));
        key
    }

    fn until(&mut self) -> Option<Bytes> {
        self.of(&[true, false]).then(|| self.bound())
    }

    fn change(&mut self) -> Change {
        match self.of(&std::array::from_fn::<_, 40, _>(|index| index)) {
            0 => Change::DeleteBucket(self.of(&BUCKETS)),
            1 => Change::DeleteRange(Family::Records, self.bound(), self.until()),
            2..6 => Change::Delete(Family::Records, self.key()),
            _ => Change::Put(Family::Records, self.key(), self.0.to_string().into()),
        }
    }
}

#[test]
fn the_store_on_disk_agrees_with_the_store_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = open(directory.path());
    let memory = MemoryStore::default();
    let mut choices = Choices(0);
    for round in 0..2_000 {
        let batch = vec![choices.change(), choices.change(), choices.change()];
        disk.write(batch.clone()).unwrap();
        memory.write(batch).unwrap();
        if round % 500 == 499 {
            drop(disk);
            disk = open(directory.path());
        }
        let span = Span {
            bucket: choices.of(&[None, None, Some(1), Some(u32::MAX)]),
            from: choices.bound(),
            until: choices.until(),
            entries_max: choices.of(&[1, 3, 20, usize::MAX]),
            bytes_max: choices.of(&[1, 100, usize::MAX]),
            is_short: false,
            group: None,
        };
        let found = disk.range(Family::Records, &span).unwrap();
        let expected = memory.range(Family::Records, &span).unwrap();
        assert_eq!(found.entries, expected.entries, "{span:?}");
        assert!(found.cut || !expected.cut, "{span:?}");
        assert!(found.entries.is_empty() || !disk.is_surely_empty(Family::Records, &span));
        let keys = [choices.key(), choices.key()];
        let read = |store: &dyn Store| store.read(Family::Records, &keys);
        assert_eq!(read(&disk), read(&memory));
        let listed = disk.buckets().unwrap();
        assert!(memory.buckets().unwrap().iter().all(|b| listed.contains(b)));
    }
    disk.write(BUCKETS.map(Change::DeleteBucket).to_vec())
        .unwrap();
    drop(disk);
    assert_eq!(open(directory.path()).buckets(), Ok(Vec::new()));
}

fn record(bucket: u32, number: u64) -> (Bytes, Bytes) {
    let hash = xxh3_64(&number.to_be_bytes());
    let words = (0..100).flat_map(|word| xxh3_64(&(hash ^ word).to_be_bytes()).to_be_bytes());
    (storage_key(KeyHash(hash), bucket, b"k"), words.collect())
}

fn put(entry: (Bytes, Bytes)) -> Change {
    let (key, value) = entry;
    Change::Put(Family::Records, key, value)
}

fn everything() -> Span {
    Span::prefix(&[], usize::MAX, usize::MAX)
}

#[test]
fn reading_a_bucket_touches_no_block_in_the_middle_of_another() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let records = |bucket, count| (0..count).map(move |number| put(record(bucket, number)));
    let batch = records(1, 20)
        .chain(records(2, 1_000))
        .chain(records(3, 20));
    store.write(batch.collect()).unwrap();
    store.flush_memtables().unwrap();
    drop(store);
    let file = files(directory.path(), ".sst").pop_first().unwrap();
    let file = directory.path().join("store").join(file);
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[100_000..700_000].fill(0);
    std::fs::write(file, bytes).unwrap();
    let store = open(directory.path());
    let count = |bucket| {
        let slice = store.range(Family::Records, &everything().in_bucket(bucket));
        slice.ok().map(|slice| slice.entries.len())
    };
    assert_eq!([1, 2, 3].map(count), [Some(20), None, Some(20)]);
    assert!(store.range(Family::Records, &everything()).is_err());
    assert_eq!(store.buckets(), Ok(vec![1, 2, 3]));
}

#[test]
fn a_format_1_store_is_migrated_with_its_overwrites_and_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    let db = rocksdb::DB::open_cf(&options, &path, ["records", "values", "hints"]).unwrap();
    let family = |name| db.cf_handle(name).unwrap();
    let expected = MemoryStore::default();
    for number in 0..15_000 {
        let (key, value) = record(number as u32 % 3, number);
        db.put_cf(family("records"), &key, &value).unwrap();
        expected.write(vec![put((key, value))]).unwrap();
    }
    db.compact_range_cf(family("records"), None::<&[u8]>, None::<&[u8]>);
    // These changes are only in the write-ahead log.
    let (key, _) = record(7, 0);
    for name in ["records", "values", "hints"] {
        db.put_cf(family(name), &key, name).unwrap();
    }
    let (from, until) = (Bytes::from(vec![0x10]), Bytes::from(vec![0x20]));
    db.delete_range_cf(family("records"), &from, &until)
        .unwrap();
    let range = Change::DeleteRange(Family::Records, from, Some(until));
    let changes = vec![put((key.clone(), "records".into())), range];
    expected.write(changes).unwrap();
    drop(db);
    for _ in 0..2 {
        let store = RocksStore::open(&path, SIZES, false).unwrap();
        let found = store.range(Family::Records, &everything()).unwrap();
        assert!(found.entries == expected.entries(Family::Records));
        assert_eq!(store.buckets(), Ok(vec![0, 1, 2, 7]));
        for (family, name) in [(Family::Values, "values"), (Family::Hints, "hints")] {
            let found = store.read(family, std::slice::from_ref(&key));
            assert_eq!(found, [Ok(Some(name.into()))]);
        }
    }
}
