//! A routine pass that finds no garbage reads and writes little.

use super::*;

/// RocksDB holds its mutex while it collects table properties, so requests would wait for the disk.
#[cfg(target_os = "linux")]
#[test]
fn a_pass_does_not_read_every_file_when_few_can_stay_open() {
    const FILES: u8 = 120;
    let reads = || -> u64 {
        let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = text.lines().find_map(|line| line.strip_prefix("syscr: "));
        count.unwrap().parse().unwrap()
    };
    let sizes = Sizes {
        open_files: 64,
        ..SIZES
    };
    let bench = Bench::new().reopened_with(sizes, Compression::default());
    // RocksDB does not merge files whose keys do not overlap.
    for number in 0..FILES {
        let put = Change::Put(Family::Values, vec![number].into(), "value".into());
        bench.store.write(vec![put]).unwrap();
        bench.store.flush_memtables().unwrap();
    }
    assert!(bench.files(".sst").len() > sizes.open_files as usize);
    let before = reads();
    bench.pass(Urgency::Routine);
    let reads = reads() - before;
    assert!(reads < 20, "{reads} reads");
}

/// After eight flushes of any size, RocksDB rewrites the whole base level.
#[test]
fn passes_during_slow_writes_do_not_rewrite_the_store() {
    const STORED: u64 = 20_000;
    const PASSES: u64 = 10;
    let sizes = Sizes {
        write_buffer: 64 << 20,
        ..SIZES
    };
    let bench = Bench::new().reopened_with(sizes, Compression::default());
    bench.put(Family::Records, 0..STORED, 2_000);
    bench.pass(Urgency::Requested);
    // A few overwrites, and then enough inserts for a write-ahead log of 600 kB in each pass.
    for (first, puts, flushes_max) in [(0, 10, 0), (STORED, 300, 1)] {
        let before = bench.files(".sst");
        let mut all = BTreeSet::new();
        for from in (0..PASSES).map(|pass| first + pass * puts) {
            bench.put(Family::Records, from..from + puts, 2_000);
            bench.pass(Urgency::Routine);
            all.extend(bench.files(".sst"));
        }
        let written = all.difference(&before).count();
        assert!(written <= flushes_max, "{puts} puts: {written} files");
    }
}
