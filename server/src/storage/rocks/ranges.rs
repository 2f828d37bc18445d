//! Reads of key ranges. A range of records is one range on disk for each bucket, and these are
//! merged into storage key order.

use super::{RocksStore, keys, unreadable};
use annulet_replica::storage::{Direction, Family, Slice, Span, StoreError};
use bytes::Bytes;
use rocksdb::{DBRawIterator, ReadOptions, ReadTier};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// Most deleted or overwritten entries that a check for emptiness skips.
const SKIPPED_MAX: u64 = 1_000;
/// A merge of more buckets than this fills the block cache: every page seeks in all of them, mostly
/// to the same blocks as the page before. Other ranges are read once, and bypass the cache.
const UNCACHED_BUCKETS_MAX: usize = 8;
/// A long page is read in pieces of this size instead of block by block. Larger ones waste more,
/// because a page takes only a part of its records from each file.
const READAHEAD_BYTES: usize = 32 << 10;
const READAHEAD_ENTRIES_MIN: usize = 256;
/// A read from memory gives up at this many entries or bytes, because other requests wait for it.
const CACHED_ENTRIES_MAX: usize = 64;
const CACHED_BYTES_MAX: usize = 64 << 10;

/// A range of disk keys that is read in chunks. It holds no iterator between chunks, because each
/// iterator pins blocks and there may be thousands of buckets.
struct Run {
    from: Bytes,
    until: Bytes,
    /// Limits of the next chunk. They double with each one.
    entries_max: usize,
    bytes_max: usize,
    chunk: VecDeque<(Bytes, Bytes)>,
    /// Whether more may follow the chunk. An error counts only once the reader gets that far.
    rest: Result<bool, StoreError>,
}

/// What the runs of one read share.
struct Source<'a> {
    store: &'a RocksStore,
    family: Family,
    fills_cache: bool,
    reads_ahead: bool,
}

impl RocksStore {
    /// Reads a span. It takes no snapshot across buckets, because releasing one makes RocksDB
    /// rewrite the files of its last level.
    pub(super) fn read_span(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let ranges = self.disk_ranges(family, span);
        if let (Some(direction), [range]) = (span.group, &ranges[..]) {
            return self.read_group(range, direction, span, ReadOptions::default());
        }
        let count = ranges.len();
        let source = Source {
            store: self,
            family,
            fills_cache: count > UNCACHED_BUCKETS_MAX,
            reads_ahead: !span.is_short
                && span.entries_max >= count * READAHEAD_ENTRIES_MIN
                && span.bytes_max >= count * 4 * READAHEAD_BYTES,
        };
        let run = |(from, until)| Run {
            from,
            until,
            entries_max: span.entries_max.div_ceil(count),
            bytes_max: span.bytes_max.div_ceil(count),
            chunk: VecDeque::new(),
            rest: Ok(true),
        };
        let mut runs: Vec<_> = ranges.into_iter().map(run).collect();
        let mut heads = BinaryHeap::with_capacity(count);
        for (index, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next(&source)?.map(|entry| Reverse((entry, index))));
        }
        let mut slice = Slice::default();
        let mut bytes = 0;
        while let Some(Reverse(((key, value), index))) = heads.pop() {
            bytes += key.len() + value.len();
            slice.entries.push((key, value));
            // What follows was not asked for, and may be corrupt.
            if slice.entries.len() >= span.entries_max || bytes >= span.bytes_max {
                slice.cut = true;
                break;
            }
            let next = runs[index].next(&source)?;
            heads.extend(next.map(|entry| Reverse((entry, index))));
        }
        Ok(slice)
    }

    /// Reads a span of one group from the memtables and the block cache. `None`: it is long, or
    /// needs the disk, which also reports any error.
    pub(super) fn read_cached_group(&self, family: Family, span: &Span) -> Option<Slice> {
        let direction = span.group?;
        let [range] = &self.disk_ranges(family, span)[..] else {
            return None;
        };
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::BlockCache);
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        let short = Span {
            entries_max: span.entries_max.min(CACHED_ENTRIES_MAX),
            bytes_max: span.bytes_max.min(CACHED_BYTES_MAX),
            ..span.clone()
        };
        let slice = self.read_group(range, direction, &short, options).ok()?;
        (!slice.cut || slice.entries.len() >= span.entries_max).then_some(slice)
    }

    /// Reads records of one group through the block cache.
    fn read_group(
        &self,
        (from, until): &(Bytes, Bytes),
        direction: Direction,
        span: &Span,
        mut options: ReadOptions,
    ) -> Result<Slice, StoreError> {
        options.set_iterate_lower_bound(from.clone());
        options.set_iterate_upper_bound(until.clone());
        let family = self.family(Family::Records);
        let mut found = self.db.raw_iterator_cf_opt(family, options);
        match direction {
            Direction::Ascending => found.seek_to_first(),
            Direction::Descending => found.seek_to_last(),
        }
        let mut slice = Slice::default();
        let mut bytes = 0;
        while let Some((disk_key, value)) = found.item() {
            bytes += disk_key.len() + value.len();
            let entry = keys::from_disk(disk_key).map(|key| (key, Bytes::copy_from_slice(value)));
            slice.entries.extend(entry);
            if slice.entries.len() >= span.entries_max || bytes >= span.bytes_max {
                return Ok(Slice { cut: true, ..slice });
            }
            match direction {
                Direction::Ascending => found.next(),
                Direction::Descending => found.prev(),
            }
        }
        found.status().map(|()| slice).map_err(unreadable)
    }

    /// The ranges of disk keys that a span covers.
    pub(super) fn disk_ranges(&self, family: Family, span: &Span) -> Vec<(Bytes, Bytes)> {
        let of = |bucket| keys::bounds(bucket, &span.from, span.until.as_deref());
        let mut ranges = match (family, span.bucket) {
            (Family::Records, Some(bucket)) if !self.listed().contains(&bucket) => Vec::new(),
            (Family::Records, Some(bucket)) => vec![of(bucket)],
            (Family::Records, None) => self.listed().iter().copied().map(of).collect(),
            (Family::Values | Family::Hints | Family::Notes, _) => {
                let until = span.until.clone().unwrap_or_else(keys::end);
                vec![(span.from.clone(), until)]
            }
        };
        ranges.retain(|(from, until)| from < until);
        ranges
    }

    /// Whether a quick check proves that a range of disk keys is empty.
    pub(super) fn is_range_empty(&self, family: Family, token_range: &(Bytes, Bytes)) -> bool {
        let (from, until) = token_range;
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(until.clone());
        // If there are more, the status is an error.
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        let mut found = self.db.raw_iterator_cf_opt(self.family(family), options);
        found.seek(from);
        !found.valid() && found.status().is_ok()
    }
}

impl Source<'_> {
    fn seek(&self, from: &Bytes, until: &Bytes) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(self.fills_cache);
        if self.reads_ahead {
            options.set_readahead_size(READAHEAD_BYTES);
        }
        options.set_iterate_upper_bound(until.clone());
        let family = self.store.family(self.family);
        let mut found = self.store.db.raw_iterator_cf_opt(family, options);
        found.seek(from);
        found
    }
}

impl Run {
    fn next(&mut self, source: &Source<'_>) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        while self.chunk.is_empty() && self.rest.clone()? {
            self.rest = self.read_chunk(source);
        }
        Ok(self.chunk.pop_front())
    }

    /// Returns whether more may follow.
    fn read_chunk(&mut self, source: &Source<'_>) -> Result<bool, StoreError> {
        let mut found = source.seek(&self.from, &self.until);
        let mut bytes = 0;
        while let Some((disk_key, value)) = found.item() {
            bytes += disk_key.len() + value.len();
            let key = match source.family {
                Family::Records => keys::from_disk(disk_key),
                _ => Some(Bytes::copy_from_slice(disk_key)),
            };
            let entry = key.map(|key| (key, Bytes::copy_from_slice(value)));
            self.chunk.extend(entry);
            if self.chunk.len() >= self.entries_max || bytes >= self.bytes_max {
                self.from = [disk_key, &[0]].concat().into();
                self.entries_max = self.entries_max.saturating_mul(2);
                self.bytes_max = self.bytes_max.saturating_mul(2);
                return Ok(true);
            }
            found.next();
        }
        found.status().map(|()| false).map_err(unreadable)
    }
}
