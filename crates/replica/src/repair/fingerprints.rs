//! The in-memory fingerprints of a node's ranges, which every write updates incrementally.
//!
//! A range is cut into 1,024 leaves by position, and a large range also into finer ones. A leaf is
//! the XOR of the fingerprints of its records, so a write removes the old record's fingerprint and
//! adds the new one. Only leaves with records take memory, 8 to 16 bytes each.
//!
//! A range without a summary is scanned to build one; see [`maintenance`](super::maintenance).
//!
//! A method that takes a batch adds the changes that keep the stored summaries true. That batch
//! must be the one that changes the records. Only [`Fingerprints::apply`] may run while another
//! batch is in progress.
//!
//! # Layout
//! - this file: the summaries of all ranges; `summary`, `leaves`: that of one range
//! - `depth`: the number of leaves for a range's size; `scan`: builds a summary from the records
//! - `journal`: makes them survive a crash; `layout`: their storage format
//! - `blocks`: divides the large key groups, each of which lies within one leaf

mod blocks;
mod depth;
mod journal;
mod layout;
mod leaves;
mod scan;
mod summary;
#[cfg(test)]
mod tests;

use super::digest::Digest;
use crate::size_limit::residents::Residents;
use crate::storage::{Batch, Span, StoreError};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::{FANOUT, RangeId};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use blocks::Blocks;
pub use blocks::Division;
pub(crate) use blocks::{DIVISIONS_MAX, GroupId, range_of};
use bytes::Bytes;
pub use depth::Sizing;
use journal::Journal;
pub(crate) use scan::Previous;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
pub use summary::Totals;
use summary::{Delta, Summary, leaf_of};

/// The leaves of a range at depth 0: two levels of [`FANOUT`].
pub const LEAVES: usize = FANOUT * FANOUT;

/// The span that lists a token range of a bucket. Reading ahead for a single leaf would take more
/// from each file than the leaf has in all of them.
pub(crate) fn listing(
    partitions: u32,
    bucket: u32,
    token_range: (KeyHash, KeyHash),
    limits: (usize, usize),
) -> Span {
    let (from, until) = token_range;
    Span {
        is_short: leaf_of(from, partitions) == leaf_of(until, partitions),
        ..Span::token_range(from, until, limits.0, limits.1).in_bucket(bucket)
    }
}

/// One of the [`FANOUT`] equal parts of a token range.
pub(crate) fn part_of(token_range: (KeyHash, KeyHash), index: usize) -> (KeyHash, KeyHash) {
    let (from, until) = token_range;
    let last = (until.0 - from.0) / FANOUT as u64;
    let first = from.0 + index as u64 * (last + 1);
    (KeyHash(first), KeyHash(first + last))
}

/// A change of one stored record.
#[derive(Clone, Debug, PartialEq)]
pub struct Replaced {
    /// The storage key.
    pub key: Bytes,
    /// The entry before the batch.
    pub before: Result<Option<Bytes>, StoreError>,
    /// The entry after the change.
    pub after: Option<Bytes>,
}

/// A batch's change to one record.
struct Difference<'a> {
    key: &'a Bytes,
    entry: Option<&'a Bytes>,
    delta: Delta,
    /// The fingerprint of the previous record is unknown, so it cannot be taken out.
    was_corrupt: bool,
}

impl<'a> Difference<'a> {
    /// Each change of a key names the same `before`, and the last one decides `after`.
    fn of(changes: &[&'a Replaced]) -> Option<Self> {
        let Replaced { key, before, .. } = changes[0];
        let last = changes[changes.len() - 1];
        let digest = |entry: &Option<Bytes>| entry.as_ref().map(|e| Digest::of(key, e)).transpose();
        let before = before.as_ref().ok().and_then(|entry| digest(entry).ok());
        let after = last.after.as_ref().map(|e| Digest::or_corrupt(key, e));
        Some(Self {
            key,
            entry: last.after.as_ref(),
            delta: Delta::of(key, before.flatten().as_ref(), after.as_ref())?,
            was_corrupt: before.is_none(),
        })
    }
}

/// The fingerprints of a node's ranges. Only the threads that write to the store change them,
/// except through [`Fingerprints::record_corrupt`] and by asking for the blocks of a group.
#[derive(Debug, Default)]
pub struct Fingerprints(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The partition count that the ranges refer to. While it is 0, nothing is stored.
    partitions: u32,
    ranges: BTreeMap<RangeId, Summary>,
    /// The scans in progress: the storage key reached, and the summary up to it.
    scans: BTreeMap<RangeId, (Bytes, Summary)>,
    /// The scans in progress that may have read a record before it became corrupt.
    outdated: BTreeSet<RangeId>,
    /// Only of the ranges in `ranges`.
    blocks: Blocks,
    journal: Journal,
    sizing: Sizing,
    /// The ranges that had too few or too many leaves when they were last loaded or stored.
    resizes: BTreeSet<RangeId>,
    /// It shares the lock because it is checked against the totals.
    residents: Residents,
    /// By bucket.
    counts: BTreeMap<u32, Counts>,
    /// The mortal records that were added to all buckets.
    added: u64,
}

/// The changes to the summaries of a bucket, and the mortal records that they added.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    version: u64,
    added: u64,
}

impl Inner {
    fn summary(&self, partitions: u32, range: RangeId) -> Option<&Summary> {
        let summary = self.ranges.get(&range);
        summary.filter(|_| self.partitions == partitions)
    }

    /// Forgets everything if the partition count has changed.
    fn set_partitions(&mut self, partitions: u32, batch: &mut Batch) {
        if self.partitions != partitions {
            batch.extend((self.partitions > 0).then(layout::delete_all));
            *self = Self {
                partitions,
                counts: std::mem::take(&mut self.counts),
                added: self.added,
                sizing: self.sizing,
                ..Self::default()
            };
        }
    }

    fn count_change(&mut self, bucket: u32) {
        self.counts.entry(bucket).or_default().version += 1;
    }

    fn list_resizes(&mut self) {
        let ranges = self.ranges.iter();
        let due = ranges.filter(|(_, one)| self.sizing.needs_resize(self.partitions, &one.totals));
        self.resizes = due.map(|(range, _)| *range).collect();
    }

    /// The stored pieces must be those of the summary.
    fn insert(&mut self, range: RangeId, mut summary: Summary, batch: &mut Batch) {
        if self.sizing.needs_resize(self.partitions, &summary.totals) {
            self.resizes.insert(range);
        }
        batch.push(self.journal.store(&mut summary, range, self.partitions));
        self.ranges.insert(range, summary);
        self.count_change(range.bucket);
    }

    fn remove(&mut self, range: RangeId, batch: &mut Batch) {
        self.journal.delete(range, batch);
        self.ranges.remove(&range);
        self.blocks.remove_range(range, self.partitions);
        self.scans.remove(&range);
        self.residents.remove(range);
        self.count_change(range.bucket);
    }

    fn retain(&mut self, keeps: impl Fn(RangeId) -> bool, batch: &mut Batch) {
        let stored = self.ranges.keys().chain(&self.journal.invalid).copied();
        for range in Vec::from_iter(stored.filter(|range| !keeps(*range))) {
            self.remove(range, batch);
        }
        self.scans.retain(|range, _| keeps(*range));
    }

    fn apply(&mut self, delta: &Delta, to_piece: bool) {
        if let Some(summary) = self.ranges.get_mut(&delta.range(self.partitions)) {
            summary.apply_to_top(delta, self.partitions);
            self.journal
                .mark_dirty(&mut summary.is_dirty, &summary.leaves);
            if to_piece && let Some(piece) = summary.apply_to_piece(delta, self.partitions) {
                self.journal.mark_dirty(&mut piece.is_dirty, &piece.leaves);
            }
            let added = u64::from(delta.adds_mortal());
            summary.added += added;
            self.added += added;
            let counts = self.counts.entry(delta.bucket).or_default();
            counts.version += 1;
            counts.added += added;
        }
    }

    fn replace(&mut self, difference: &Difference<'_>, batch: &mut Batch) {
        let range = difference.delta.range(self.partitions);
        self.residents
            .handle_write(range, difference.key, difference.entry);
        let scan = self.scans.get_mut(&range);
        let scan = scan.filter(|(reached, _)| difference.key <= reached);
        if !difference.was_corrupt {
            if let Some((_, summary)) = scan {
                summary.apply(&difference.delta, self.partitions);
            }
            self.apply(&difference.delta, true);
            let Difference { key, entry, .. } = *difference;
            let block_bytes = self.sizing.block_bytes();
            self.blocks
                .apply(key, entry, &difference.delta, block_bytes);
        } else if scan.is_some() || self.ranges.contains_key(&range) {
            self.remove(range, batch);
        } else {
            // An earlier invalidation may not be stored yet.
            self.journal.delete(range, batch);
        }
    }
}

impl Fingerprints {
    /// Applies the changes of one batch of writes.
    pub fn apply(&self, replaced: &[Replaced], batch: &mut Batch) {
        if replaced.is_empty() {
            return;
        }
        let mut sorted: Vec<_> = replaced.iter().collect();
        sorted.sort_by(|one, other| one.key.cmp(&other.key));
        // Computed outside the lock, which all write shards share.
        let keys = sorted.chunk_by(|one, other| one.key == other.key);
        let mut differences = Vec::with_capacity(replaced.len());
        differences.extend(keys.filter_map(Difference::of));
        // Ranges without a summary are journalled too, because the stored one may still exist.
        let deltas = layout::encode_deltas(differences.iter().map(|one| &one.delta));
        let mut inner = self.lock();
        if inner.partitions > 0 {
            batch.push(inner.journal.append(deltas));
            differences.iter().for_each(|one| inner.replace(one, batch));
        }
    }

    /// Resets the summaries of a token range that was deleted in all buckets. The partitions that
    /// lie within it are known to be empty, so the records streamed into them need no scan.
    pub fn clear(&self, view: &View, from: KeyHash, until: KeyHash, batch: &mut Batch) {
        let partitions = view.table.partitions;
        let mut inner = self.lock();
        inner.set_partitions(partitions, batch);
        let deleted = from.partition(partitions)..=until.partition(partitions);
        inner.retain(|range| !deleted.contains(&range.partition), batch);
        for partition in deleted {
            let (first, last) = KeyHash::token_range(partition, partitions);
            if from <= first && last <= until {
                for bucket in &view.buckets {
                    inner.insert((bucket.number, partition).into(), Summary::default(), batch);
                }
            }
        }
    }

    /// Forgets the summaries of a bucket whose records were deleted.
    pub(crate) fn remove_bucket(&self, bucket: u32, batch: &mut Batch) {
        self.lock().retain(|range| range.bucket != bucket, batch);
    }

    /// Forces a rescan of a corrupt record's range. Any thread may call this, and it must be called
    /// before the other replicas are asked for their copies. The next checkpoint step stores it.
    ///
    /// The summary still describes the lost record. If it matched the other replicas', this one
    /// would report a tombstone as merged, and could then restore the value that it deleted.
    pub fn record_corrupt(&self, key: &[u8]) {
        let Some((hash, bucket, _)) = parse_storage_key(key) else {
            return;
        };
        let inner = &mut *self.lock();
        let range = range_of((bucket, hash), inner.partitions);
        if inner.ranges.remove(&range).is_some() {
            inner.blocks.remove_range(range, inner.partitions);
            inner.journal.invalid.insert(range);
            inner.count_change(bucket);
        }
        if inner.scans.contains_key(&range) {
            inner.outdated.insert(range);
        }
    }

    /// Keeps only the summaries of these ranges, under the view's partition count.
    pub(crate) fn retain(&self, view: &View, keeps: impl Fn(RangeId) -> bool, batch: &mut Batch) {
        let mut inner = self.lock();
        inner.set_partitions(view.table.partitions, batch);
        inner
            .residents
            .retain(|range| keeps(range) && view.evicts(range.bucket));
        inner.retain(keeps, batch);
        inner.counts.retain(|bucket, _| !view.had_bucket(*bucket));
    }

    /// A number that rises with every change to a bucket's summaries, until the node restarts or
    /// the partition count changes.
    pub fn version(&self, bucket: u32) -> u64 {
        self.lock().counts.get(&bucket).map_or(0, |one| one.version)
    }

    /// The [mortal](Totals::mortal) records that writes have added to a bucket since the start.
    pub(crate) fn added(&self, bucket: u32) -> u64 {
        self.lock().counts.get(&bucket).map_or(0, |one| one.added)
    }

    /// The same for all buckets.
    pub(crate) fn added_anywhere(&self) -> u64 {
        self.lock().added
    }

    /// The same for one range, since its last scan.
    pub(crate) fn added_to(&self, range: RangeId) -> u64 {
        self.lock().ranges.get(&range).map_or(0, |one| one.added)
    }

    /// Whether an indexed range of a bucket may have a value with a TTL.
    pub(crate) fn may_have_expiring(&self, bucket: u32) -> bool {
        let [first, last] = [0, u32::MAX].map(|partition| RangeId { bucket, partition });
        let inner = self.lock();
        let mut summaries = inner.ranges.range(first..=last);
        summaries.any(|(_, summary)| summary.totals.expiring > 0)
    }

    /// The estimated [cost](super::budget::cost) of reading all indexed ranges.
    pub fn scan_cost(&self) -> u64 {
        let cost = |summary: &Summary| super::budget::scan_cost(&summary.totals);
        self.lock().ranges.values().map(cost).sum()
    }

    /// The ranges whose summaries or blocks are not true of these records, which must be all in
    /// the store.
    pub fn mismatches(&self, records: &[(Bytes, Bytes)]) -> Vec<RangeId> {
        let inner = self.lock();
        let partitions = inner.partitions.max(1);
        let summaries = inner.ranges.iter();
        let empty = summaries.map(|(range, own)| (*range, Summary::new(own.totals.depth)));
        let mut scanned: BTreeMap<_, _> = empty.collect();
        for (key, entry) in records {
            if let Some(delta) = Delta::of(key, None, Some(&Digest::or_corrupt(key, entry)))
                && let Some(summary) = scanned.get_mut(&delta.range(partitions))
            {
                summary.apply(&delta, partitions);
            }
        }
        scanned.retain(|range, summary| !inner.ranges[range].agrees_with(summary));
        let groups = inner.blocks.mismatches(records).into_iter();
        let mut wrong: BTreeSet<_> = groups.map(|group| range_of(group, partitions)).collect();
        wrong.extend(scanned.into_keys());
        wrong.into_iter().collect()
    }

    /// The totals of a range. `None`: it has to be scanned first.
    pub fn totals(&self, partitions: u32, range: RangeId) -> Option<Totals> {
        let inner = self.lock();
        inner.summary(partitions, range).map(|s| s.totals)
    }

    /// The fingerprints of the equal parts of a token range within a partition. `None`: the range
    /// has to be scanned first, or the parts are not runs of whole leaves.
    pub fn parts(
        &self,
        partitions: u32,
        bucket: u32,
        token_range: (KeyHash, KeyHash),
    ) -> Option<[u64; FANOUT]> {
        let (from, until) = token_range;
        let partition = from.partition(partitions);
        let length = until.0.checked_sub(from.0)?;
        let is_divisible = length.wrapping_add(1).is_multiple_of(FANOUT as u64);
        if !is_divisible || until.partition(partitions) != partition {
            return None;
        }
        let inner = self.lock();
        let summary = inner.summary(partitions, RangeId { bucket, partition })?;
        let mut parts = [0; FANOUT];
        for (index, part) in parts.iter_mut().enumerate() {
            *part = summary.fold(part_of(token_range, index), partitions)?;
        }
        Some(parts)
    }

    /// The fingerprint of a run of whole leaves. `None`: it is none, or has to be scanned first.
    pub(crate) fn of_leaves(
        &self,
        partitions: u32,
        range: RangeId,
        token_range: (KeyHash, KeyHash),
    ) -> Option<u64> {
        let inner = self.lock();
        inner
            .summary(partitions, range)?
            .fold(token_range, partitions)
    }

    /// Calls `work` with the index of values, if the range has totals.
    pub(crate) fn with_residents<T>(
        &self,
        partitions: u32,
        range: RangeId,
        work: impl FnOnce(&mut Residents, &Totals) -> T,
    ) -> Option<T> {
        let mut inner = self.lock();
        let totals = inner.summary(partitions, range)?.totals;
        Some(work(&mut inner.residents, &totals))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}
