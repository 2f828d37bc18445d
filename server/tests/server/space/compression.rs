//! Compressed blob files, and stores whose compression setting has changed.

use super::*;

const TEXT_BYTES: u64 = 32_000;

/// LZ4 compresses it to about an eighth, and Zstandard to half of that.
fn text(number: u64) -> Bytes {
    let noise = noise().slice(number as usize..);
    let noise = &noise[..TEXT_BYTES as usize / 8];
    let letters: Vec<_> = noise.iter().map(|byte| b'a' + byte % 16).collect();
    letters.repeat(8).into()
}

impl Bench {
    fn put_text(&self, family: Family, numbers: Range<u64>) {
        self.write(numbers.map(|number| Change::Put(family, key(number), text(number))));
        self.store.flush_memtables().unwrap();
    }

    fn check_text(&self, family: Family, numbers: impl Iterator<Item = u64>) {
        let (keys, texts): (Vec<_>, Vec<_>) = numbers.map(|n| (key(n), Ok(Some(text(n))))).unzip();
        assert!(self.store.read(family, &keys) == texts);
    }

    /// The bytes in blob files that each of 100 new values takes, in percent of its length.
    fn stored_percent(&self, family: Family, first: u64) -> u64 {
        let before = self.store.usage().blobs;
        self.put_text(family, first..first + 100);
        (self.store.usage().blobs - before) / TEXT_BYTES
    }
}

const SETTINGS: [(Compression, Range<u64>); 3] = [
    (Compression::None, 100..101),
    (Compression::Zstd, 5..10),
    (Compression::Lz4, 10..15),
];

#[test]
fn files_of_all_settings_are_read_and_reclaimed_under_each_setting() {
    for family in [Family::Values, Family::Hints] {
        for (last, last_percent) in SETTINGS {
            let mut bench = Bench::new();
            for (first, (compression, expected)) in (0..).step_by(100).zip(SETTINGS) {
                bench = bench.reopened_with(SIZES, compression);
                let percent = bench.stored_percent(family, first);
                assert!(expected.contains(&percent), "{compression:?}: {percent}");
            }
            let bench = bench.reopened_with(SIZES, last);
            bench.check_text(family, 0..300);
            let before = bench.store.usage().blobs;
            bench.delete(family, (0..300).step_by(2));
            bench.reclaim();
            let after = bench.store.usage().blobs;
            assert!(after < before * 52 / 100, "{last:?}: {before}, {after}");
            bench.check_text(family, (1..300).step_by(2));
            assert!(last_percent.contains(&bench.stored_percent(family, 300)));
        }
    }
}

#[test]
fn a_full_disk_does_not_overflow_after_compression_is_turned_off() {
    let bench = Bench::new().reopened_with(SIZES, Compression::Lz4);
    bench.put_text(Family::Values, 0..1_000);
    let bench = bench.reopened_with(SIZES, Compression::None);
    bench.delete(Family::Values, (0..1_000).step_by(2));
    bench.reclaim_within(4 * MIB);
    let left = bench.store.usage().blobs;
    assert!(left < 5 * MIB / 2, "{left}");
    bench.check_text(Family::Values, (1..1_000).step_by(2));
}

#[test]
fn a_full_disk_finds_a_few_incompressible_values_among_many_that_take_no_space() {
    let bench = Bench::new().reopened_with(SIZES, Compression::Lz4);
    let zeros = Bytes::from(vec![0; 5_000]);
    bench.put(Family::Values, 0..20, 200_000);
    bench.write((20..3_000).map(|number| Change::Put(Family::Values, key(number), zeros.clone())));
    bench.pass(Urgency::Requested);
    bench.delete(Family::Values, 0..20);
    bench.pass(Urgency::DiskFull);
    let left = bench.store.usage().blobs;
    assert!(left < MIB, "{left}");
}

#[test]
fn the_largest_value_is_read_whole_and_the_cache_counts_uncompressed_bytes() {
    let largest = Bytes::from(vec![7; annulet_protocol::limits::VALUE_BYTES_MAX]);
    for compression in [Compression::Lz4, Compression::Zstd] {
        let bench = Bench::new().reopened_with(SIZES, compression);
        let put = Change::Put(Family::Values, key(0), largest.clone());
        bench.store.write(vec![put]).unwrap();
        bench.put_text(Family::Values, 1..11);
        let read = |number| bench.store.read_asked(Family::Values, &[key(number)]);
        assert!(read(0) == [Ok(Some(largest.clone()))]);
        assert!((1..11).all(|number| read(number) == [Ok(Some(text(number)))]));
        let usage = bench.store.usage();
        assert!(usage.blobs < MIB, "{usage:?}");
        assert!((10 * TEXT_BYTES..MIB).contains(&usage.cache), "{usage:?}");
    }
}
