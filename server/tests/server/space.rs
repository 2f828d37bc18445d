//! The store returns the space of dead data, in steps that fit on the disk.

mod compression;
mod cost;
mod erase;

use annulet_replica::storage::{Change, Family, Store};
use annulet_server::config::Compression;
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_server::storage::{Engine, Reclaimed, Urgency};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

const MIB: u64 = 1 << 20;
const SIZES: Sizes = Sizes {
    cache: 8 << 20,
    write_buffer: 4 << 20,
    open_files: 512,
    background_jobs: 2,
};

struct Bench {
    store: RocksStore,
    directory: TempDir,
}

impl Bench {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), SIZES, true).unwrap();
        Self { store, directory }
    }

    fn reopened(self) -> Self {
        self.reopened_with(SIZES, Compression::default())
    }

    fn reopened_with(self, sizes: Sizes, compression: Compression) -> Self {
        let Self { store, directory } = self;
        drop(store);
        let store = RocksStore::open_with(directory.path(), sizes, compression, false).unwrap();
        Self { store, directory }
    }

    fn write(&self, changes: impl Iterator<Item = Change>) {
        let changes: Vec<_> = changes.collect();
        for batch in changes.chunks(64) {
            self.store.write(batch.to_vec()).unwrap();
        }
    }

    fn put(&self, family: Family, numbers: Range<u64>, bytes: usize) {
        let noise = noise();
        let value = |number| {
            noise
                .slice(number as usize * 4_099 % (1 << 20)..)
                .slice(..bytes)
        };
        self.write(numbers.map(|number| Change::Put(family, key(number), value(number))));
    }

    fn delete(&self, family: Family, numbers: impl Iterator<Item = u64>) {
        self.write(numbers.map(|number| Change::Delete(family, key(number))));
    }

    fn pass(&self, urgency: Urgency) {
        let outcome = self.store.reclaim(urgency, &|| u64::MAX);
        assert_eq!(outcome, Ok(Reclaimed::Done));
    }

    /// Runs a pass after writes, and one on the quiet store. Returns the bytes in use.
    #[expect(clippy::disallowed_methods, reason = "it polls with a bound")]
    fn reclaim(&self) -> u64 {
        self.pass(Urgency::Routine);
        // RocksDB's own threads may still be writing or deleting files.
        for _ in 0..1_000 {
            self.pass(Urgency::Routine);
            if self.has_only_live_files() {
                return self.store.disk_bytes();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("obsolete files remain among {:?}", self.files(""));
    }

    fn has_only_live_files(&self) -> bool {
        let names = self.files(".sst").into_iter().chain(self.files(".blob"));
        let files = names.filter_map(|name| self.directory.path().join(name).metadata().ok());
        let bytes: u64 = files.map(|file| file.len()).sum();
        let usage = self.store.usage();
        bytes == usage.tables + usage.blobs
    }

    fn count(&self, family: Family, numbers: Range<u64>) -> usize {
        let found = self
            .store
            .read(family, &numbers.map(key).collect::<Vec<_>>());
        found.into_iter().filter_map(Result::unwrap).count()
    }

    fn files(&self, suffix: &str) -> BTreeSet<String> {
        let files = std::fs::read_dir(self.directory.path()).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(suffix)).collect()
    }

    /// Reclaims as on a full disk with `room` bytes free, and checks that it takes no more.
    fn reclaim_within(&self, room: u64) {
        let capacity = self.store.disk_bytes() + room;
        let free = || capacity.saturating_sub(self.store.disk_bytes());
        let done = AtomicBool::new(false);
        let (outcome, least) = std::thread::scope(|scope| {
            let watcher = scope.spawn(|| {
                let mut least = free();
                while !done.load(Ordering::Relaxed) {
                    least = least.min(free());
                }
                least
            });
            let outcome = self.store.reclaim(Urgency::DiskFull, &free);
            done.store(true, Ordering::Relaxed);
            (outcome, watcher.join().unwrap())
        });
        assert_eq!(outcome, Ok(Reclaimed::Done));
        assert!(least > 0, "the disk overflowed");
    }
}

fn key(number: u64) -> Bytes {
    let hash = xxh3_64(&number.to_be_bytes()).to_be_bytes();
    [&hash[..], &1u32.to_be_bytes(), &number.to_be_bytes()]
        .concat()
        .into()
}

/// Incompressible bytes.
pub(crate) fn noise() -> Bytes {
    static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
        let words = (0..160_000u64).map(|number| xxh3_64(&number.to_le_bytes()));
        words.flat_map(u64::to_le_bytes).collect()
    });
    NOISE.clone()
}

#[test]
fn deleted_records_leave_less_than_ten_bytes_each() {
    const KEYS: u64 = 100_000;
    let bench = Bench::new();
    let empty = bench.store.disk_bytes();
    bench.put(Family::Records, 0..KEYS, 100);
    bench.delete(Family::Records, 0..KEYS);
    let left = bench.reclaim() - empty;
    assert!(left < 10 * KEYS, "{left}");
}

#[test]
fn deleted_hints_and_notes_give_their_space_back() {
    for (family, bytes) in [
        (Family::Hints, 500),
        (Family::Hints, 8_000),
        (Family::Notes, 500),
    ] {
        let bench = Bench::new();
        let count = 4 * MIB / bytes as u64;
        bench.put(family, 0..count, bytes);
        bench.reclaim();
        bench.delete(family, 0..count);
        let left = bench.reclaim();
        assert!(left < MIB, "{family:?}, {bytes}: {left}");
    }
}

#[test]
fn files_that_were_being_read_when_their_compaction_ended_are_deleted() {
    let bench = Bench::new();
    let keys: Vec<_> = (0..2_000).cycle().take(20_000).map(key).collect();
    for _ in 0..10 {
        bench.put(Family::Notes, 0..2_000, 1_000);
        bench.store.flush_memtables().unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    while !done.load(Ordering::Relaxed) {
                        bench.store.read(Family::Notes, &keys);
                    }
                });
            }
            let outcome = bench.store.reclaim(Urgency::Requested, &|| u64::MAX);
            done.store(true, Ordering::Relaxed);
            assert_eq!(outcome, Ok(Reclaimed::Done));
        });
        let left = bench.reclaim();
        assert!(left < 3 * MIB, "{left}");
    }
}

#[test]
fn a_few_large_records_among_many_small_ones_are_found_even_after_a_restart() {
    for restarts in [false, true] {
        let bench = Bench::new();
        bench.put(Family::Records, 0..50_000, 20);
        bench.put(Family::Records, 50_000..52_000, 4_000);
        bench.store.flush_memtables().unwrap();
        let before = bench.reclaim();
        bench.put(Family::Records, 50_000..52_000, 20);
        let bench = if restarts { bench.reopened() } else { bench };
        let after = bench.reclaim();
        assert!(after < before / 2, "{before}, then {after}");
        assert_eq!(bench.count(Family::Records, 0..52_000), 52_000);
    }
}

#[test]
fn overwritten_large_values_give_their_space_back() {
    let bench = Bench::new();
    bench.put(Family::Values, 0..200, 50_000);
    bench.reclaim();
    bench.write(
        (0..200)
            .step_by(2)
            .map(|n| Change::Put(Family::Values, key(n), "short".into())),
    );
    let left = bench.reclaim();
    assert!(left < 6 * MIB, "{left}");
    assert_eq!(bench.count(Family::Values, 0..200), 200);
}

#[test]
fn a_small_deleted_range_gives_its_space_back() {
    // The second case leaves all data in the memtables and the write-ahead log.
    for (records, until, is_settled) in [(20_000, 0x90, true), (1_000, 0xff, false)] {
        let bench = Bench::new();
        bench.put(Family::Records, 0..records, 1_000);
        bench.put(Family::Values, 0..records / 100, 50_000);
        let before = if is_settled {
            bench.reclaim()
        } else {
            bench.store.disk_bytes()
        };
        let range = |family| {
            let from = Bytes::from(vec![if is_settled { 0x80 } else { 0 }]);
            Change::DeleteRange(family, from, Some(vec![until].into()))
        };
        bench.write([Family::Records, Family::Values].map(range).into_iter());
        let after = bench.reclaim();
        assert!(after + MIB * 3 / 4 < before, "{before}, then {after}");
    }
}

#[test]
fn a_range_that_was_deleted_before_a_restart_gives_its_space_back() {
    for (family, bytes) in [(Family::Records, 1_000), (Family::Values, 8_000)] {
        for is_flushed in [false, true] {
            let bench = Bench::new();
            bench.put(family, 0..6 * MIB / bytes as u64, bytes);
            bench.pass(Urgency::Requested);
            let range = Change::DeleteRange(family, vec![0x80].into(), None);
            bench.store.write(vec![range]).unwrap();
            if is_flushed {
                bench.store.flush_memtables().unwrap();
            }
            let left = bench.reopened().reclaim();
            assert!(left < 4 * MIB, "{family:?}, {is_flushed}: {left}");
        }
    }
}

#[test]
fn a_store_without_garbage_is_not_compacted() {
    let bench = Bench::new();
    for round in 0..3 {
        bench.put(Family::Records, round * 2_000..(round + 1) * 2_000, 200);
        bench.put(Family::Values, round * 10..(round + 1) * 10, 50_000);
        bench.store.flush_memtables().unwrap();
    }
    let files = || (bench.files(".sst"), bench.files(".blob"));
    let before = files();
    bench.reclaim();
    assert_eq!(
        bench.store.reclaim(Urgency::DiskFull, &|| u64::MAX),
        Ok(Reclaimed::Done)
    );
    assert_eq!(files(), before);
}

#[test]
fn small_amount_of_garbage_is_reclaimed_only_on_request() {
    let bench = Bench::new();
    bench.put(Family::Values, 0..400, 50_000);
    bench.delete(Family::Values, (0..400).step_by(25));
    bench.reclaim();
    let before = bench.store.usage().blobs;
    assert!(before > 395 * 50_000, "{before}");
    assert_eq!(
        bench.store.reclaim(Urgency::Requested, &|| u64::MAX),
        Ok(Reclaimed::Done)
    );
    let after = bench.store.usage().blobs;
    assert!(after < 386 * 50_000, "{after}");
}

#[test]
fn large_values_are_moved_in_steps_much_smaller_than_the_live_data() {
    let bench = Bench::new();
    bench.put(Family::Values, 0..4_000, 25_000);
    bench.reclaim();
    bench.delete(Family::Values, (0..4_000).step_by(2));
    bench.reclaim_within(8 * MIB);
    let left = bench.store.disk_bytes();
    assert!(left < 52 * MIB, "{left}");
    assert_eq!(bench.count(Family::Values, 0..4_000), 2_000);
}

#[test]
fn records_are_compacted_within_a_reserve_of_ten_write_buffers() {
    let bench = Bench::new();
    bench.put(Family::Records, 0..60_000, 2_000);
    assert_eq!(
        bench.store.reclaim(Urgency::Requested, &|| u64::MAX),
        Ok(Reclaimed::Done)
    );
    bench.put(Family::Records, 0..20_000, 20);
    bench.reclaim_within(10 * SIZES.write_buffer as u64);
    let left = bench.store.disk_bytes();
    assert!(left < 85 * MIB, "{left}");
}

#[test]
fn reclaim_writes_nothing_without_free_space_or_after_cancelling() {
    let bench = Bench::new();
    bench.put(Family::Records, 0..100, 1_000);
    let outcome = bench.store.reclaim(Urgency::Requested, &|| 0);
    assert!(
        matches!(outcome, Ok(Reclaimed::NeedsRoom(_))),
        "{outcome:?}"
    );
    bench.store.cancel();
    let outcome = bench.store.reclaim(Urgency::Requested, &|| u64::MAX);
    assert_eq!(outcome, Ok(Reclaimed::Cancelled));
    assert!(bench.files(".sst").is_empty());
}

#[test]
fn a_compaction_that_meets_corrupt_data_is_reported_and_not_repeated_after_a_restart() {
    let bench = Bench::new();
    bench.put(Family::Values, 0..15, 50_000);
    bench.store.flush_memtables().unwrap();
    let file = bench
        .directory
        .path()
        .join(bench.files(".blob").first().unwrap());
    let intact = std::fs::read(&file).unwrap();
    let mut corrupt = intact.clone();
    corrupt[100..]
        .iter_mut()
        .step_by(10_000)
        .for_each(|byte| *byte ^= 1);
    std::fs::write(&file, corrupt).unwrap();
    bench.delete(Family::Values, 0..12);
    assert!(
        bench
            .store
            .reclaim(Urgency::DiskFull, &|| u64::MAX)
            .is_err()
    );
    assert!(bench.store.health().background_errors > 0);

    let bench = bench.reopened();
    assert!(bench.store.health().reclaim_suspended);
    assert!(bench.store.reclaim(Urgency::Routine, &|| u64::MAX).is_err());
    bench.put(Family::Records, 0..1, 10);

    std::fs::write(&file, intact).unwrap();
    assert_eq!(
        bench.store.reclaim(Urgency::Requested, &|| u64::MAX),
        Ok(Reclaimed::Done)
    );
    assert!(!bench.store.health().reclaim_suspended);
    assert!(!file.exists());
}

#[test]
fn disk_use_stays_flat_while_sessions_come_and_go_during_the_passes() {
    const ROUND: u64 = 2_000;
    const LARGE: u64 = 40;
    let bench = Bench::new();
    let round = |round: u64, count| round * count..(round + 1) * count;
    let mut most = 0;
    for now in 0..30 {
        std::thread::scope(|scope| {
            scope.spawn(|| bench.store.reclaim(Urgency::Routine, &|| u64::MAX).unwrap());
            bench.put(Family::Records, round(now, ROUND), 400);
            bench.put(Family::Values, round(now, LARGE), 20_000);
            if let Some(old) = now.checked_sub(2) {
                bench.delete(Family::Records, round(old, ROUND));
                bench.delete(Family::Values, round(old, LARGE));
            }
        });
        most = most.max(bench.store.disk_bytes());
    }
    // Each round writes 1.6 MB, and two rounds are live.
    assert!(most < 14 * MIB, "{most}");
    assert_eq!(
        bench.count(Family::Records, 0..30 * ROUND),
        2 * ROUND as usize
    );
    assert_eq!(
        bench.count(Family::Values, 0..30 * LARGE),
        2 * LARGE as usize
    );
}

/// An eviction overwrites a record with its header and deletes a large value. A purge later deletes
/// the header. Victims are random, so no file becomes garbage as a whole.
#[test]
fn the_disk_use_of_an_evicting_cache_levels_off() {
    const LIMIT: u64 = 8 * MIB;
    const HEADER_BYTES: usize = 60;
    for (family, bytes) in [(Family::Records, 2_000), (Family::Values, 16_000)] {
        let bench = Bench::new();
        let slots = LIMIT / bytes as u64;
        let mut live = Vec::new();
        let mut evicted = Vec::new();
        let mut most = 0;
        // Ten times the limit.
        for round in 0..40 {
            let new = round * slots / 4..(round + 1) * slots / 4;
            if family == Family::Values {
                bench.put(Family::Records, new.clone(), HEADER_BYTES);
            }
            bench.put(family, new.clone(), bytes);
            bench.delete(Family::Records, evicted.into_iter());
            live.extend(new);
            live.sort_by_cached_key(|number| xxh3_64(&(number << 8 | round).to_be_bytes()));
            evicted = live.split_off(live.len().min(slots as usize));
            for &number in &evicted {
                bench.put(Family::Records, number..number + 1, HEADER_BYTES);
            }
            if family == Family::Values {
                bench.delete(family, evicted.iter().copied());
            }
            bench.pass(Urgency::Routine);
            let usage = bench.store.usage();
            most = most.max(usage.tables + usage.blobs);
        }
        assert!(most < 2 * LIMIT, "{family:?}: {most}");
        let left = bench.reclaim();
        assert!(left < LIMIT * 3 / 2, "{family:?}: {left}");
        for number in live {
            let found = bench.store.read(family, &[key(number)]).remove(0);
            assert_eq!(found.unwrap().unwrap().len(), bytes);
        }
    }
}
