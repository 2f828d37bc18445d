//! The storage format of forwarding hints.
//!
//! Each is an entry of [`Notes`]. Its key is a tag byte, the destination's kind (1 byte) and id
//! (8), a timestamp (8) and the start of the node's incarnation (8), so a destination's hints form
//! one range, oldest first. Its value is the storage key of the record to send.
//!
//! [`Notes`]: crate::storage::Family::Notes

use crate::repair::digest::Digest;
use crate::storage::{Family, Slice, Span, Store, StoreError, any_note, bucket_of};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

const TAG: u8 = 4;
const REGION: u8 = 0;
const NODE: u8 = 1;
/// The lengths of a key, and of its part that names the destination.
const KEY_BYTES: usize = 26;
const PREFIX_BYTES: usize = 10;
/// About the size of a record without its key and value.
pub(crate) const HEADER_BYTES: usize = 64;
/// The most entries, and bytes, that [`backlog`] reads at a time.
const SLICE: (usize, usize) = (4_096, 1 << 20);
/// [`backlog`] estimates the size of a destination's records from this many.
const SAMPLES: u64 = 256;

/// Where a forwarding hint sends its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// Any one replica in another region, given by the hash of its name.
    Region(u64),
    /// A replica in this node's region.
    Node(NodeId),
}

/// Hints that were stored for one destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Queued {
    /// Their destination.
    pub destination: Destination,
    /// The timestamp of the oldest.
    pub stamp: Stamp,
    /// Their number.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// The approximate size of the records that they name.
    pub record_bytes: u64,
}

impl Destination {
    /// The destination for the region of this name.
    pub fn region(name: &str) -> Self {
        Self::Region(xxh3_64(name.as_bytes()))
    }

    /// The index in the view's table of the region that it names, if it names one that exists.
    pub fn region_in(self, view: &View) -> Option<usize> {
        let mut tables = view.table.regions.iter();
        tables.position(|table| Self::region(&table.region) == self)
    }

    /// A key that precedes its entries from a timestamp on, and follows the earlier ones.
    pub(super) fn first_key(self, from: Stamp) -> Bytes {
        let mut key = self.prefix();
        key.extend(from.0.to_be_bytes());
        key.into()
    }

    fn prefix(self) -> Vec<u8> {
        let (kind, id) = match self {
            Self::Region(hash) => (REGION, hash),
            Self::Node(node) => (NODE, node.0),
        };
        [TAG, kind].into_iter().chain(id.to_be_bytes()).collect()
    }
}

impl Queued {
    /// The hint for a storage key.
    pub(crate) fn new(destination: Destination, stamp: Stamp, storage_key: &[u8]) -> Self {
        Self {
            destination,
            stamp,
            count: 1,
            bytes: (KEY_BYTES + storage_key.len()) as u64,
            record_bytes: 0,
        }
    }

    /// The key of a single hint's entry.
    pub(crate) fn key(&self, incarnation: Incarnation) -> Bytes {
        let mut key = self.destination.prefix();
        key.extend(self.stamp.0.to_be_bytes());
        key.extend(&incarnation.0[..8]);
        key.into()
    }

    /// Decodes an entry.
    pub(super) fn of(key: &[u8], storage_key: &[u8]) -> Option<Self> {
        let mut rest = key
            .strip_prefix(&[TAG])
            .filter(|_| key.len() == KEY_BYTES)?;
        let destination = match (rest.get_u8(), rest.get_u64()) {
            (REGION, hash) => Destination::Region(hash),
            (NODE, id) => Destination::Node(NodeId(id)),
            _ => return None,
        };
        Some(Self::new(destination, Stamp(rest.get_u64()), storage_key))
    }
}

/// Reads a destination's entries from a timestamp on.
pub(super) fn read(
    store: &impl Store,
    destination: Destination,
    from: Stamp,
    entries_max: usize,
) -> Result<Slice, StoreError> {
    let mut span = Span::prefix(&destination.prefix(), entries_max, SLICE.1);
    span.from = destination.first_key(from);
    store.range(Family::Notes, &span)
}

/// Whether any hint names a key of one of these buckets.
pub(crate) fn has_any(
    store: &impl Store,
    is_meant: impl Fn(u32) -> bool,
) -> Result<bool, StoreError> {
    any_note(store, TAG, |_, key| bucket_of(key).is_some_and(&is_meant))
}

/// The hints that the node stored before this incarnation, summed for each destination.
///
/// # Errors
/// If the store cannot be read.
pub fn backlog(store: &impl Store, incarnation: Incarnation) -> Result<Vec<Queued>, StoreError> {
    let mut sums = BTreeMap::<Destination, Queued>::new();
    let mut span = Span::prefix(&[TAG], SLICE.0, SLICE.1);
    loop {
        let Slice { entries, cut } = store.range(Family::Notes, &span)?;
        let earlier = entries.iter();
        let earlier =
            earlier.filter(|(key, _)| key.get(PREFIX_BYTES + 8..) != Some(&incarnation.0[..8]));
        for (key, storage_key) in earlier {
            let Some(mut hint) = Queued::of(key, storage_key) else {
                continue;
            };
            let sum = sums.get(&hint.destination);
            hint.record_bytes = match sum.filter(|sum| sum.count >= SAMPLES) {
                Some(sum) => sum.record_bytes / sum.count,
                None => record_bytes(store, storage_key).unwrap_or(0),
            };
            let add = |sum: &mut Queued| {
                sum.count += 1;
                sum.bytes += hint.bytes;
                sum.record_bytes += hint.record_bytes;
            };
            sums.entry(hint.destination).and_modify(add).or_insert(hint);
        }
        match entries.last() {
            Some((last, _)) if cut => span = span.after(last),
            _ => return Ok(sums.into_values().collect()),
        }
    }
}

fn record_bytes(store: &impl Store, key: &Bytes) -> Option<u64> {
    let entry = store.get(Family::Records, key);
    let value_bytes = Digest::of(key, &entry.ok()??).ok()?.value_bytes;
    Some((key.len() + HEADER_BYTES) as u64 + value_bytes.unwrap_or(0))
}
