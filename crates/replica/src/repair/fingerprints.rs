//! The in-memory fingerprints of a node's ranges, which every write updates incrementally.
//!
//! A range is cut into 1,024 leaves by position. A leaf is the XOR of the fingerprints of its
//! records, so a write removes the old record's fingerprint and adds the new one. Only leaves with
//! records take memory, 8 to 16 bytes each, whatever the number of keys.
//!
//! A range without a summary is scanned to build one; see [`maintenance`](super::maintenance). A
//! clean stop saves the summaries in [`Notes`], and the next start loads and deletes them. The key
//! is two tag bytes, the partition count, the bucket and the partition (4 bytes each). The value is
//! the entries, keys, bytes and `due` (8 each), each leaf's number (2) and fingerprint (8), and a
//! checksum (4).
//!
//! [`Notes`]: crate::storage::Family::Notes

mod leaves;

use super::digest::{Digest, NEVER};
use crate::storage::layout::{seal, unseal};
use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::{FANOUT, RangeId};
use annulet_protocol::view::View;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use leaves::Leaves;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

const TAG: [u8; 2] = *b"Rf";
/// The leaves of a range: two levels of [`FANOUT`].
pub const LEAVES: usize = FANOUT * FANOUT;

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

/// A batch's change to the digest of one record.
struct Difference<'a> {
    key: &'a Bytes,
    /// `None`: the previous record is corrupt.
    before: Option<Option<Digest>>,
    after: Option<Digest>,
}

impl<'a> Difference<'a> {
    /// Each change of a key names the same `before`, and the last one decides `after`.
    fn of(changes: &[&'a Replaced]) -> Self {
        let (Replaced { key, before, .. }, last) = (changes[0], changes[changes.len() - 1]);
        let digest = |entry: &Option<Bytes>| entry.as_ref().map(|e| Digest::of(key, e)).transpose();
        Self {
            key,
            before: before.as_ref().ok().and_then(|entry| digest(entry).ok()),
            after: last.after.as_ref().map(|e| Digest::or_corrupt(key, e)),
        }
    }
}

/// The totals of one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The XOR of the fingerprints of all records.
    pub fingerprint: u64,
    /// The stored records, including tombstones.
    pub entries: u64,
    /// The records that have a value.
    pub keys: u64,
    /// The bytes of those keys and values.
    pub bytes: u64,
    /// No record changes in a purge with a lower floor. Overwrites can leave it too low.
    pub due: Stamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Summary {
    totals: Totals,
    leaves: Leaves,
}

impl Default for Summary {
    fn default() -> Self {
        let totals = Totals {
            fingerprint: 0,
            entries: 0,
            keys: 0,
            bytes: 0,
            due: NEVER,
        };
        let leaves = Leaves::default();
        Self { totals, leaves }
    }
}

impl Summary {
    fn replace(&mut self, at: &Position, before: Option<&Digest>, after: Option<&Digest>) {
        let totals = &mut self.totals;
        let mut difference = 0;
        for (digest, sign) in [(before, -1), (after, 1)] {
            let Some(digest) = digest else { continue };
            difference ^= digest.fingerprint;
            totals.entries = totals.entries.saturating_add_signed(sign);
            if let Some(value_bytes) = digest.value_bytes {
                let bytes = (at.key_bytes + value_bytes) as i64;
                totals.keys = totals.keys.saturating_add_signed(sign);
                totals.bytes = totals.bytes.saturating_add_signed(sign * bytes);
            }
        }
        totals.due = totals.due.min(after.map_or(NEVER, |digest| digest.due));
        self.toggle(at.leaf, difference);
    }

    fn toggle(&mut self, leaf: u16, difference: u64) {
        self.totals.fingerprint ^= difference;
        self.leaves.toggle(leaf, difference);
    }
}

/// Where a record belongs.
struct Position {
    range: RangeId,
    leaf: u16,
    key_bytes: u64,
}

impl Position {
    fn of(key: &[u8], partitions: u32) -> Option<Self> {
        let (hash, bucket, name) = parse_storage_key(key)?;
        let partition = hash.partition(partitions);
        Some(Self {
            range: RangeId { bucket, partition },
            leaf: leaf_of(hash, partitions),
            key_bytes: name.len() as u64,
        })
    }
}

fn leaf_of(hash: KeyHash, partitions: u32) -> u16 {
    ((hash.0 << partitions.trailing_zeros()) >> (64 - LEAVES.trailing_zeros())) as u16
}

/// The fingerprints of a node's ranges. Only the threads that write to the store change them,
/// except through [`Fingerprints::note_corrupt`].
#[derive(Debug, Default)]
pub struct Fingerprints(Mutex<Inner>);

#[derive(Debug, Default, PartialEq)]
struct Inner {
    /// The partition count that the ranges refer to.
    partitions: u32,
    ranges: BTreeMap<RangeId, Summary>,
    /// The scans in progress: the storage key reached, and the summary up to it.
    scans: BTreeMap<RangeId, (Bytes, Summary)>,
    /// The scans in progress that may have read a record before it became corrupt.
    outdated: BTreeSet<RangeId>,
}

impl Inner {
    fn summary(&self, partitions: u32, range: RangeId) -> Option<&Summary> {
        let summary = self.ranges.get(&range);
        summary.filter(|_| self.partitions == partitions)
    }

    /// Forgets everything if the partition count has changed.
    fn set_partitions(&mut self, partitions: u32) {
        if self.partitions != partitions {
            *self = Self::default();
            self.partitions = partitions;
        }
    }

    fn retain(&mut self, keeps: impl Fn(RangeId) -> bool) {
        self.ranges.retain(|range, _| keeps(*range));
        self.scans.retain(|range, _| keeps(*range));
    }

    fn replace(&mut self, Difference { key, before, after }: Difference<'_>) {
        let Some(at) = Position::of(key, self.partitions) else {
            return;
        };
        let summary = self.ranges.get_mut(&at.range);
        let scan = self.scans.get_mut(&at.range);
        let scan = scan.filter(|(reached, _)| key <= reached);
        if summary.is_none() && scan.is_none() {
            return;
        }
        let Some(before) = before else {
            // The fingerprint of a corrupt record is unknown, so it cannot be taken out.
            self.ranges.remove(&at.range);
            self.scans.remove(&at.range);
            return;
        };
        for summary in summary.into_iter().chain(scan.map(|(_, summary)| summary)) {
            summary.replace(&at, before.as_ref(), after.as_ref());
        }
    }
}

impl Fingerprints {
    /// Loads the summaries that [`Fingerprints::save`] stored. The returned batch deletes them, and
    /// must be written before any record changes.
    pub fn load(store: &impl Store) -> (Self, Batch) {
        let span = Span::prefix(&TAG, usize::MAX, usize::MAX);
        // An unreadable summary only costs a scan.
        let found = store.range(Family::Notes, &span);
        let is_empty = found.as_ref().is_ok_and(|found| found.entries.is_empty());
        let mut inner = Inner::default();
        for (key, value) in found.unwrap_or_default().entries {
            if let Some((partitions, range, summary)) = decode(&key, value) {
                inner.partitions = partitions;
                inner.ranges.insert(range, summary);
            }
        }
        let delete = Change::DeleteRange(Family::Notes, span.from, span.until);
        let batch = (!is_empty).then_some(delete).into_iter().collect();
        (Self(Mutex::new(inner)), batch)
    }

    /// The batch that stores the summaries. No record may change after it.
    pub fn save(&self) -> Batch {
        let inner = self.lock();
        let put = |(range, summary)| {
            let (key, value) = encode(inner.partitions, range, summary);
            Change::Put(Family::Notes, key, value)
        };
        inner.ranges.iter().map(put).collect()
    }

    /// Applies the changes of one batch of writes.
    pub fn apply(&self, replaced: &[Replaced]) {
        let mut sorted: Vec<_> = replaced.iter().collect();
        sorted.sort_by(|one, other| one.key.cmp(&other.key));
        // Computed outside the lock, which all write shards share.
        let keys = sorted.chunk_by(|one, other| one.key == other.key);
        let differences: Vec<_> = keys.map(Difference::of).collect();
        let mut inner = self.lock();
        if inner.partitions > 0 {
            differences.into_iter().for_each(|one| inner.replace(one));
        }
    }

    /// Resets the summaries of a token range that was deleted in all buckets. The partitions that
    /// lie within it are known to be empty, so the records streamed into them need no scan.
    pub fn clear(&self, view: &View, from: KeyHash, until: KeyHash) {
        let partitions = view.table.partitions;
        let mut inner = self.lock();
        inner.set_partitions(partitions);
        let deleted = from.partition(partitions)..=until.partition(partitions);
        inner.retain(|range| !deleted.contains(&range.partition));
        for partition in deleted {
            let (first, last) = KeyHash::arc(partition, partitions);
            if from <= first && last <= until {
                let ranges = view.buckets.iter().map(|bucket| (bucket.number, partition));
                let empty = ranges.map(|range| (range.into(), Summary::default()));
                inner.ranges.extend(empty);
            }
        }
    }

    /// Forces a rescan of a corrupt record's range. Any thread may call this, and it must be called
    /// before the other replicas are asked for their copies.
    ///
    /// The summary still describes the lost record. If it matched the other replicas', this one
    /// would report a tombstone as merged, and could then restore the value that it deleted.
    pub fn note_corrupt(&self, key: &[u8]) {
        let mut inner = self.lock();
        if let Some(Position { range, .. }) = Position::of(key, inner.partitions.max(1)) {
            inner.ranges.remove(&range);
            if inner.scans.contains_key(&range) {
                inner.outdated.insert(range);
            }
        }
    }

    /// Keeps only the summaries of these ranges, under this partition count.
    pub(crate) fn retain(&self, partitions: u32, keeps: impl Fn(RangeId) -> bool) {
        let mut inner = self.lock();
        let same = std::mem::replace(&mut inner.partitions, partitions) == partitions;
        inner.retain(|range| same && keeps(range));
    }

    /// The totals of a range. `None`: it has to be scanned first.
    pub fn totals(&self, partitions: u32, range: RangeId) -> Option<Totals> {
        let inner = self.lock();
        inner.summary(partitions, range).map(|s| s.totals)
    }

    /// The fingerprints of the parts of a partition, or of one of its parts. `None`: the range has
    /// to be scanned first, or the token range is neither.
    pub fn parts(
        &self,
        partitions: u32,
        bucket: u32,
        (from, until): (KeyHash, KeyHash),
    ) -> Option<[u64; FANOUT]> {
        let partition = from.partition(partitions);
        let (first, last) = (leaf_of(from, partitions), leaf_of(until, partitions));
        let leaves = usize::from(last.checked_sub(first)?) + 1;
        if leaves != LEAVES && leaves != FANOUT {
            return None;
        }
        let inner = self.lock();
        let summary = inner.summary(partitions, RangeId { bucket, partition })?;
        let mut parts = [0; FANOUT];
        for (leaf, fingerprint) in summary.leaves.iter(first..=last) {
            parts[usize::from(leaf - first) * FANOUT / leaves] ^= fingerprint;
        }
        Some(parts)
    }

    /// The storage key that the scan of a range has reached. Empty if none is in progress.
    pub(crate) fn scanned_to(&self, partitions: u32, range: RangeId) -> Bytes {
        let inner = self.lock();
        let scan = inner.scans.get(&range);
        let scan = scan.filter(|_| inner.partitions == partitions);
        scan.map(|(reached, _)| reached.clone()).unwrap_or_default()
    }

    /// Adds the next records of a scan. Without `reached`, the scan is complete and its summary
    /// replaces the range's previous one.
    pub(crate) fn extend_scan(
        &self,
        (partitions, range): (u32, RangeId),
        records: &[(Bytes, Digest)],
        reached: Option<Bytes>,
    ) {
        let mut inner = self.lock();
        inner.set_partitions(partitions);
        let (_, mut summary) = inner.scans.remove(&range).unwrap_or_default();
        for (key, digest) in records {
            if let Some(at) = Position::of(key, partitions) {
                summary.replace(&at, None, Some(digest));
            }
        }
        match reached {
            Some(reached) => drop(inner.scans.insert(range, (reached, summary))),
            None if inner.outdated.remove(&range) => {}
            None => drop(inner.ranges.insert(range, summary)),
        }
    }

    /// A panic while the lock is held ends the process, so poisoning needs no handling.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn encode(partitions: u32, range: &RangeId, summary: &Summary) -> (Bytes, Bytes) {
    let mut key = BytesMut::from(&TAG[..]);
    for number in [partitions, range.bucket, range.partition] {
        key.put_u32(number);
    }
    let Summary { totals, leaves } = summary;
    let mut value = BytesMut::with_capacity(36 + 10 * leaves.count());
    for number in [totals.entries, totals.keys, totals.bytes, totals.due.0] {
        value.put_u64(number);
    }
    for (leaf, fingerprint) in leaves.iter(0..=LEAVES as u16 - 1) {
        value.put_u16(leaf);
        value.put_u64(fingerprint);
    }
    (key.freeze(), seal(value))
}

fn decode(key: &[u8], mut value: Bytes) -> Option<(u32, RangeId, Summary)> {
    let mut key = key.get(TAG.len()..)?;
    let mut number = || key.try_get_u32().ok();
    let (partitions, bucket, partition) = (number()?, number()?, number()?);
    unseal(&mut value).ok()?;
    let mut number = || value.try_get_u64().ok();
    let totals = Totals {
        fingerprint: 0,
        entries: number()?,
        keys: number()?,
        bytes: number()?,
        due: Stamp(number()?),
    };
    let leaves = Leaves::default();
    let mut summary = Summary { totals, leaves };
    while value.has_remaining() {
        let leaf = value.try_get_u16().ok();
        let leaf = leaf.filter(|leaf| usize::from(*leaf) < LEAVES)?;
        summary.toggle(leaf, value.try_get_u64().ok()?);
    }
    Some((partitions, RangeId { bucket, partition }, summary))
}
