//! Reclaims the space of large values.
//!
//! RocksDB deletes a blob file once nothing points into it, and can move live values only out of
//! the oldest files. A file holds values from the whole key space, so a range of keys frees none.
//! A step therefore takes a few of the oldest files, and compacts all pointers, which are small.
//! Under load, steps follow the writes, and keep the garbage at a fixed share.
//!
//! A step never weakens the compression of a file, whatever the setting is now. The values could
//! otherwise grow many times over, and overflow the disk.

use super::files::{BlobFile, Tables};
use super::garbage::{Limit, share};
use super::reclaim::{BUSY_PERCENT, FULL_PERCENT, GARBAGE_BYTES_MIN, Halt, Pass};
use crate::config::Compression;
use annulet_protocol::limits::VALUE_BYTES_MAX;
use annulet_replica::storage::Family;

impl Pass<'_> {
    /// Finds the dead values of a family, and rewrites the files that are worth it.
    pub(super) fn reclaim_blobs(&self, family: Family, has_new_ranges: bool) -> Result<(), Halt> {
        let tables = self.store.tables(family);
        let files = self.store.blob_files(family);
        let worth = |files: &[BlobFile]| match self.percent {
            BUSY_PERCENT => last_under_load(files, tables.bytes()),
            percent => last_to_rewrite(files, tables.bytes(), percent),
        };
        if !has_new_ranges
            && worth(&files).is_none()
            && !self.may_hide_garbage(family, &tables, &files)
        {
            return Ok(());
        }
        // This accounts for all garbage, and takes all pointers to the last level.
        self.need(tables.job_bytes(0))?;
        self.compact(family, None)?;
        let Some(last) = worth(&self.store.blob_files(family)) else {
            return Ok(());
        };
        while self.rewrite_oldest(family, last)? {}
        Ok(())
    }

    /// Whether compacting the pointers is likely to reveal enough dead values to be worth it.
    fn may_hide_garbage(&self, family: Family, tables: &Tables, files: &[BlobFile]) -> bool {
        let Some((from, until)) = tables.bounds() else {
            return false;
        };
        let counts = tables.counts();
        let bytes: u64 = files.iter().map(|file| file.live()).sum();
        let least = GARBAGE_BYTES_MIN.max(POINTERS_FACTOR * tables.bytes());
        if self.percent == 0 || share(bytes, counts.deletions, counts.entries) >= least {
            return true;
        }
        // Sizes on disk differ widely, so a full disk assumes that the largest values were deleted.
        let most = bytes.min(counts.deletions.saturating_mul(VALUE_BYTES_MAX as u64));
        if self.percent <= FULL_PERCENT && most >= least.max(share(bytes, self.percent, 100)) {
            return true;
        }
        // A compressed value can be smaller than its pointer.
        let is_small = bytes + tables.bytes() < GARBAGE_BYTES_MIN;
        if is_small || counts.newer * 100 < counts.entries * self.percent {
            return false;
        }
        let sample = self.store.sample(family, &from, &until, SAMPLE, true);
        let Ok(sample) = sample else {
            return false;
        };
        // A sample of very large values is too small to tell.
        sample.dead > 0 || (sample.live_bytes >= SAMPLE.bytes && sample.live < SAMPLE.entries / 4)
    }

    /// Moves the live values out of the oldest files up to number `last`, as many as fit on the
    /// disk. Returns whether that deleted a file. It does not if some pointers were above the last
    /// level, from where the next pass moves them down.
    pub(super) fn rewrite_oldest(&self, family: Family, last: u64) -> Result<bool, Halt> {
        let mut files = self.store.blob_files(family);
        files.retain(|file| file.number <= last);
        let Some(oldest) = files.first() else {
            return Ok(false);
        };
        let tables = self.store.tables(family);
        let pointers = tables.job_bytes(0);
        let moved = oldest.live() + oldest.live() / GROWTH_FRACTION;
        let room = self.need(pointers + moved)? - pointers;
        // Every step rewrites all pointers, so a large store takes larger ones.
        let budget = (room / 2).min(STEP_BYTES.max(POINTERS_FACTOR * tables.bytes()));
        let fitting = last_of_step(&files, budget);
        let compression = self.compression_for(*oldest);
        let step = files.iter().take_while(|file| {
            file.number <= fitting && self.compression_for(**file) == compression
        });
        let newest = step.last().unwrap_or(oldest).number;
        let rewritten = self.rewrite_step(family, &tables, newest, compression);
        let configured = compression_option(self.store.blob_compression);
        self.set(family, &[(GC_ENABLED, "false"), configured]);
        rewritten?;
        let files = self.store.blob_files(family);
        Ok(files
            .first()
            .is_none_or(|file| file.number != oldest.number))
    }

    /// The compression that a file's values are moved with.
    fn compression_for(&self, file: BlobFile) -> Compression {
        let current = self.store.compression_of(file).unwrap_or(Compression::None);
        current.max(self.store.blob_compression)
    }

    fn rewrite_step(
        &self,
        family: Family,
        tables: &Tables,
        last: u64,
        compression: Compression,
    ) -> Result<(), Halt> {
        for range in tables.last_level_ranges(POINTER_FILES_AT_ONCE) {
            // The cutoff is a fraction of the files, and each compaction changes their number.
            let files = self.store.blob_files(family);
            let old = files.partition_point(|file| file.number <= last);
            if old == 0 {
                break;
            }
            let cutoff = ((old as f64 + 0.5) / files.len() as f64)
                .min(1.0)
                .to_string();
            self.set(
                family,
                &[
                    (GC_ENABLED, "true"),
                    (GC_CUTOFF, &cutoff),
                    compression_option(compression),
                ],
            );
            self.compact(family, Some(range))?;
        }
        Ok(())
    }

    /// Changes options. They take effect even if the disk is too full to save them.
    fn set(&self, family: Family, options: &[(&str, &str)]) {
        let store = self.store;
        if let Err(error) = store.db.set_options_cf(store.family(family), options) {
            tracing::debug!(%error, "failed to save the store's options");
        }
    }
}

/// The newest file of the run of oldest files that is most worth rewriting. A run is worth it if
/// its garbage is at least `percent` of the run and the pointers together.
fn last_to_rewrite(files: &[BlobFile], pointer_bytes: u64, percent: u64) -> Option<u64> {
    let mut garbage = 0;
    let mut bytes = pointer_bytes;
    let mut best = 0;
    let mut last = None;
    for file in files {
        let is_clutter = files.len() > FILES_MANY && file.bytes < FILE_BYTES_SMALL;
        garbage += file.garbage + if is_clutter { FILE_BYTES_SMALL } else { 0 };
        bytes += file.bytes;
        let gain = (garbage * 100).saturating_sub(bytes * percent);
        if gain > best && (garbage >= GARBAGE_BYTES_MIN || percent == 0) {
            best = gain;
            last = Some(file.number);
        }
    }
    last
}

/// The newest file to rewrite on a busy node: the fewest of the oldest files that bring the garbage
/// down to its share, and those that are nearly all garbage. Waiting lets more of the others die.
fn last_under_load(files: &[BlobFile], pointer_bytes: u64) -> Option<u64> {
    let live = pointer_bytes + files.iter().map(|file| file.live()).sum::<u64>();
    let allowed = (live / BUSY_GARBAGE_DIVISOR).max(GARBAGE_BYTES_MIN);
    let mut garbage: u64 = files.iter().map(|file| file.garbage).sum();
    let needed = files.iter().take_while(|file| {
        let is_needed = garbage > allowed;
        garbage -= file.garbage;
        is_needed
    });
    let needed = needed.last().map(|file| file.number);
    needed.max(last_to_rewrite(files, pointer_bytes, CHEAP_PERCENT))
}

/// The newest file of a step that moves at most `budget` bytes, or else only the oldest file.
fn last_of_step(files: &[BlobFile], budget: u64) -> u64 {
    let mut moved = 0;
    let fitting = files.iter().take_while(|file| {
        moved += file.live();
        moved <= budget
    });
    fitting
        .last()
        .or(files.first())
        .map_or(0, |file| file.number)
}

fn compression_option(compression: Compression) -> (&'static str, &'static str) {
    let name = match compression {
        Compression::None => "kNoCompression",
        Compression::Lz4 => "kLZ4Compression",
        Compression::Zstd => "kZSTD",
    };
    ("blob_compression_type", name)
}

/// Compression enlarges an incompressible value by less than its size divided by this.
const GROWTH_FRACTION: u64 = 128;
const GC_ENABLED: &str = "enable_blob_garbage_collection";
const GC_CUTOFF: &str = "blob_garbage_collection_age_cutoff";
/// The most that a step moves in a store with few pointers. Other compactions may wait for it.
const STEP_BYTES: u64 = 128 << 20;
/// A busy node keeps garbage up to this fraction of its live values.
const BUSY_GARBAGE_DIVISOR: u64 = 2;
/// A busy node rewrites files with this share of garbage at once.
const CHEAP_PERCENT: u64 = 75;
/// Compacting all pointers should concern at least this many times their size in values.
pub(super) const POINTERS_FACTOR: u64 = 4;
/// Few enough for one compaction job.
const POINTER_FILES_AT_ONCE: usize = 4;
/// An iterator reads the values too. Keys are hashed, so the first ones stand for all.
const SAMPLE: Limit = Limit {
    entries: 256,
    bytes: 16 << 20,
};
/// Among more files than this, a small one counts as garbage, because each takes memory and time.
const FILES_MANY: usize = 1_000;
const FILE_BYTES_SMALL: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Files of 100 MiB, with so many MiB of garbage.
    fn files(garbage: &[u64]) -> Vec<BlobFile> {
        let file = |(number, garbage): (u64, &u64)| BlobFile {
            number,
            bytes: 100 * MIB,
            garbage: garbage * MIB,
        };
        (1..).zip(garbage).map(file).collect()
    }

    #[test]
    fn old_files_are_rewritten_as_far_as_the_garbage_pays_for_it() {
        let check = |garbage: &[u64], percent, expected| {
            assert_eq!(
                last_to_rewrite(&files(garbage), MIB, percent),
                expected,
                "{garbage:?}"
            );
        };
        check(&[0, 0, 0], 0, None);
        check(&[0, 1, 0], 0, Some(2));
        check(&[20, 20, 20], 25, None);
        check(&[80, 80, 10], 25, Some(2));
        check(&[0, 0, 90, 0], 25, Some(3));
        check(&[0, 0, 0, 90], 25, None);
    }

    #[test]
    fn a_busy_node_rewrites_the_fewest_files_that_bound_the_garbage() {
        let check = |garbage: &[u64], expected| {
            assert_eq!(
                last_under_load(&files(garbage), MIB),
                expected,
                "{garbage:?}"
            );
        };
        check(&[50, 30, 10, 0], None);
        check(&[70, 50, 30, 0], Some(1));
        check(&[60, 60, 60, 60], Some(3));
        // These cost little to rewrite, though the store is within its bound.
        check(&[90, 90, 0, 0, 0, 0, 0, 0], Some(2));
    }

    #[test]
    fn many_files_are_merged_only_if_they_are_tiny() {
        let check = |count: usize, bytes, expected| {
            let file = |number| BlobFile {
                number,
                bytes,
                garbage: 0,
            };
            let files: Vec<_> = (0..count as u64).map(file).collect();
            assert_eq!(last_to_rewrite(&files, MIB, 10).is_some(), expected);
        };
        check(FILES_MANY, 5_000, false);
        check(2 * FILES_MANY, 5_000, true);
        check(60 * FILES_MANY, 16 * MIB, false);
    }

    #[test]
    fn a_step_moves_no_more_than_its_budget_or_one_file() {
        let files = files(&[80, 80, 0, 80]);
        for (budget, expected) in [(0, 1), (39, 1), (40, 2), (139, 2), (1_000, 4)] {
            assert_eq!(last_of_step(&files, budget * MIB), expected, "{budget}");
        }
    }
}
