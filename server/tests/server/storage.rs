//! Tests that the on-disk store gives the same guarantees as the in-memory store.

use crate::space::noise;
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Change, Family, Span, Store};
use annulet_server::storage::NOT_CACHED;
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_server::storage::{Engine, Urgency};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tracing::{Event, Metadata, Subscriber, span};

pub(crate) const SIZES: Sizes = Sizes {
    cache: 8 << 20,
    write_buffer: 8 << 20,
    open_files: 64,
    background_jobs: 2,
};

pub(crate) fn open(directory: &Path) -> RocksStore {
    RocksStore::open(&directory.join("store"), SIZES, true).unwrap()
}

fn put(family: Family, key: &'static str, value: impl Into<Bytes>) -> Change {
    Change::Put(family, key.into(), value.into())
}

fn read(store: &impl Store, family: Family, keys: &[&'static str]) -> Vec<Option<Bytes>> {
    let keys: Vec<_> = keys.iter().map(|key| Bytes::from(*key)).collect();
    store
        .read(family, &keys)
        .into_iter()
        .map(Result::unwrap)
        .collect()
}

fn some(value: &'static str) -> Option<Bytes> {
    Some(value.into())
}

/// Checks the contract of every store, except for durability.
fn check_store_contract(store: &impl Store) {
    use Family::{Records, Values};
    assert_eq!(read(store, Records, &[]), Vec::<Option<Bytes>>::new());
    assert_eq!(read(store, Records, &["a"]), [None]);
    store.write(Vec::new()).unwrap();

    store
        .write(vec![put(Records, "a", "1"), put(Records, "b", "2")])
        .unwrap();
    assert_eq!(
        read(store, Records, &["b", "x", "a", "b"]),
        [some("2"), None, some("1"), some("2")]
    );
    assert_eq!(
        read(store, Values, &["a"]),
        [None],
        "column families must be separate"
    );

    store
        .write(vec![
            put(Values, "a", "long"),
            Change::Delete(Records, "b".into()),
        ])
        .unwrap();
    assert_eq!(read(store, Records, &["a", "b"]), [some("1"), None]);
    assert_eq!(read(store, Values, &["a", "b"]), [some("long"), None]);

    let delete = Change::Delete(Records, "a".into());
    store
        .write(vec![put(Records, "a", "9"), delete, put(Records, "c", "3")])
        .unwrap();
    assert_eq!(
        read(store, Records, &["a", "c"]),
        [None, some("3")],
        "the last change of a batch must win"
    );
    store
        .write(vec![
            Change::Delete(Records, "never".into()),
            put(Records, "", ""),
        ])
        .unwrap();
    assert_eq!(
        read(store, Records, &["", "never"]),
        [some(""), None],
        "an empty value must differ from an absent one"
    );

    let bytes: Vec<u8> = (0..=255).cycle().take(300_000).collect();
    store
        .write(vec![put(Values, "long", bytes.clone())])
        .unwrap();
    store.sync().unwrap();
    assert_eq!(read(store, Values, &["long"]), [Some(bytes.into())]);
    let many: Vec<_> = (0..500u32)
        .map(|i| Bytes::from(i.to_be_bytes().to_vec()))
        .collect();
    let puts = many
        .iter()
        .map(|key| Change::Put(Records, key.clone(), key.clone()));
    store.write(puts.collect()).unwrap();
    let found = store.read(Records, &many);
    assert!(
        found
            .into_iter()
            .zip(many)
            .all(|(found, key)| found == Ok(Some(key)))
    );
    store.sync().unwrap();
    check_range_reads(store);
}

/// Range reads return keys in order, and respect their limits.
fn check_range_reads(store: &impl Store) {
    let keys = |span: &Span| {
        let slice = store.range(Family::Notes, span).unwrap();
        let key = |(key, value): (Bytes, Bytes)| {
            assert_eq!(key, value);
            String::from_utf8(key.to_vec()).unwrap()
        };
        (
            slice.entries.into_iter().map(key).collect::<Vec<_>>(),
            slice.cut,
        )
    };
    let all = Span::prefix(b"", 100, usize::MAX);
    assert_eq!(keys(&all), (vec![], false));
    let names = ["a", "b1", "b2", "b3", "c"];
    let puts = names.map(|name| put(Family::Notes, name, name));
    store.write(puts.to_vec()).unwrap();
    assert_eq!(keys(&all).0, names);
    let b = Span::prefix(b"b", 100, usize::MAX);
    assert_eq!(
        keys(&b),
        (vec!["b1".into(), "b2".into(), "b3".into()], false)
    );
    let after = b.clone().after(b"b1");
    assert_eq!(keys(&after), (vec!["b2".into(), "b3".into()], false));
    let few = Span::prefix(b"b", 2, usize::MAX);
    assert_eq!(keys(&few), (vec!["b1".into(), "b2".into()], true));
    let short = Span::prefix(b"b", 100, 3);
    assert_eq!(
        keys(&short),
        (vec!["b1".into()], true),
        "an entry has 4 bytes"
    );
    assert_eq!(keys(&Span::prefix(b"bb", 100, usize::MAX)), (vec![], false));
}

#[test]
fn memory_store_meets_the_store_contract() {
    check_store_contract(&MemoryStore::default());
}

#[test]
fn disk_store_meets_the_store_contract() {
    let directory = tempfile::tempdir().unwrap();
    check_store_contract(&open(directory.path()));
}

#[test]
fn synced_writes_survive_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let long = vec![7; 100_000];
    for written_out in [false, true] {
        let store = open(directory.path());
        store.write(vec![put(Family::Records, "a", "1")]).unwrap();
        store
            .write(vec![put(Family::Values, "a", long.clone())])
            .unwrap();
        store.sync().unwrap();
        if written_out {
            store.flush_memtables().unwrap();
        }
        drop(store);
        let store = open(directory.path());
        assert_eq!(read(&store, Family::Records, &["a"]), [some("1")]);
        assert_eq!(
            read(&store, Family::Values, &["a"]),
            [Some(long.clone().into())]
        );
    }
}

#[test]
fn unflushed_bytes_follow_the_data_and_omit_notes_and_the_filter() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let note = put(Family::Notes, "a", noise().slice(..10_000));
    store
        .write(vec![note, put(Family::Records, "a", "1")])
        .unwrap();
    let small = store.usage();
    assert!(small.memtables > 300_000, "{small:?}");
    assert!(small.unflushed < 20_000, "{small:?}");
    let value = put(Family::Values, "a", noise().slice(..100_000));
    store.write(vec![value]).unwrap();
    assert!(store.usage().unflushed > 100_000);
}

#[test]
fn large_values_are_stored_in_blob_files() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    store
        .write(vec![put(Family::Values, "a", noise().slice(..100_000))])
        .unwrap();
    store.write(vec![put(Family::Records, "a", "1")]).unwrap();
    assert!(store.usage().memtables > 100_000);
    store.flush_memtables().unwrap();
    let usage = store.usage();
    assert!(usage.blobs >= 100_000, "{usage:?}");
    assert!(usage.tables > 0 && usage.tables < 10_000, "{usage:?}");
    let blobs = std::fs::read_dir(directory.path().join("store")).unwrap();
    let blobs = blobs.filter(|file| {
        let name = file.as_ref().unwrap().file_name();
        name.to_string_lossy().ends_with(".blob")
    });
    assert_eq!(blobs.count(), 1);
}

/// The names of the files in the store's directory that have this suffix.
pub(crate) fn files(directory: &Path, end: &str) -> BTreeSet<String> {
    let files = std::fs::read_dir(directory.join("store")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(end)).collect()
}

/// Polls until the store's background work makes a condition true.
#[expect(
    clippy::disallowed_methods,
    reason = "the store signals no completion, so this polls a condition with a timeout"
)]
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..3_000 {
        if holds() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    panic!("timed out waiting for {what}");
}

#[test]
fn compaction_does_not_rewrite_live_blob_files() {
    const ROUNDS: usize = 20;
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let value = noise().slice(..10_000);
    let mut written = BTreeSet::new();
    for round in 0..ROUNDS {
        let key = |at: usize| Bytes::from(format!("{at}/{round}"));
        let puts = (0..100).map(|at| Change::Put(Family::Values, key(at), value.clone()));
        store.write(puts.collect()).unwrap();
        store.flush_memtables().unwrap();
        store.reclaim(Urgency::Routine, &|| u64::MAX).unwrap();
        written.extend(files(directory.path(), ".blob"));
    }
    wait_until("compaction", || {
        files(directory.path(), ".sst").len() < ROUNDS / 2
    });
    assert_eq!(files(directory.path(), ".blob"), written);
}

#[test]
fn cached_read_returns_data_in_memory_and_reports_a_cache_miss() {
    let directory = tempfile::tempdir().unwrap();
    let keys = [Bytes::from("a"), Bytes::from("none")];
    let store = open(directory.path());
    store.write(vec![put(Family::Records, "a", "1")]).unwrap();
    let expected = [Ok(some("1")), Ok(None)];
    assert_eq!(
        store.read_cached(Family::Records, &keys),
        expected,
        "from the memtable"
    );
    store.flush_memtables().unwrap();
    drop(store);
    let store = open(directory.path());
    assert_eq!(
        store.read_cached(Family::Records, &keys[..1]),
        [NOT_CACHED],
        "no block was read yet"
    );
    assert_eq!(store.read_cached(Family::Records, &keys)[0], NOT_CACHED);
    store.read(Family::Records, &keys);
    assert_eq!(
        store.read_cached(Family::Records, &keys),
        expected,
        "from the cache"
    );
    assert_eq!(
        store.read_cached(Family::Records, &keys[..1]),
        [Ok(some("1"))]
    );
}

#[test]
fn first_version_store_gains_the_missing_column_families() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    let first = ["default", "records", "values"];
    let db = rocksdb::DB::open_cf(&options, &path, first).unwrap();
    let records = db.cf_handle("records").unwrap();
    db.put_cf(records, "a", "1").unwrap();
    drop(db);
    let store = RocksStore::open(&path, SIZES, false).unwrap();
    assert_eq!(read(&store, Family::Records, &["a"]), [some("1")]);
    assert_eq!(read(&store, Family::Hints, &["a"]), [None]);
    store.write(vec![put(Family::Notes, "a", "2")]).unwrap();
    assert_eq!(read(&store, Family::Notes, &["a"]), [some("2")]);
}

#[test]
fn missing_store_is_not_created_unless_requested() {
    let directory = tempfile::tempdir().unwrap();
    let missing = RocksStore::open(&directory.path().join("store"), SIZES, false);
    assert!(missing.unwrap_err().contains("does not exist"));
}

#[test]
fn keys_in_a_corrupt_block_read_as_errors_not_as_absent() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let store = open(directory.path());
    store
        .write(vec![put(Family::Records, "a", vec![1; 3000])])
        .unwrap();
    store
        .write(vec![put(Family::Values, "b", noise().slice(..30_000))])
        .unwrap();
    store.flush_memtables().unwrap();
    drop(store);
    for file in std::fs::read_dir(&path).unwrap() {
        let file = file.unwrap().path();
        let kind = file
            .extension()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let mut bytes = std::fs::read(&file).unwrap();
        match kind.as_str() {
            // Corrupt the data block, which comes first in the file.
            "sst" => bytes[10] ^= 1,
            // Corrupt the value, which fills nearly the whole file.
            "blob" => *bytes.get_mut(15_000).unwrap() ^= 1,
            _ => continue,
        }
        std::fs::write(&file, bytes).unwrap();
    }
    let store = open(directory.path());
    let corrupt = |family, key: &'static str| store.read(family, &[key.into()]).remove(0).is_err();
    assert!(corrupt(Family::Records, "a"));
    assert!(corrupt(Family::Values, "b"));
    assert_eq!(store.read(Family::Records, &["x".into()]), [Ok(None)]);
}

/// Counts log events.
struct Lines(Arc<AtomicUsize>);

impl Subscriber for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[test]
fn repeated_reads_of_a_corrupt_key_do_not_flood_the_log() {
    const READS: usize = 1_000;
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let long = put(Family::Records, "a", vec![1; 3000]);
    store.write(vec![long]).unwrap();
    store.flush_memtables().unwrap();
    drop(store);
    for name in files(directory.path(), ".sst") {
        let file = directory.path().join("store").join(name);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[10] ^= 1;
        std::fs::write(&file, bytes).unwrap();
    }
    let store = open(directory.path());
    let lines = Arc::new(AtomicUsize::new(0));
    tracing::subscriber::with_default(Lines(lines.clone()), || {
        for _ in 0..READS {
            let found = store.read(Family::Records, &["a".into()]);
            assert!(found[0].is_err(), "{found:?}");
        }
    });
    let lines = lines.load(Ordering::Relaxed);
    assert!((1..READS / 10).contains(&lines), "{lines} lines");
}

#[test]
fn corrupt_block_does_not_affect_neighboring_blocks() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let keys = (0..60u8).map(|number| storage_key(KeyHash(number.into()), 1, b"k"));
    let keys: Vec<_> = keys.collect();
    let value = Bytes::from(vec![1; 3000]);
    let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), value.clone());
    store.write(keys.iter().map(put).collect()).unwrap();
    store.flush_memtables().unwrap();
    drop(store);
    let files = std::fs::read_dir(directory.path().join("store")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let sorted = files.filter(|file| file.extension().is_some_and(|kind| kind == "sst"));
    let longest = sorted.max_by_key(|file| std::fs::metadata(file).unwrap().len());
    let longest = longest.unwrap();
    let mut bytes = std::fs::read(&longest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&longest, bytes).unwrap();
    let store = open(directory.path());
    let mut corrupt = 0;
    for key in keys {
        let span = Span {
            bucket: None,
            from: key.clone(),
            until: None,
            entries_max: 1,
            bytes_max: usize::MAX,
            is_short: false,
            group: None,
        };
        let slice = store.range(Family::Records, &span);
        let first = slice.map(|slice| slice.entries[0].0.clone());
        let found = store.read(Family::Records, std::slice::from_ref(&key));
        let is_well = found[0].is_ok();
        assert_eq!(first.ok(), is_well.then_some(key));
        corrupt += usize::from(!is_well);
    }
    assert!((1..10).contains(&corrupt), "{corrupt} records are corrupt");
}

/// A store with three synced records in its write-ahead log. Returns the directory, the log's path
/// and the log's bytes.
fn store_with_wal() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let store = open(directory.path());
    for key in ["a", "b", "c"] {
        store
            .write(vec![put(Family::Records, key, vec![1; 50_000])])
            .unwrap();
    }
    store.sync().unwrap();
    drop(store);
    let logs = std::fs::read_dir(&path)
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut logs: Vec<_> = logs
        .filter(|f| f.extension().is_some_and(|k| k == "log"))
        .collect();
    logs.sort_by_key(|log| std::fs::metadata(log).unwrap().len());
    let log = logs.pop().unwrap();
    let whole = std::fs::read(&log).unwrap();
    assert!(whole.len() > 150_000);
    (directory, log, whole)
}

#[test]
fn truncated_wal_is_replayed_up_to_the_torn_tail() {
    let (directory, log, whole) = store_with_wal();
    let path = directory.path().join("store");
    std::fs::write(&log, &whole[..whole.len() - 1000]).unwrap();
    let store = RocksStore::open(&path, SIZES, false).unwrap();
    let lengths = read(&store, Family::Records, &["a", "b", "c"]);
    let lengths: Vec<_> = lengths
        .iter()
        .map(|value| value.as_ref().map(Bytes::len))
        .collect();
    assert_eq!(
        lengths,
        [Some(50_000), Some(50_000), None],
        "a torn tail must drop only the last record"
    );
    drop(store);
}

#[test]
fn corruption_before_the_wal_tail_fails_the_open() {
    let (directory, log, whole) = store_with_wal();
    let path = directory.path().join("store");
    let mut corrupt = whole;
    corrupt[1000] ^= 1;
    std::fs::write(&log, corrupt).unwrap();
    let opened = RocksStore::open(&path, SIZES, false);
    assert!(
        opened.unwrap_err().contains("Corruption"),
        "skipping the corruption would lose acknowledged writes"
    );
}

#[test]
fn wal_that_cannot_be_synced_fails_the_open() {
    let (directory, log, _) = store_with_wal();
    // An fsync of this file fails.
    let other = log.with_file_name("999999.log");
    std::os::unix::fs::symlink("/dev/null", other).unwrap();
    let opened = RocksStore::open(&directory.path().join("store"), SIZES, false);
    let why = opened.unwrap_err();
    assert!(why.contains("cannot sync"), "{why}");
}

#[test]
#[ignore = "long tier"]
fn long_tier_checksums_are_hardware_accelerated() {
    if !cfg!(target_arch = "x86_64") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    let log = std::fs::read_to_string(directory.path().join("store/LOG")).unwrap();
    let line = log
        .lines()
        .find(|line| line.contains("Fast CRC32 supported"));
    assert!(
        line.unwrap().contains("Supported on x86"),
        "{line:?}: RocksDB was built without it"
    );
}
