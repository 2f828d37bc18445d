//! The fingerprints of runs of keys in large key groups. A group has one position, so no number of
//! leaves divides it.
//!
//! A block ends at a key whose hash is small for the size of its record. Replicas with the same
//! records therefore have the same blocks, and compare them without reading. Correctness does not
//! depend on that: replicas compare only between the ends that both have.
//!
//! Blocks are built in steps of maintenance, while no write is in progress. From then on they get
//! the same deltas as the summary of their range, and are dropped whenever that is. They are never
//! stored, and a group without blocks is listed.

use super::summary::Delta;
use super::{Fingerprints, Replaced};
use crate::repair::digest::Digest;
use crate::storage::{Slice, Span};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::{FANOUT, RangeId};
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use xxhash_rust::xxh3::xxh3_64;

/// The most divisions in one step.
pub(crate) const DIVISIONS_MAX: usize = 8;
/// The memory for the blocks of all groups. One group gets at most half of it.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The memory for the last records of a group.
const RECENT_BYTES: usize = 16 << 10;
/// About the memory of a group without blocks, and of a block or a record without its key.
const GROUP_BYTES: usize = RECENT_BYTES + (4 << 10);
const BLOCK_BYTES: usize = 96;
/// A smaller record counts as this many bytes. A longer key ends larger blocks, to save memory.
const UNIT_BYTES: usize = 128;
/// A group gets blocks once writes have added this many to it.
const GROWTH_BLOCKS: u8 = 8;
/// The most groups whose growth is counted.
const GROWING_MAX: usize = 4_096;

/// The bucket and the position of a group.
pub(crate) type GroupId = (u32, KeyHash);

/// Records of a group that must be read to give it more blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Division {
    pub(crate) group: GroupId,
    /// The storage key after which they begin.
    after: Bytes,
    /// The key that is to end a block. `None`: the records have no blocks yet.
    pub(crate) last: Option<Bytes>,
}

/// The blocks of a node's large groups.
#[derive(Debug)]
pub(super) struct Blocks {
    groups: BTreeMap<GroupId, Group>,
    /// The blocks that writes have added to other groups.
    growing: BTreeMap<GroupId, u8>,
    bytes: usize,
    bytes_max: usize,
    /// Counts the uses of all groups, to find the least recent one.
    uses: u64,
}

#[derive(Clone, Debug, Default)]
struct Group {
    /// The fingerprint of each block, by its last storage key.
    blocks: BTreeMap<Bytes, u64>,
    /// The fingerprint of the records after the last block, up to `reached`.
    tail: u64,
    reached: Vec<u8>,
    /// Set once the group has no record after `reached`.
    recent: Option<Recent>,
    /// The keys up to `reached` that should end a block, but were written into the middle of one.
    splits: BTreeSet<Bytes>,
    /// The memory of `blocks` and `splits`, and its limit.
    bytes: usize,
    bytes_max: usize,
    last_use: u64,
}

/// The fingerprints of all records after a key near the end of a group. Appends from several
/// writers arrive slightly out of order, and this spares a read for each block that they end.
#[derive(Clone, Debug, Default)]
struct Recent {
    after: Bytes,
    records: BTreeMap<Bytes, u64>,
    bytes: usize,
}

impl Fingerprints {
    /// Has the blocks of a group built, unless it has them.
    pub fn want_blocks(&self, group: GroupId) {
        let mut inner = self.lock();
        let range = range_of(group, inner.partitions);
        // Only a range with a summary reports the corruption that would make blocks wrong.
        if inner.ranges.contains_key(&range) {
            inner.blocks.add(group);
        }
    }

    /// Has blocks built for the groups that grow, which costs least while they are small.
    pub(crate) fn count_growth(&self, view: &View, replaced: &[Replaced]) {
        for Replaced { key, before, after } in replaced {
            let grouped = parse_storage_key(key).filter(|key| view.groups(key.1).is_some());
            let Some((position, bucket, _)) = grouped else {
                continue;
            };
            let mut inner = self.lock();
            let block_bytes = inner.sizing.block_bytes();
            let before = before.as_ref().ok().and_then(Option::as_ref);
            let has_grown = ends_block(key, after.as_ref(), block_bytes)
                && !ends_block(key, before, block_bytes)
                && inner.blocks.count_growth((bucket, position));
            drop(inner);
            if has_grown {
                self.want_blocks((bucket, position));
            }
        }
    }

    /// The position of the first group in a token range that has blocks, or is getting them.
    pub(crate) fn first_divided(
        &self,
        bucket: u32,
        token_range: (KeyHash, KeyHash),
    ) -> Option<KeyHash> {
        let (from, until) = token_range;
        let inner = self.lock();
        let (first, _) = inner.blocks.groups.range((bucket, from)..).next()?;
        (*first <= (bucket, until)).then_some(first.1)
    }

    /// The first end of a block at or after a storage key.
    pub(crate) fn next_block_end(&self, group: GroupId, key: &[u8]) -> Option<Bytes> {
        let inner = self.lock();
        let blocks = &inner.blocks.groups.get(&group)?.blocks;
        let (end, _) = blocks.range::<[u8], _>((Included(key), Unbounded)).next()?;
        Some(end.clone())
    }

    /// At most [`FANOUT`] keys that divide the blocks after `after` and up to `last` evenly. The
    /// final one is `last`. An empty bound is the start or the end of the group.
    pub(crate) fn block_ends(&self, group: GroupId, after: &[u8], last: &Bytes) -> Vec<Bytes> {
        let inner = self.lock();
        let group = inner.blocks.groups.get(&group).into_iter();
        let ends = group
            .flat_map(|group| group.blocks.range::<[u8], _>((Excluded(after), Unbounded)))
            .map(|(end, _)| end)
            .take_while(|end| last.is_empty() || *end < last);
        let stride = ends.clone().count() / FANOUT + 1;
        let ends = ends.skip(stride - 1).step_by(stride);
        ends.chain([last]).cloned().collect()
    }

    /// For each of the ascending `ends`, the fingerprint of the group's records after `after` and
    /// up to that end. `None`: those are not whole blocks.
    pub(crate) fn of_blocks(
        &self,
        group: GroupId,
        after: &[u8],
        ends: &[Bytes],
    ) -> Vec<Option<u64>> {
        let mut inner = self.lock();
        let known = inner.blocks.change(group, |group| group.fold(after, ends));
        known.flatten().unwrap_or_else(|| vec![None; ends.len()])
    }

    /// The next reads that blocks are waiting for.
    pub fn divisions(&self) -> Vec<Division> {
        let inner = self.lock();
        let groups = inner.blocks.groups.iter();
        let divisions = groups.flat_map(|(id, group)| group.divisions(*id));
        divisions.take(DIVISIONS_MAX).collect()
    }

    /// Takes the first records of a division. They must have been read in this step of maintenance.
    /// `None`: they cannot be read.
    pub(crate) fn divide(&self, division: &Division, page: Option<&Slice>) {
        let Some(page) = page else {
            return self.lock().blocks.remove(division.group);
        };
        let block_bytes = self.sizing().block_bytes();
        let records = page.entries.iter().map(|(key, entry)| {
            let fingerprint = Digest::or_corrupt(key, entry).fingerprint;
            (key, fingerprint, ends_block(key, Some(entry), block_bytes))
        });
        let records: Vec<_> = records.collect();
        let Division { group, after, last } = division;
        self.lock().blocks.change(*group, |group| match last {
            Some(last) => {
                let reached = page.entries.last().filter(|_| page.cut);
                let fingerprint = records.iter().fold(0, |all, record| all ^ record.1);
                group.split(after, reached.map_or(last, |(key, _)| key), fingerprint);
            }
            None if !group.is_complete() && group.reached == after[..] => {
                for (key, fingerprint, is_end) in records {
                    group.append(key, fingerprint, is_end);
                }
                group.recent = (!page.cut).then(|| Recent {
                    after: Bytes::copy_from_slice(&group.reached),
                    ..Recent::default()
                });
            }
            None => {}
        });
    }
}

impl Division {
    /// The span of its first records.
    pub(crate) fn span(&self, entries_max: usize, bytes_max: usize) -> Span {
        let (bucket, position) = self.group;
        let span = Span::token_range(position, position, entries_max, bytes_max);
        let span = span.in_bucket(bucket).after(&self.after);
        span.through(self.last.as_deref().unwrap_or_default())
    }
}

impl Default for Blocks {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            growing: BTreeMap::new(),
            bytes: 0,
            bytes_max: MEMORY_BYTES_MAX,
            uses: 0,
        }
    }
}

impl Blocks {
    /// Applies the change of one record to `entry`.
    pub(super) fn apply(&mut self, key: &[u8], entry: Option<&Bytes>, delta: &Delta, size: u64) {
        self.change((delta.bucket, delta.hash), |group| {
            group.apply(key, delta.fingerprint, ends_block(key, entry, size));
        });
    }

    /// Drops the blocks of all groups in a range.
    pub(super) fn remove_range(&mut self, range: RangeId, partitions: u32) {
        if self.groups.is_empty() {
            return;
        }
        let (from, until) = KeyHash::token_range(range.partition, partitions);
        let within = (range.bucket, from)..=(range.bucket, until);
        while let Some((&id, _)) = self.groups.range(within.clone()).next() {
            self.remove(id);
        }
    }

    /// The groups whose blocks are not true of these records, which must be all in the store.
    pub(super) fn mismatches(&self, records: &[(Bytes, Bytes)]) -> Vec<GroupId> {
        let mut groups = self.groups.clone();
        let mut wrong = Vec::new();
        for (key, entry) in records {
            let id = parse_storage_key(key).map(|(position, bucket, _)| (bucket, position));
            let Some((id, group)) = id.and_then(|id| Some((id, groups.get_mut(&id)?))) else {
                continue;
            };
            if key[..] <= group.reached[..] {
                *group.block_of(key) ^= Digest::or_corrupt(key, entry).fingerprint;
            } else if group.is_complete() {
                wrong.push(id);
            }
        }
        groups.retain(|_, group| group.tail != 0 || group.blocks.values().any(|rest| *rest != 0));
        wrong.extend(groups.into_keys());
        wrong
    }

    fn add(&mut self, id: GroupId) {
        if !self.groups.contains_key(&id) {
            let group = Group {
                bytes_max: self.bytes_max / 2,
                ..Group::default()
            };
            self.groups.insert(id, group);
            self.bytes += GROUP_BYTES;
            self.change(id, |_| ());
        }
    }

    fn remove(&mut self, id: GroupId) {
        if let Some(group) = self.groups.remove(&id) {
            self.bytes -= GROUP_BYTES + group.bytes;
        }
    }

    /// Counts a new block, and returns whether its group should now get blocks. Writes alone fill
    /// only half of the memory, or groups that evict each other would be read again and again.
    fn count_growth(&mut self, id: GroupId) -> bool {
        if self.bytes >= self.bytes_max / 2 || self.groups.contains_key(&id) {
            return false;
        }
        if self.growing.len() >= GROWING_MAX {
            self.growing.clear();
        }
        let count = self.growing.entry(id).or_default();
        *count += 1;
        *count >= GROWTH_BLOCKS && self.growing.remove(&id).is_some()
    }

    /// Uses a group, and then evicts the least recently used ones that exceed the memory.
    fn change<T>(&mut self, id: GroupId, work: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let group = self.groups.get_mut(&id)?;
        self.uses += 1;
        group.last_use = self.uses;
        self.bytes -= group.bytes;
        let result = work(group);
        self.bytes += group.bytes;
        while self.bytes > self.bytes_max
            && let Some((&oldest, _)) = self.groups.iter().min_by_key(|(_, one)| one.last_use)
        {
            self.remove(oldest);
        }
        Some(result)
    }
}

impl Group {
    fn is_complete(&self) -> bool {
        self.recent.is_some()
    }

    fn apply(&mut self, key: &[u8], difference: u64, is_end: bool) {
        if let Some(recent) = &mut self.recent {
            recent.apply(key, difference);
        }
        if *key > self.reached[..] {
            // Otherwise a later division reads the record.
            if self.is_complete() {
                self.append(key, difference, is_end);
            }
            return;
        }
        *self.block_of(key) ^= difference;
        let is_known = self.blocks.contains_key(key) || self.splits.contains(key);
        if is_known && !is_end {
            self.bytes -= BLOCK_BYTES + key.len();
            self.splits.remove(key);
            let fingerprint = self.blocks.remove(key).unwrap_or(0);
            *self.block_of(key) ^= fingerprint;
        } else if is_end && !is_known && self.reserve(key) {
            let end = Bytes::copy_from_slice(key);
            if let Some(rest) = self.rest_of_block(key) {
                let whole = std::mem::replace(self.block_of(key), rest);
                self.blocks.insert(end, whole ^ rest);
            } else {
                self.splits.insert(end);
            }
        }
    }

    /// The fingerprint of the records after a key in its block, if they are recent.
    fn rest_of_block(&self, key: &[u8]) -> Option<u64> {
        let recent = self.recent.as_ref().filter(|one| one.after[..] <= *key)?;
        let later = (Excluded(key), Unbounded);
        let end = self.blocks.range::<[u8], _>(later).next();
        let records = recent.records.range::<[u8], _>(later);
        let rest = records.take_while(|(key, _)| end.is_none_or(|(end, _)| *key <= end));
        Some(rest.fold(0, |all, (_, one)| all ^ one))
    }

    /// Adds the next record after `reached`.
    fn append(&mut self, key: &[u8], fingerprint: u64, is_end: bool) {
        self.tail ^= fingerprint;
        key.clone_into(&mut self.reached);
        if is_end && self.reserve(key) {
            let fingerprint = std::mem::take(&mut self.tail);
            self.blocks.insert(Bytes::copy_from_slice(key), fingerprint);
        }
    }

    /// Ends a block at `end`, if the records with this fingerprint are the start of one.
    fn split(&mut self, after: &[u8], end: &[u8], fingerprint: u64) {
        let is_start = self.end_before(end) == after && !self.blocks.contains_key(end);
        if !is_start || *end > self.reached[..] {
            return;
        }
        if self.splits.remove(end) || self.reserve(end) {
            *self.block_of(end) ^= fingerprint;
            self.blocks.insert(Bytes::copy_from_slice(end), fingerprint);
        } else {
            // Without memory for a step on the way, the same records would be read forever.
            let splits = std::mem::take(&mut self.splits).into_iter();
            self.bytes -= splits.map(|key| BLOCK_BYTES + key.len()).sum::<usize>();
        }
    }

    fn fold(&self, after: &[u8], ends: &[Bytes]) -> Option<Vec<Option<u64>>> {
        if !after.is_empty() && !self.blocks.contains_key(after) {
            return None;
        }
        let blocks = self.blocks.range::<[u8], _>((Excluded(after), Unbounded));
        let mut blocks = blocks.peekable();
        let mut reached = after;
        let mut all = 0;
        let up_to = |end: &Bytes| {
            while let Some((key, one)) = blocks.next_if(|(key, _)| end.is_empty() || *key <= end) {
                reached = key;
                all ^= one;
            }
            if end.is_empty() {
                self.is_complete().then_some(all ^ self.tail)
            } else {
                (*reached == end[..]).then_some(all)
            }
        };
        Some(ends.iter().map(up_to).collect())
    }

    fn divisions(&self, group: GroupId) -> impl Iterator<Item = Division> {
        let mut previous = Bytes::new();
        let splits = self.splits.iter().map(move |last| {
            let earlier_split = std::mem::replace(&mut previous, last.clone());
            let after = self.end_before(last).max(earlier_split);
            let last = Some(last.clone());
            Division { group, after, last }
        });
        let rest = (!self.is_complete()).then(|| Division {
            group,
            after: Bytes::copy_from_slice(&self.reached),
            last: None,
        });
        splits.chain(rest)
    }

    /// The end of the last block before a key. Empty if there is none.
    fn end_before(&self, key: &[u8]) -> Bytes {
        let mut before = self.blocks.range::<[u8], _>((Unbounded, Excluded(key)));
        let end = before.next_back().map(|(end, _)| end.clone());
        end.unwrap_or_default()
    }

    /// The fingerprint that covers a key up to `reached`.
    fn block_of(&mut self, key: &[u8]) -> &mut u64 {
        let mut blocks = self.blocks.range_mut::<[u8], _>((Included(key), Unbounded));
        blocks.next().map_or(&mut self.tail, |(_, block)| block)
    }

    /// Takes the memory for a block that ends at a key, if it is left.
    fn reserve(&mut self, key: &[u8]) -> bool {
        let bytes = self.bytes + BLOCK_BYTES + key.len();
        if bytes <= self.bytes_max {
            self.bytes = bytes;
        }
        bytes <= self.bytes_max
    }
}

impl Recent {
    fn apply(&mut self, key: &[u8], difference: u64) {
        if let Some(fingerprint) = self.records.get_mut(key) {
            *fingerprint ^= difference;
        } else if *key > self.after[..] {
            self.records.insert(Bytes::copy_from_slice(key), difference);
            self.bytes += BLOCK_BYTES + key.len();
        }
        while self.bytes > RECENT_BYTES
            && let Some((first, _)) = self.records.pop_first()
        {
            self.bytes -= BLOCK_BYTES + first.len();
            self.after = first;
        }
    }
}

pub(crate) fn range_of(group: GroupId, partitions: u32) -> RangeId {
    let (bucket, position) = group;
    (bucket, position.partition(partitions.max(1))).into()
}

/// Whether a record ends a block, if blocks have `block_bytes` on average.
fn ends_block(key: &[u8], entry: Option<&Bytes>, block_bytes: u64) -> bool {
    entry.is_some_and(|entry| {
        let block_bytes = u128::from(block_bytes) * key.len().div_ceil(UNIT_BYTES) as u128;
        let record_bytes = (key.len() + entry.len()).max(UNIT_BYTES) as u128;
        u128::from(xxh3_64(key)).saturating_mul(block_bytes) >> 64 < record_bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_stays_within_its_limit_and_the_least_recently_used_group_gives_way() {
        let mut blocks = Blocks {
            bytes_max: 112 << 10,
            ..Blocks::default()
        };
        let id = |position| (1, KeyHash(position));
        let fill = |blocks: &mut Blocks, position, count: u32| {
            blocks.add(id(position));
            blocks.change(id(position), |group| {
                (0..count).for_each(|key| group.append(&key.to_be_bytes(), 1, true));
            });
            assert!(blocks.bytes <= blocks.bytes_max);
        };
        fill(&mut blocks, 1, 100);
        fill(&mut blocks, 2, 100);
        blocks.change(id(1), |_| ());
        fill(&mut blocks, 3, 100_001);
        assert!(blocks.groups.keys().eq(&[id(1), id(3)]));
        assert!((0..=GROWTH_BLOCKS).all(|_| !blocks.count_growth(id(2))));

        // The group that has used up its share still covers all its records.
        let group = blocks.groups.get_mut(&id(3)).unwrap();
        group.recent = Some(Recent::default());
        assert_eq!(group.fold(&[], &[Bytes::new()]), Some(vec![Some(1)]));
        blocks.remove_range((1, 0).into(), 1);
        assert_eq!(blocks.bytes, 0);
    }
}
