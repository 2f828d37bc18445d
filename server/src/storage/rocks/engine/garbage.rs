//! Estimates where the SST files of a column family hold dead data.
//!
//! RocksDB cannot tell an overwrite from an insert until it compacts, and a deleted record is first
//! overwritten by a small one. So the key space is cut into pieces of similar size on disk, and an
//! iterator reads the start of each and counts the entries that it has to skip. The cost does not
//! depend on the size of the store, and nothing needs to be remembered across a restart.

use super::files::Tables;
use crate::storage::SHORT_BYTES_MAX;
use crate::storage::rocks::{RocksStore, unreadable};
use annulet_replica::storage::{Family, StoreError};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use rocksdb::{ErrorKind, Range, ReadOptions};

/// How closely the files are examined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Survey {
    /// The number of pieces, within a factor of two.
    pieces: u64,
    sample: Limit,
}

/// Where a sample ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

/// A range of keys, and estimates of its size on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Region {
    pub(super) from: Vec<u8>,
    pub(super) until: Vec<u8>,
    pub(super) bytes: u64,
    /// Bytes of overwritten and deleted entries, and of their tombstones.
    pub(super) dead: u64,
    /// Bytes of entries under a range tombstone.
    pub(super) covered: u64,
}

/// What an iterator found at the start of a range.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) live: u64,
    pub(super) live_bytes: u64,
    pub(super) dead: u64,
    /// A key after the last one read, if the sample ended at its limit.
    end: Option<Vec<u8>>,
}

impl Survey {
    /// Finds overwritten and deleted entries.
    pub(super) const USUAL: Self = Self {
        pieces: 128,
        sample: Limit {
            entries: 1_024,
            bytes: 128 << 10,
        },
    };
    /// Finds deleted ranges, which can be small but need only a few entries to show.
    pub(super) const FINE: Self = Self {
        pieces: 4_096,
        sample: Limit {
            entries: 16,
            bytes: 16 << 10,
        },
    };
}

impl Region {
    fn append(&mut self, next: Self) {
        self.until = next.until;
        self.bytes += next.bytes;
        self.dead += next.dead;
        self.covered += next.covered;
    }
}

impl RocksStore {
    /// Cuts a family into regions of a few files, and estimates the garbage in each. It fails
    /// if it meets corrupt data, which a compaction must not: RocksDB would refuse all writes.
    pub(super) fn survey(
        &self,
        family: Family,
        tables: &Tables,
        survey: Survey,
        has_range_deletions: bool,
    ) -> Result<Vec<Region>, StoreError> {
        let Some((from, until)) = tables.bounds() else {
            return Ok(Vec::new());
        };
        let piece_bytes = (tables.bytes() / survey.pieces).max(PIECE_BYTES_MIN);
        let mut pieces = Vec::new();
        self.split(family, from, until, piece_bytes, &mut pieces);
        let mut pieces = join(pieces, piece_bytes / 4);
        for piece in pieces.iter_mut().take_while(|_| !self.space.is_cancelled()) {
            self.estimate(family, piece, survey.sample, has_range_deletions)?;
        }
        // Files of level 0 span all keys, so they are compacted as one.
        let region_bytes = match tables.last_level() {
            Some(_) => REGION_FILES * tables.file_bytes(),
            None => u64::MAX,
        };
        Ok(join(pieces, region_bytes))
    }

    /// Reads the start of a range. With `uncover`, range tombstones hide nothing.
    pub(super) fn sample(
        &self,
        family: Family,
        from: &[u8],
        until: &[u8],
        limit: Limit,
        uncover: bool,
    ) -> Result<Sample, StoreError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(until);
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        #[expect(
            deprecated,
            reason = "nothing else shows what a range tombstone covers"
        )]
        options.set_ignore_range_deletions(uncover);
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        let mut found = self.db.raw_iterator_cf_opt(self.family(family), options);
        let mut sample = Sample::default();
        let mut steps = 0;
        let skipped = |steps| {
            // The first counter also counts each step from a live entry.
            let versions = counters.metric(PerfMetric::InternalKeySkippedCount);
            versions.saturating_sub(steps) + counters.metric(PerfMetric::InternalDeleteSkippedCount)
        };
        found.seek(from);
        while let Some((key, value)) = found.item() {
            sample.live += 1;
            sample.live_bytes += (key.len() + value.len()) as u64 + ENTRY_OVERHEAD_BYTES;
            if sample.live + skipped(steps) >= limit.entries || sample.live_bytes >= limit.bytes {
                sample.end = Some([key, &[0]].concat());
                break;
            }
            found.next();
            steps += 1;
        }
        sample.dead = skipped(steps);
        set_perf_stats(PerfStatsLevel::Disable);
        match found.status() {
            Err(error) if error.kind() != ErrorKind::Incomplete => Err(unreadable(error)),
            _ => Ok(sample),
        }
    }

    fn estimate(
        &self,
        family: Family,
        piece: &mut Region,
        limit: Limit,
        has_ranges: bool,
    ) -> Result<(), StoreError> {
        let sample = self.sample(family, &piece.from, &piece.until, limit, true)?;
        let end = sample.end.as_ref().unwrap_or(&piece.until);
        let entries = sample.live + sample.dead;
        if sample.dead > 0 {
            // The dead entries may be far larger than the live ones. Compression only makes this
            // second estimate too low.
            let on_disk = self.bytes_between(family, &piece.from, end);
            let unexplained = on_disk.saturating_sub(sample.live_bytes + BLOCK_ERROR_BYTES);
            let unexplained = unexplained.min(sample.dead * SHORT_BYTES_MAX as u64);
            let by_count = share(piece.bytes, sample.dead, entries);
            piece.dead = by_count.max(share(piece.bytes, unexplained, on_disk));
        }
        if has_ranges {
            let visible = self.sample(family, &piece.from, end, limit, false)?.live;
            let covered = sample.live.saturating_sub(visible);
            piece.covered = share(piece.bytes - piece.dead, covered, sample.live);
        }
        Ok(())
    }

    /// Bisects a range until each piece has at most `bytes_max`.
    fn split(
        &self,
        family: Family,
        from: Vec<u8>,
        until: Vec<u8>,
        bytes_max: u64,
        pieces: &mut Vec<Region>,
    ) {
        let bytes = self.bytes_between(family, &from, &until);
        let splits = bytes > bytes_max && !self.space.is_cancelled();
        match splits.then(|| middle(&from, &until)).flatten() {
            Some(middle) => {
                self.split(family, from, middle.clone(), bytes_max, pieces);
                self.split(family, middle, until, bytes_max, pieces);
            }
            None => pieces.push(Region {
                from,
                until,
                bytes,
                ..Region::default()
            }),
        }
    }

    fn bytes_between(&self, family: Family, from: &[u8], until: &[u8]) -> u64 {
        let range = [Range::new(from, until)];
        self.db
            .get_approximate_sizes_cf(self.family(family), &range)
            .iter()
            .sum()
    }
}

/// Joins neighbours until each but the last has at least `bytes_min`.
fn join(regions: Vec<Region>, bytes_min: u64) -> Vec<Region> {
    let mut joined: Vec<Region> = Vec::new();
    for region in regions {
        match joined.last_mut() {
            Some(last) if last.bytes < bytes_min => last.append(region),
            _ => joined.push(region),
        }
    }
    joined
}

/// A key halfway between two keys, by their first [`SPLIT_KEY_BYTES`] bytes.
fn middle(from: &[u8], until: &[u8]) -> Option<Vec<u8>> {
    let digit = |key: &[u8], at| u16::from(key.get(at).copied().unwrap_or(0));
    let mut middle = vec![0; SPLIT_KEY_BYTES];
    let mut carry = 0;
    for at in (0..SPLIT_KEY_BYTES).rev() {
        let sum = digit(from, at) + digit(until, at) + carry;
        middle[at] = sum as u8;
        carry = sum >> 8;
    }
    for byte in &mut middle {
        let both = (carry << 8) | u16::from(*byte);
        *byte = (both >> 1) as u8;
        carry = both & 1;
    }
    (from < &middle[..] && &middle[..] < until).then_some(middle)
}

/// `bytes * part / whole`, and at most `bytes`.
pub(super) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole)) / u128::from(whole.max(1))) as u64
}

const PIECE_BYTES_MIN: u64 = 256 << 10;
/// The size of a region, in files. Compaction also rewrites the files that its ends fall into.
const REGION_FILES: u64 = 2;
/// The longest run of dead entries that a sample reads.
const SKIPPED_MAX: u64 = 4_096;
/// About what an SST file adds to an entry: its sequence number, lengths, filter and index.
const ENTRY_OVERHEAD_BYTES: u64 = 16;
/// Sizes on disk are known to about one block for each file.
const BLOCK_ERROR_BYTES: u64 = 16 << 10;
/// Also bounds the depth of the bisection, at eight levels a byte.
const SPLIT_KEY_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_lies_strictly_between_two_keys() {
        let start = |from: &[u8], until: &[u8]| middle(from, until).map(|key| [key[0], key[1]]);
        assert_eq!(start(&[], &[1]), Some([0, 128]));
        assert_eq!(start(&[254], &[255, 255]), Some([254, 255]));
        assert_eq!(start(&[7], &[7, 0]), None);
        assert_eq!(start(&[7; 40], &[7; 41]), None);
    }
}
