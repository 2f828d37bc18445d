//! An index of the values in the ranges of a cache, from which eviction takes its samples.
//!
//! A scan would read every value that it samples. Each eviction also leaves a header until the
//! purge, and in a small and busy cache, or while a node is down, there are hundreds per value.
//!
//! The evictor fills the index from its scans, and writes keep it current. The two can race, so it
//! is only a guide: a victim is read before it is evicted, which corrects a wrong entry, and a
//! range with too few entries is scanned again.

use super::PAGE;
use crate::repair::fingerprints::Totals;
use crate::storage::layout::{self, StoredValue};
use annulet_protocol::record::{Head, Kind};
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The most memory for all buckets. Ranges that do not fit are scanned.
const BYTES_MAX: usize = 64 << 20;
/// The memory of an entry, without its key.
const ENTRY_BYTES: usize = 80;
/// Most of the memory is kept for ranges with at least this many records for each value, so that
/// a large cache cannot take it from those whose limit depends on it.
pub(super) const RECORDS_PER_VALUE: u64 = 4;
/// A smaller range is cheap to scan.
const RECORDS_MIN: u64 = 64;

/// What a sample needs to know about a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resident {
    /// The time of its last write or renewal.
    pub(super) written: Stamp,
    pub(super) expires_ms: u64,
    pub(super) value_bytes: u64,
}

/// The indexed ranges of a node.
#[derive(Debug, Default)]
pub(crate) struct Residents {
    /// By storage key.
    ranges: BTreeMap<RangeId, BTreeMap<Box<[u8]>, Resident>>,
    bytes: usize,
}

impl Resident {
    /// `None` if the entry has no value.
    pub(super) fn of(entry: Bytes) -> Option<(Self, Head)> {
        let stored = layout::decode(entry).ok()?;
        let head = stored.head;
        let expires_ms = head.expiry.map(|expiry| expiry.at_ms).filter(|ms| *ms != 0);
        let resident = Self {
            written: head.newest(),
            expires_ms: expires_ms.unwrap_or(u64::MAX),
            value_bytes: stored.value_bytes(),
        };
        (head.kind == Kind::Value && stored.value != StoredValue::Gone).then_some((resident, head))
    }
}

impl Residents {
    /// Takes a key's new entry.
    pub(crate) fn handle_write(&mut self, range: RangeId, key: &[u8], entry: Option<&Bytes>) {
        if self.ranges.contains_key(&range) {
            let found = entry.cloned().and_then(Resident::of);
            self.set(range, key, found.map(|(resident, _)| resident));
        }
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(RangeId) -> bool) {
        for range in Vec::from_iter(self.ranges.keys().copied().filter(|range| !keeps(*range))) {
            self.remove(range);
        }
    }

    pub(crate) fn remove(&mut self, range: RangeId) {
        let keys = self.ranges.remove(&range).unwrap_or_default().into_keys();
        self.bytes -= keys.map(|key| ENTRY_BYTES + key.len()).sum::<usize>();
    }

    /// Up to [`PAGE`] values after a storage key. `None`: the caller must scan, and report each
    /// value that it finds to [`Self::correct`].
    pub(super) fn page(
        &mut self,
        range: RangeId,
        totals: &Totals,
        after: &[u8],
    ) -> Option<Vec<(Bytes, Resident)>> {
        // The last quarter is for the growth of the indexed ranges.
        let has_many_headers = totals.entries >= totals.keys * RECORDS_PER_VALUE;
        let room = BYTES_MAX / 4 * if has_many_headers { 3 } else { 1 };
        if totals.entries < RECORDS_MIN / 2 {
            self.remove(range);
        } else if totals.entries >= RECORDS_MIN
            && self.bytes + totals.keys as usize * ENTRY_BYTES <= room
        {
            self.ranges.entry(range).or_default();
        }
        let values = self.ranges.get(&range);
        let values = values.filter(|values| values.len() as u64 >= totals.keys)?;
        let page = values.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        let page = page.map(|(key, resident)| (Bytes::copy_from_slice(key), *resident));
        Some(page.take(PAGE).collect())
    }

    /// Takes what a read has found instead of `expected`, unless a write has come in between.
    pub(super) fn correct(
        &mut self,
        range: RangeId,
        key: &[u8],
        expected: Option<Resident>,
        found: Option<Resident>,
    ) {
        let values = self.ranges.get(&range);
        if values.is_some_and(|values| values.get(key) == expected.as_ref()) {
            self.set(range, key, found);
        }
    }

    fn set(&mut self, range: RangeId, key: &[u8], resident: Option<Resident>) {
        let Some(values) = self.ranges.get_mut(&range) else {
            return;
        };
        let before = match resident {
            Some(resident) => values.insert(key.into(), resident),
            None => values.remove(key),
        };
        let bytes = |one: Option<Resident>| one.map_or(0, |_| ENTRY_BYTES + key.len());
        self.bytes = self.bytes + bytes(resident) - bytes(before);
        if self.bytes > BYTES_MAX {
            self.remove(range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId {
        bucket: 1,
        partition: 0,
    };

    fn value(ms: u64) -> Option<Resident> {
        Some(Resident {
            written: Stamp::at(ms),
            expires_ms: u64::MAX,
            value_bytes: 1,
        })
    }

    /// The write times in the index of a range with this many values and records.
    fn listed(index: &mut Residents, keys: u64, entries: u64) -> Option<Vec<u64>> {
        let totals = Totals {
            keys,
            entries,
            ..Totals::default()
        };
        let page = index.page(RANGE, &totals, b"")?;
        Some(page.iter().map(|(_, one)| one.written.millis()).collect())
    }

    #[test]
    fn an_entry_that_hides_a_missing_one_leads_to_a_scan_once_it_is_read() {
        let mut index = Residents::default();
        assert_eq!(listed(&mut index, 1, 100), None);
        index.correct(RANGE, b"deleted", None, value(1));
        assert_eq!(listed(&mut index, 1, 100), Some(vec![1]));
        index.correct(RANGE, b"deleted", value(1), None);
        assert_eq!(listed(&mut index, 1, 100), None);
    }

    #[test]
    fn ranges_without_many_headers_are_indexed_but_leave_room_for_the_others() {
        let is_indexed = |keys: usize, per_value: u64| {
            let mut index = Residents::default();
            listed(&mut index, keys as u64, keys as u64 * per_value);
            !index.ranges.is_empty()
        };
        let half = BYTES_MAX / 2 / ENTRY_BYTES;
        assert!(is_indexed(1_000, 1) && !is_indexed(half, 1) && is_indexed(half, 4));
    }

    #[test]
    fn a_read_does_not_undo_a_later_write() {
        let mut index = Residents::default();
        listed(&mut index, 1, 100);
        index.set(RANGE, b"k", value(2));
        index.correct(RANGE, b"k", None, value(1));
        index.correct(RANGE, b"k", value(1), None);
        assert_eq!(listed(&mut index, 1, 100), Some(vec![2]));
    }

    #[test]
    fn memory_is_freed_after_a_purge_and_at_the_limit() {
        let mut index = Residents::default();
        listed(&mut index, 1, 100);
        index.set(RANGE, b"k", value(1));
        assert_eq!((listed(&mut index, 1, 1), index.bytes), (None, 0));
        listed(&mut index, 1, 100);
        for byte in 0..64 {
            index.set(RANGE, &vec![byte; BYTES_MAX / 64], value(1));
        }
        assert_eq!((index.ranges.len(), index.bytes), (0, 0));
    }
}
