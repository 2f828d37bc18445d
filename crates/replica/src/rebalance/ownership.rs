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

use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Table;
use annulet_protocol::view::View;
use bytes::{BufMut, Bytes, BytesMut};

/// Tags of notes about what was gained and is to be emptied, what was lost, and what was lost and
/// left something damaged.
const GAINED: [u8; 2] = *b"Ag";
const LOST: [u8; 2] = *b"Al";
const DAMAGED: [u8; 2] = *b"Ad";
/// Of a server that is no owner in any bucket.
const NEVER: u16 = u8::MAX as u16 + 1;

/// A token range, and the buckets for which a node gains or loses it. A position further back in a
/// preference list counts only for buckets with more replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnershipChange {
    /// First position.
    pub from: KeyHash,
    /// Last position.
    pub until: KeyHash,
    /// Least replicas of the buckets.
    pub least: u8,
    /// Most replicas of the buckets.
    pub most: u8,
}

impl OwnershipChange {
    /// A position of the ring, in all buckets.
    pub fn at(hash: KeyHash) -> Self {
        Self {
            from: hash,
            until: hash,
            least: 1,
            most: u8::MAX,
        }
    }

    /// Whether a key of a bucket is in it.
    pub fn covers(&self, bucket: &Bucket, hash: KeyHash) -> bool {
        (self.from..=self.until).contains(&hash)
            && (self.least..=self.most).contains(&bucket.replicas)
    }

    /// Whether a part of it lies in this arc.
    pub fn meets(&self, from: KeyHash, until: KeyHash) -> bool {
        self.from <= until && from <= self.until
    }

    /// The epoch that set the lists of the partition that its arc begins in.
    pub fn lists_epoch(&self, view: &View) -> u64 {
        let partition = self.from.partition(view.table.partitions);
        view.table.lists_epoch(partition)
    }

    /// Whether nothing in the arc is owned besides.
    pub fn is_whole(&self) -> bool {
        self.most == u8::MAX
    }

    /// Whether all of its arc lies in that of another.
    pub fn lies_in(&self, other: &Self) -> bool {
        other.from <= self.from && self.until <= other.until
    }

    /// Whether another one has to be emptied before. What was gained as a whole goes at once, and
    /// with it whatever else lies in its arc: had a part of that been emptied before, it might
    /// have taken something by then. Nothing in it was owned before, so it is all of an earlier
    /// time, whichever was gained first.
    pub fn waits_for(&self, other: &Self) -> bool {
        let together = self.is_whole() && other.lies_in(self);
        other.is_whole() && self.lies_in(other) && !together
    }

    /// All storage keys in its arc.
    pub fn span(&self, entries_max: usize, bytes_max: usize) -> Span {
        Span::arc(self.from, self.until, entries_max, bytes_max)
    }

    fn note(&self, tag: [u8; 2]) -> Bytes {
        let mut key = BytesMut::with_capacity(20);
        key.put_slice(&tag);
        key.put_u64(self.from.0);
        key.put_u64(self.until.0);
        key.put_slice(&[self.least, self.most]);
        key.freeze()
    }

    /// The note that it is to be emptied.
    pub fn gained_note(&self) -> Bytes {
        self.note(GAINED)
    }

    /// The note that it was lost.
    pub fn lost_note(&self) -> Bytes {
        self.note(LOST)
    }

    /// The note that it was lost and left something damaged.
    pub fn damaged_note(&self) -> Bytes {
        self.note(DAMAGED)
    }

    fn read(key: &[u8]) -> Option<Self> {
        let key = key.get(2..)?;
        let (from, key) = key.split_first_chunk::<8>()?;
        let (until, key) = key.split_first_chunk::<8>()?;
        let [least, most] = *key else { return None };
        Some(Self {
            from: KeyHash(u64::from_be_bytes(*from)),
            until: KeyHash(u64::from_be_bytes(*until)),
            least,
            most,
        })
    }
}

/// The recorded gains and losses of token ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeOwnership {
    /// What was gained and is still to be emptied: nothing is answered about it before.
    pub unready: Vec<OwnershipChange>,
    /// What was lost and is still there.
    pub lost: Vec<OwnershipChange>,
}

impl RangeOwnership {
    /// Reads what is noted.
    ///
    /// # Errors
    /// What the store says.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        Ok(Self {
            unready: read(store, GAINED)?,
            lost: read(store, LOST)?,
        })
    }

    /// What changes for a server from one view to the next, which is the very next.
    pub fn between(before: &View, after: &View, node: NodeId) -> Self {
        let mut changed = Self::default();
        let own = |view: &View| {
            let found = view.members.binary_search_by_key(&node, |member| member.id);
            found.ok()
        };
        let (was, is) = (own(before), own(after));
        let doublings = after.table.partitions.max(1) / before.table.partitions.max(1);
        let compare = |partition: u32| {
            let then = first(&before.table, was, partition / doublings.max(1));
            let now = first(&after.table, is, partition);
            let (from, until) = KeyHash::arc(partition, after.table.partitions);
            // They are at most `u8::MAX`: `NEVER` is one above.
            let holding = |least: u16, beyond: u16| OwnershipChange {
                from,
                until,
                least: least as u8,
                most: (beyond - 1) as u8,
            };
            match now.cmp(&then) {
                std::cmp::Ordering::Less => changed.unready.push(holding(now, then)),
                std::cmp::Ordering::Greater => changed.lost.push(holding(then, now)),
                std::cmp::Ordering::Equal => {}
            }
        };
        changed_partitions(after).for_each(compare);
        changed
    }

    /// Leaves as it is what is gained where something is still to be handed over, by what is
    /// `noted` so far: a write that fewer than a majority took may be there alone. It is merged
    /// with what the others have, as handing it over would, so nothing more can come back by it.
    /// So is what is gained in buckets of few replicas only, which is empty unless something
    /// `damaged` was left there.
    pub fn keep(&mut self, noted: &[&Self], damaged: &[OwnershipChange]) {
        let is_kept = |gained: &OwnershipChange| {
            let meets = |other: &&OwnershipChange| other.meets(gained.from, gained.until);
            let mut lost = noted.iter().flat_map(|noted| noted.lost.iter());
            let unready = noted.iter().flat_map(|noted| noted.unready.iter());
            let is_empty = !gained.is_whole() && !damaged.iter().any(|left| meets(&left));
            // What is still to be emptied as a whole has taken nothing since it was gained, and
            // takes with it whatever lies there.
            let is_wiped = unready.filter(meets).any(OwnershipChange::is_whole);
            !is_wiped && (is_empty || lost.any(|lost| meets(&lost)))
        };
        self.unready.retain(|gained| !is_kept(gained));
    }

    /// What notes them.
    pub fn notes(&self) -> Batch {
        let unready = self.unready.iter().map(OwnershipChange::gained_note);
        let lost = self.lost.iter().map(OwnershipChange::lost_note);
        let put = |key| Change::Put(Family::Notes, key, Bytes::new());
        unready.chain(lost).map(put).collect()
    }

    /// Adds others, each once.
    pub fn join(&mut self, others: Self) {
        let add = |all: &mut Vec<OwnershipChange>, more: Vec<OwnershipChange>| {
            for holding in more {
                if !all.contains(&holding) {
                    all.push(holding);
                }
            }
        };
        add(&mut self.unready, others.unready);
        add(&mut self.lost, others.lost);
    }
}

/// What was lost and left something damaged.
///
/// # Errors
/// What the store says.
pub fn damaged(store: &impl Store) -> Result<Vec<OwnershipChange>, StoreError> {
    read(store, DAMAGED)
}

fn read(store: &impl Store, tag: [u8; 2]) -> Result<Vec<OwnershipChange>, StoreError> {
    let span = Span::prefix(&tag, usize::MAX, usize::MAX);
    let notes = store.range(Family::Notes, &span)?.entries;
    let damaged = || StoreError::Damaged("invalid range ownership entry".into());
    let holdings = notes.iter().map(|(key, _)| OwnershipChange::read(key));
    holdings
        .map(|holding| holding.ok_or_else(damaged))
        .collect()
}

/// The partitions whose preference lists the view's own epoch has set.
pub(crate) fn changed_partitions(view: &View) -> impl Iterator<Item = u32> {
    let (table, sets_all) = (&view.table, view.table.epoch == view.epoch);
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

/// The least replicas of the buckets in which a server owns a partition, be it now or when its next
/// list is closed.
pub(crate) fn first(table: &Table, own: Option<usize>, partition: u32) -> u16 {
    let Some(own) = own else { return NEVER };
    let current = table.regions.iter();
    let current = current.filter_map(|region| region.list(partition).position(|o| o == own));
    let next = table.joint(partition);
    let next = next.and_then(|joint| joint.next.iter().position(|o| *o as usize == own));
    // Lists have at most `REPLICAS_MAX` owners.
    current.chain(next).min().map_or(NEVER, |at| at as u16 + 1)
}

#[cfg(test)]
mod tests;
