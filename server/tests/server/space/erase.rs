//! An erasure and a requested compaction replace every file of a store with several levels.

use super::*;
use annulet_server::storage::ErasureStep;

/// Files of this size give a few megabytes of records three levels.
const SMALL_FILES: Sizes = Sizes {
    write_buffer: 128 << 10,
    ..SIZES
};
const RECORDS: u64 = 16_000;
const RECORD_BYTES: usize = 1_000;

impl Bench {
    fn with_several_levels() -> Self {
        let bench = Self::new().reopened_with(SMALL_FILES, Compression::default());
        bench.put(Family::Records, 0..RECORDS, RECORD_BYTES);
        bench.store.flush_memtables().unwrap();
        bench
    }

    /// All records are in the last level, and newer ones lie above every other part of it.
    fn with_partly_covered_files() -> Self {
        let bench = Self::with_several_levels();
        bench.pass(Urgency::Requested);
        for part in (0..32).step_by(2) {
            let keys = (0..RECORDS).map(key).filter(|key| key[0] / 8 == part);
            let put = |key| Change::Put(Family::Records, key, "newer".into());
            bench.write(keys.step_by(10).map(put));
            bench.store.flush_memtables().unwrap();
        }
        bench
    }

    /// Calls `between` after each step, and checks that the stages follow each other only once.
    fn erase_in_one_pass(&self, mut between: impl FnMut()) {
        let before = self.files(".sst");
        let mut position = Bytes::new();
        loop {
            match self.store.erase(&position, &|| u64::MAX).unwrap() {
                ErasureStep::Reached(next) => {
                    assert!(next.first() >= position.first(), "it started again");
                    position = next;
                }
                ErasureStep::Waiting => {}
                ErasureStep::Done => break,
                other => panic!("{other:?}"),
            }
            between();
        }
        assert!(self.files(".sst").is_disjoint(&before));
    }

    /// The writes can leave a backlog for RocksDB's own compactions.
    #[cfg(target_os = "linux")]
    #[expect(clippy::disallowed_methods, reason = "it polls with a bound")]
    fn await_compactions(&self) {
        for _ in 0..6_000 {
            if self.store.usage().pending_compaction == 0 {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("{:?}", self.store.usage());
    }

    fn holds(&self, bytes: &[u8]) -> bool {
        let has = |name: &String| {
            let content = std::fs::read(self.directory.path().join(name)).unwrap_or_default();
            content.windows(bytes.len()).any(|part| part == bytes)
        };
        // A compaction may move the bytes to a file that the first listing lacks.
        loop {
            let files = self.files("");
            let is_found = files.iter().any(has);
            if is_found || files == self.files("") {
                return is_found;
            }
        }
    }
}

#[test]
fn an_erasure_makes_one_pass_over_partly_covered_files() {
    let bench = Bench::with_partly_covered_files();
    bench.erase_in_one_pass(|| ());
    assert_eq!(bench.count(Family::Records, 0..RECORDS), RECORDS as usize);
}

#[test]
fn a_requested_compaction_rewrites_partly_covered_files() {
    let bench = Bench::with_partly_covered_files();
    let before = bench.files(".sst");
    bench.pass(Urgency::Requested);
    let left = Vec::from_iter(bench.files(".sst").intersection(&before).cloned());
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "long tier"]
fn long_tier_an_erasure_makes_one_pass_during_writes_and_leaves_no_deleted_value() {
    // The other records hold no bytes from the end of the noise.
    let secret = noise().slice(noise().len() - 32..);
    let bench = Bench::with_several_levels();
    let doomed = || (0..RECORDS).step_by(100);
    bench.write(doomed().map(|n| Change::Put(Family::Records, key(n), secret.clone())));
    bench.put(Family::Records, RECORDS..RECORDS + 2_000, RECORD_BYTES);
    // After the deletes, an ordinary compaction may drop the values at any time.
    assert!(bench.holds(&secret));
    bench.delete(Family::Records, doomed());
    let mut next = 2 * RECORDS;
    bench.erase_in_one_pass(|| {
        bench.put(Family::Records, next..next + 20, RECORD_BYTES);
        next += 20;
    });
    assert!(!bench.holds(&secret));
    let kept = RECORDS as usize - doomed().count();
    assert_eq!(bench.count(Family::Records, 0..RECORDS), kept);
}

/// RocksDB moves a file that overlaps no other to the last level without rewriting it.
#[test]
fn an_erasure_drops_the_tombstones_of_a_newer_file_that_overlaps_no_other() {
    let name = noise().slice(..32);
    let bench = Bench::new();
    let mut is_first = true;
    bench.erase_in_one_pass(|| {
        if std::mem::take(&mut is_first) {
            bench.write([Change::Delete(Family::Values, name.clone())].into_iter());
            bench.store.flush_memtables().unwrap();
            assert!(bench.holds(&name));
        }
    });
    assert!(!bench.holds(&name));
}

/// It counts the writes of the whole process, which nextest gives to this test alone.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long tier"]
fn long_tier_an_erasure_of_an_idle_store_writes_less_than_twice_its_size() {
    let written = || -> u64 {
        let text = std::fs::read_to_string("/proc/self/io").unwrap();
        let count = text.lines().find_map(|line| line.strip_prefix("wchar: "));
        count.unwrap().parse().unwrap()
    };
    let bench = Bench::with_several_levels();
    bench.await_compactions();
    let size = bench.reclaim();
    let before = written();
    bench.erase_in_one_pass(|| ());
    let written = written() - before;
    assert!(written < 2 * size, "{written} bytes for {size}");
}
