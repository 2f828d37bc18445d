//! Tracks the token ranges that a node gains and loses from one view to the next.
//!
//! A gained range starts empty, because leftovers from an earlier assignment may include data that
//! has since been deleted and forgotten. A lost range is kept until its new replicas have shown
//! that they lack none of it. If the node regains the range before then, it continues with the data
//! it has.
//!
//! A drained range is gone except for unreadable data. A range that is gained as a whole is cleared
//! anyway, which takes one range deletion. If it is gained only for buckets with few replicas, the
//! leftovers are interleaved with live data, and finding them means reading the whole range. That
//! takes minutes on a large disk, during which those buckets may have no other replica to answer.
//! It is therefore done only where unreadable data was left behind.
//!
//! Gains and losses are recorded in the batch that makes the new view durable, so they survive a
//! crash. An entry's key is two tag bytes, the range's first and last position (8 bytes each), and
//! the lowest and highest replication factor of the affected buckets. Its value is empty.
//!
//! The replication factor of a moving bucket depends on the partition. An entry that is about one
//! bucket, whatever its factor, therefore ends with that bucket's number (4 bytes).

use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Table;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::{BufMut, Bytes, BytesMut};
use std::cmp::Ordering;

/// Key tags for ranges that are gained but not cleared, lost, and lost with corrupt leftovers.
const GAINED: [u8; 2] = *b"Ag";
const LOST: [u8; 2] = *b"Al";
const CORRUPT: [u8; 2] = *b"Ad";
/// The result of [`first`] for a node that is not a replica at any replication factor.
const NEVER: u16 = u8::MAX as u16 + 1;

/// A token range, and the buckets for which a node gains or loses it. A position further back in a
/// preference list counts only for buckets with more replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnershipChange {
    /// First position.
    pub from: KeyHash,
    /// Last position.
    pub until: KeyHash,
    /// The lowest replication factor of the affected buckets.
    pub least: u8,
    /// The highest replication factor of the affected buckets.
    pub most: u8,
    /// The only affected bucket, in place of the replication factors.
    pub bucket: Option<u32>,
}

impl OwnershipChange {
    /// A single ring position, in all buckets.
    pub fn at(hash: KeyHash) -> Self {
        Self {
            from: hash,
            until: hash,
            least: 1,
            most: u8::MAX,
            bucket: None,
        }
    }

    /// Whether the change affects a key of a bucket.
    pub fn covers(&self, bucket: &Bucket, hash: KeyHash) -> bool {
        let is_affected = match self.bucket {
            Some(number) => number == bucket.number,
            None => self.is_whole() || (self.least..=self.most).contains(&bucket.replicas),
        };
        is_affected && (self.from..=self.until).contains(&hash)
    }

    /// Whether the range overlaps `from..=until`.
    pub fn meets(&self, from: KeyHash, until: KeyHash) -> bool {
        self.from <= until && from <= self.until
    }

    /// The epoch that set the preference lists of the partition in which the range begins.
    pub fn lists_epoch(&self, view: &View) -> u64 {
        let partition = self.from.partition(view.table.partitions);
        view.table.lists_epoch(partition)
    }

    /// Whether the change covers everything that the node holds in the range.
    pub fn is_whole(&self) -> bool {
        self.most == u8::MAX && self.bucket.is_none()
    }

    /// Whether the range is contained in that of `other`.
    pub fn lies_in(&self, other: &Self) -> bool {
        other.from <= self.from && self.until <= other.until
    }

    /// Whether `other` must be cleared first. Clearing a whole range deletes everything in it,
    /// including new writes to a subrange that was cleared earlier. The node held nothing in a
    /// whole range before, so all its data is stale, whichever was gained first.
    pub fn waits_for(&self, other: &Self) -> bool {
        let together = self.is_whole() && other.lies_in(self);
        other.is_whole() && self.lies_in(other) && !together
    }

    /// The span of all storage keys in the range.
    pub fn span(&self, entries_max: usize, bytes_max: usize) -> Span {
        Span::token_range(self.from, self.until, entries_max, bytes_max)
    }

    fn note(&self, tag: [u8; 2]) -> Bytes {
        let mut key = BytesMut::with_capacity(20);
        key.put_slice(&tag);
        key.put_u64(self.from.0);
        key.put_u64(self.until.0);
        key.put_slice(&[self.least, self.most]);
        if let Some(bucket) = self.bucket {
            key.put_u32(bucket);
        }
        key.freeze()
    }

    /// The key that marks the range as gained and not yet cleared.
    pub fn gained_note(&self) -> Bytes {
        self.note(GAINED)
    }

    /// The key that marks the range as lost.
    pub fn lost_note(&self) -> Bytes {
        self.note(LOST)
    }

    /// The key that marks the range as lost with corrupt leftovers.
    pub fn corruption_note(&self) -> Bytes {
        self.note(CORRUPT)
    }

    fn read(key: &[u8]) -> Option<Self> {
        let key = key.get(2..)?;
        let (from, key) = key.split_first_chunk::<8>()?;
        let (until, key) = key.split_first_chunk::<8>()?;
        let ([least, most], key) = key
            .split_first_chunk::<2>()
            .map(|(pair, key)| (*pair, key))?;
        let bucket = match key {
            [] => None,
            number => Some(u32::from_be_bytes(number.try_into().ok()?)),
        };
        Some(Self {
            from: KeyHash(u64::from_be_bytes(*from)),
            until: KeyHash(u64::from_be_bytes(*until)),
            least,
            most,
            bucket,
        })
    }
}

/// The recorded gains and losses of token ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeOwnership {
    /// Gained ranges, which are not served until they are cleared.
    pub unready: Vec<OwnershipChange>,
    /// Lost ranges that are not yet drained.
    pub lost: Vec<OwnershipChange>,
}

impl RangeOwnership {
    /// Loads the recorded gains and losses.
    ///
    /// # Errors
    /// If the store cannot be read, or an entry is corrupt.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        Ok(Self {
            unready: read(store, GAINED)?,
            lost: read(store, LOST)?,
        })
    }

    /// A node's gains and losses between two consecutive views.
    pub fn between(before: &View, after: &View, node: NodeId) -> Self {
        let mut changed = Self::default();
        let own = |view: &View| {
            let found = view.members.binary_search_by_key(&node, |member| member.id);
            found.ok()
        };
        let was = own(before);
        let is = own(after);
        let doublings = after.table.partitions.max(1) / before.table.partitions.max(1);
        let moving = after.bucket_move().map(|moving| moving.target.number);
        let compare = |partition: u32| {
            let then = first(&before.table, was, partition / doublings.max(1));
            let now = first(&after.table, is, partition);
            let (from, until) = KeyHash::token_range(partition, after.table.partitions);
            // Both fit in a `u8`, because `NEVER` is `u8::MAX + 1`.
            let change = |least: u16, beyond: u16| OwnershipChange {
                from,
                until,
                least: least as u8,
                most: (beyond - 1) as u8,
                bucket: None,
            };
            let mut compare_bucket = |number| {
                let only = OwnershipChange {
                    bucket: Some(number),
                    ..change(1, NEVER)
                };
                match [before, after].map(|view| replicates(view, number, from, node)) {
                    [false, true] => changed.unready.push(only),
                    [true, false] => changed.lost.push(only),
                    _ => {}
                }
            };
            // One record can end a move of the lists and start a layout move, or the reverse.
            match (now.cmp(&then), moving) {
                (Ordering::Less, Some(_)) if then != NEVER => {
                    after
                        .buckets
                        .iter()
                        .for_each(|one| compare_bucket(one.number));
                }
                (Ordering::Less, _) => changed.unready.push(change(now, then)),
                (Ordering::Greater, _) => {
                    moving.into_iter().for_each(compare_bucket);
                    changed.lost.push(change(then, now));
                }
                (Ordering::Equal, _) => moving.into_iter().for_each(compare_bucket),
            }
        };
        changed_partitions(after).for_each(compare);
        changed
    }

    /// Removes from `unready` the gained ranges that need no clearing:
    /// - Those that overlap an undrained range in `noted`, which may hold the only copy of a write.
    ///   Merging that data resurrects nothing that draining it would not.
    /// - Those gained only for buckets with few replicas, which are empty unless they overlap
    ///   `corrupt`.
    pub fn keep(&mut self, noted: &[&Self], corrupt: &[OwnershipChange]) {
        let is_kept = |gained: &OwnershipChange| {
            let meets = |other: &&OwnershipChange| other.meets(gained.from, gained.until);
            let mut lost = noted.iter().flat_map(|noted| noted.lost.iter());
            let unready = noted.iter().flat_map(|noted| noted.unready.iter());
            let is_empty = !gained.is_whole() && !corrupt.iter().any(|left| meets(&left));
            // A whole range that awaits clearing has accepted no writes since it was gained, and
            // clearing it deletes everything in it.
            let is_wiped = unready.filter(meets).any(OwnershipChange::is_whole);
            !is_wiped && (is_empty || lost.any(|lost| meets(&lost)))
        };
        self.unready.retain(|gained| !is_kept(gained));
    }

    /// The batch that records these gains and losses.
    pub fn notes(&self) -> Batch {
        let unready = self.unready.iter().map(OwnershipChange::gained_note);
        let lost = self.lost.iter().map(OwnershipChange::lost_note);
        let put = |key| Change::Put(Family::Notes, key, Bytes::new());
        unready.chain(lost).map(put).collect()
    }

    /// Adds the ranges of `others`, without duplicates.
    pub fn join(&mut self, others: Self) {
        let add = |all: &mut Vec<OwnershipChange>, more: Vec<OwnershipChange>| {
            for change in more {
                if !all.contains(&change) {
                    all.push(change);
                }
            }
        };
        add(&mut self.unready, others.unready);
        add(&mut self.lost, others.lost);
    }
}

/// Loads the lost ranges that have corrupt leftovers.
///
/// # Errors
/// If the store cannot be read, or an entry is corrupt.
pub fn corrupt(store: &impl Store) -> Result<Vec<OwnershipChange>, StoreError> {
    read(store, CORRUPT)
}

fn read(store: &impl Store, tag: [u8; 2]) -> Result<Vec<OwnershipChange>, StoreError> {
    let span = Span::prefix(&tag, usize::MAX, usize::MAX);
    let notes = store.range(Family::Notes, &span)?.entries;
    let corrupt = || StoreError::Corrupt("invalid range ownership entry".into());
    let changes = notes.iter().map(|(key, _)| OwnershipChange::read(key));
    changes.map(|change| change.ok_or_else(corrupt)).collect()
}

/// The partitions whose preference lists the view's own epoch has set.
pub(crate) fn changed_partitions(view: &View) -> impl Iterator<Item = u32> {
    let table = &view.table;
    let sets_all = view.table.epoch == view.epoch;
    let all = sets_all
        .then_some(0..table.partitions)
        .into_iter()
        .flatten();
    let some = table
        .changed
        .iter()
        .filter(move |changed| !sets_all && changed.epoch == view.epoch);
    all.chain(some.map(|changed| changed.partition))
}

/// Whether a node is a current or next replica of a position in a bucket.
pub(crate) fn replicates(view: &View, bucket: u32, at: KeyHash, node: NodeId) -> bool {
    let bucket = view.bucket(bucket);
    bucket.is_some_and(|bucket| ReplicaSet::of(view, bucket, at).contains(node))
}

/// The lowest replication factor at which a node is a current or next replica of a partition.
pub(crate) fn first(table: &Table, own: Option<usize>, partition: u32) -> u16 {
    let Some(own) = own else { return NEVER };
    let current = table.regions.iter();
    let current = current.filter_map(|region| region.list(partition).position(|o| o == own));
    let next = table.joint(partition);
    let next = next.and_then(|joint| joint.next.iter().position(|o| *o as usize == own));
    // A list has at most `REPLICAS_MAX` nodes.
    current.chain(next).min().map_or(NEVER, |at| at as u16 + 1)
}

#[cfg(test)]
mod tests;
