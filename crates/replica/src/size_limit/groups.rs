//! The sizes of a node's large groups, which the group limit needs.
//!
//! Small groups have no entry. A write that adds `n` bytes makes its group a suspect with a
//! probability of 16 `n` / limit, and the [`Monitor`] measures each suspect with a scan. A group
//! that has reached an eighth of the limit stays in the table, and writes keep its size current.
//! On average, a node therefore scans at most two bytes of keys and values per byte of growth.
//!
//! After a restart, or if a limit is lowered, the monitor also searches the ranges whose totals
//! could hold a full group.
//!
//! # Layout
//! - this file: the table, and the writes that change it
//! - `monitor`: the measurements; `walk`: adds up the records of a token range by group

mod monitor;
mod walk;

pub use monitor::Monitor;
pub(crate) use walk::{Walk, read_positions};

use crate::repair::digest::{Digest, NEVER};
use crate::repair::fingerprints::Replaced;
use crate::storage::layout::siblings;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::RangeId;
use annulet_protocol::sync::Mutex;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

/// On average, a group becomes a suspect whenever it has grown by this fraction of its limit.
const SUSPECT_DIVISOR: u64 = 16;
/// The most suspects that wait. A group that finds no room is suspected again as it grows.
const SUSPECTS_MAX: usize = 8_192;

/// A group: its bucket's number and its position.
pub type GroupId = (u32, KeyHash);

/// The table of one node.
#[derive(Debug, Default)]
pub struct GroupSizes {
    table: Mutex<Table>,
    /// The number of pages that measurements have read.
    pages: AtomicU64,
}

/// What one batch of writes does to groups.
#[derive(Debug, Default)]
pub struct GroupChanges {
    changes: Vec<Change>,
    /// [`GroupSizes::pages`] before the batch was visible.
    pages: u64,
}

#[derive(Debug)]
struct Change {
    group: GroupId,
    /// The storage key.
    key: Bytes,
    growth: i64,
    expiry: Stamp,
    is_suspect: bool,
}

#[derive(Debug, Default)]
struct Table {
    suspects: BTreeSet<GroupId>,
    groups: BTreeMap<GroupId, Group>,
    /// The ranges with a group that needs the space of its expired values.
    short: BTreeSet<RangeId>,
}

#[derive(Debug, Default)]
struct Group {
    size: Size,
    /// Whether `size` is good enough to refuse or evict by.
    is_confirmed: bool,
    measurement: Option<Measurement>,
    /// The number of the last page that was read for it.
    page: u64,
    /// When the last measurement ended, and the time that pays for its reads.
    measured_ms: u64,
    cost_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Size {
    /// The bytes of the keys and values.
    bytes: u64,
    /// The first expiry of a value. The purge may then remove it, which is not a write.
    expiry: Stamp,
    /// A write raced with the scan, and may have been missed or counted twice.
    is_raced: bool,
}

#[derive(Debug, Default)]
struct Measurement {
    /// The storage key that the scan has reached, and the size up to it.
    reached: Bytes,
    size: Size,
    cost: u64,
}

impl GroupSizes {
    /// Examines a batch before it is written. It takes no lock.
    pub fn changes(&self, view: &View, replaced: &[Replaced]) -> GroupChanges {
        let is_grouped = |one: &&Replaced| {
            parse_storage_key(&one.key).is_some_and(|(_, bucket, _)| view.groups(bucket).is_some())
        };
        let mut grouped: Vec<_> = replaced.iter().filter(is_grouped).collect();
        if grouped.is_empty() {
            return GroupChanges::default();
        }
        grouped.sort_by(|one, other| one.key.cmp(&other.key));
        let keys = grouped.chunk_by(|one, other| one.key == other.key);
        GroupChanges {
            changes: keys.filter_map(|all| Change::of(view, all)).collect(),
            pages: self.pages.load(Ordering::SeqCst),
        }
    }

    /// Applies a batch after it was written. Returns the buckets that the monitor must look at.
    pub(crate) fn apply(&self, batch: GroupChanges) -> BTreeSet<u32> {
        let mut buckets = BTreeSet::new();
        if batch.changes.is_empty() {
            return buckets;
        }
        let table = &mut *self.table.lock();
        for change in batch.changes {
            if let Some(group) = table.groups.get_mut(&change.group) {
                group.size.add(change.growth, change.expiry);
                group.size.is_raced |= group.page > batch.pages;
                if let Some(Measurement { reached, size, .. }) = &mut group.measurement {
                    let is_passed = change.key <= *reached;
                    size.add(if is_passed { change.growth } else { 0 }, change.expiry);
                    size.is_raced = true;
                }
            } else if change.is_suspect && table.suspects.len() < SUSPECTS_MAX {
                table.suspects.insert(change.group);
            } else {
                continue;
            }
            buckets.insert(change.group.0);
        }
        buckets
    }

    /// The bytes of the groups in the table.
    pub(crate) fn known(&self) -> Vec<(GroupId, u64)> {
        let table = self.table.lock();
        let known = table.groups.iter().filter(|(_, group)| group.is_confirmed);
        known.map(|(id, group)| (*id, group.size.bytes)).collect()
    }

    /// The ranges with a group that needs the space of its expired values.
    pub(crate) fn short_ranges(&self) -> BTreeSet<RangeId> {
        self.table.lock().short.clone()
    }
}

impl Change {
    /// Each change of a key names the same `before`, and the last one decides `after`.
    fn of(view: &View, all: &[&Replaced]) -> Option<Self> {
        let Replaced { key, before, .. } = all.first()?;
        let (position, bucket, _) = parse_storage_key(key)?;
        let digest = |entry: &Bytes| Digest::or_corrupt(key, entry);
        let before = before.as_ref().ok().and_then(Option::as_ref).map(digest);
        let entry = all.last()?.after.as_ref();
        let after = entry.map(digest);
        let bytes = |one: Option<Digest>| one.map_or(0, |one| record_bytes(key, &one)) as i64;
        let growth = bytes(after) - bytes(before);
        // A fingerprint is as good as a random number.
        let step = (view.groups(bucket)?.max_bytes / SUSPECT_DIVISOR).max(1);
        Some(Self {
            group: (bucket, position),
            key: key.clone(),
            growth,
            expiry: entry
                .zip(after)
                .map_or(NEVER, |(entry, one)| first_expiry(entry, &one)),
            is_suspect: after.is_some_and(|one| ((one.fingerprint % step) as i64) < growth),
        })
    }
}

impl Default for Size {
    fn default() -> Self {
        Self {
            bytes: 0,
            expiry: NEVER,
            is_raced: false,
        }
    }
}

impl Size {
    fn add(&mut self, growth: i64, expiry: Stamp) {
        self.bytes = self.bytes.saturating_add_signed(growth);
        self.expiry = self.expiry.min(expiry);
    }
}

/// What a record counts towards a limit.
fn record_bytes(storage_key: &[u8], digest: &Digest) -> u64 {
    let name = parse_storage_key(storage_key).map_or(0, |(_, _, name)| name.len() as u64);
    digest.value_bytes.map_or(0, |bytes| name + bytes)
}

fn first_expiry(entry: &Bytes, digest: &Digest) -> Stamp {
    if !digest.expires {
        NEVER
    } else if entry.first() == Some(&siblings::FORMAT) {
        // Such a record is also due for its overwritten siblings.
        let first_ms = siblings::first_expiry_ms(entry.clone()).ok().flatten();
        first_ms.map_or(NEVER, Stamp::at)
    } else {
        digest.due
    }
}
