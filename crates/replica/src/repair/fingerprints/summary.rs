//! The summary of one range, and the difference that a write makes to it.

use super::LEAVES;
use super::leaves::Leaves;
use crate::repair::digest::{Digest, NEVER};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;

/// The totals of one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The XOR of the fingerprints of all records.
    pub fingerprint: u64,
    /// The stored records, including tombstones.
    pub entries: u64,
    /// The records that have a value.
    pub keys: u64,
    /// Those of them that have a TTL. After an upgrade it can be too high until the next scan.
    pub expiring: u64,
    /// The bytes of the keys and values of the records that have a value.
    pub bytes: u64,
    /// No record changes in a purge with a lower floor. Overwrites can leave it too low.
    pub due: Stamp,
}

impl Default for Totals {
    fn default() -> Self {
        Self {
            fingerprint: 0,
            entries: 0,
            keys: 0,
            expiring: 0,
            bytes: 0,
            due: NEVER,
        }
    }
}

impl Totals {
    /// The records that have no value, or one with a TTL.
    pub fn mortal(&self) -> u64 {
        self.entries.saturating_sub(self.keys) + self.expiring
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) totals: Totals,
    pub(super) leaves: Leaves,
    /// It has changed since it was last stored.
    pub(super) is_dirty: bool,
    /// The mortal records that were added since its last scan. It is not stored.
    pub(super) added: u64,
}

impl Summary {
    pub(super) fn apply(&mut self, delta: &Delta, partitions: u32) {
        let totals = &mut self.totals;
        let counts = [&mut totals.entries, &mut totals.keys, &mut totals.expiring];
        for (count, change) in counts.into_iter().zip(delta.counts) {
            *count = count.saturating_add_signed(change.into());
        }
        totals.bytes = totals.bytes.saturating_add_signed(delta.bytes);
        totals.due = totals.due.min(delta.due);
        self.toggle(leaf_of(delta.hash, partitions), delta.fingerprint);
    }

    pub(super) fn toggle(&mut self, leaf: u16, difference: u64) {
        self.totals.fingerprint ^= difference;
        self.leaves.toggle(leaf, difference);
    }

    /// Whether it is true of the records that a scan has found.
    pub(super) fn agrees_with(&self, scanned: &Self) -> bool {
        let bounded = Totals {
            expiring: self.totals.expiring.min(scanned.totals.expiring),
            due: self.totals.due.max(scanned.totals.due),
            ..self.totals
        };
        bounded == scanned.totals && self.leaves == scanned.leaves
    }
}

/// The change that one record makes to a summary. Deltas give the same result in any order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delta {
    pub(super) bucket: u32,
    pub(super) hash: KeyHash,
    pub(super) fingerprint: u64,
    /// The changes of `entries`, `keys` and `expiring`, each from -1 to 1.
    pub(super) counts: [i8; 3],
    pub(super) bytes: i64,
    pub(super) due: Stamp,
}

impl Delta {
    /// `None` if `key` is not a storage key.
    pub(super) fn of(key: &[u8], before: Option<&Digest>, after: Option<&Digest>) -> Option<Self> {
        let (hash, bucket, name) = parse_storage_key(key)?;
        let mut delta = Self {
            bucket,
            hash,
            fingerprint: 0,
            counts: [0; 3],
            bytes: 0,
            due: after.map_or(NEVER, |digest| digest.due),
        };
        let [entries, keys, expiring] = &mut delta.counts;
        for (digest, sign) in [(before, -1), (after, 1)] {
            let Some(digest) = digest else { continue };
            delta.fingerprint ^= digest.fingerprint;
            *entries += sign;
            if let Some(value_bytes) = digest.value_bytes {
                *keys += sign;
                *expiring += sign * i8::from(digest.expires);
                delta.bytes += i64::from(sign) * (name.len() as u64 + value_bytes) as i64;
            }
        }
        Some(delta)
    }

    /// Whether it adds a [mortal](Totals::mortal) record.
    pub(super) fn adds_mortal(&self) -> bool {
        let [entries, keys, expiring] = self.counts;
        entries - keys + expiring > 0
    }

    pub(super) fn range(&self, partitions: u32) -> RangeId {
        (self.bucket, self.hash.partition(partitions)).into()
    }
}

pub(super) fn leaf_of(hash: KeyHash, partitions: u32) -> u16 {
    ((hash.0 << partitions.trailing_zeros()) >> (64 - LEAVES.trailing_zeros())) as u16
}
