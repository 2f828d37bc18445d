//! The summary of one range, and the difference that a write makes to it.

use super::LEAVES;
use super::leaves::Leaves;
use crate::repair::digest::{Digest, NEVER};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;

/// The totals of one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The XOR of the fingerprints of all records.
    pub fingerprint: u64,
    /// The stored records, including tombstones.
    pub entries: u64,
    /// The records that have a value.
    pub keys: u64,
    /// Those of them that have a TTL.
    pub expiring: u64,
    /// The bytes of the keys and values of the records that have a value.
    pub bytes: u64,
    /// No record changes in a purge with a lower floor. Overwrites can leave it too low.
    pub due: Stamp,
    /// The range has [`LEAVES`] × 2^`depth` leaves.
    pub depth: u8,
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
            depth: 0,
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
    /// The leaves at depth 0, which every range has.
    pub(super) leaves: Leaves,
    /// The leaves at a greater depth, in order.
    pub(super) pieces: Vec<Piece>,
    /// It has changed since it was last stored. The pieces are stored separately.
    pub(super) is_dirty: bool,
    /// The mortal records that were added since its last scan. It is not stored.
    pub(super) added: u64,
}

/// [`LEAVES`] adjacent leaves of a deep range, which are stored together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) leaves: Leaves,
    pub(super) is_dirty: bool,
}

impl Summary {
    pub(super) fn new(depth: u8) -> Self {
        let mut summary = Self::default();
        summary.totals.depth = depth;
        summary
            .pieces
            .resize_with(summary.piece_count(), Piece::default);
        summary
    }

    /// The number of pieces at its depth.
    pub(super) fn piece_count(&self) -> usize {
        match self.totals.depth {
            0 => 0,
            depth => 1 << depth,
        }
    }

    pub(super) fn apply(&mut self, delta: &Delta, partitions: u32) {
        self.apply_to_top(delta, partitions);
        self.apply_to_piece(delta, partitions);
    }

    /// Adds the records that a scan has found.
    pub(super) fn extend(&mut self, records: &[(Bytes, Digest)], partitions: u32) {
        for (key, digest) in records {
            if let Some(delta) = Delta::of(key, None, Some(digest)) {
                self.apply(&delta, partitions);
            }
        }
    }

    /// Returns the piece that has changed, if the range is deep.
    pub(super) fn apply_to_piece(&mut self, delta: &Delta, partitions: u32) -> Option<&mut Piece> {
        let (index, leaf) = self.locate(delta.hash, partitions);
        let piece = self.pieces.get_mut(index)?;
        piece.leaves.toggle(leaf, delta.fingerprint);
        Some(piece)
    }

    /// Changes everything but the pieces.
    pub(super) fn apply_to_top(&mut self, delta: &Delta, partitions: u32) {
        let totals = &mut self.totals;
        let counts = [&mut totals.entries, &mut totals.keys, &mut totals.expiring];
        for (count, change) in counts.into_iter().zip(delta.counts) {
            *count = count.saturating_add_signed(change.into());
        }
        totals.bytes = totals.bytes.saturating_add_signed(delta.bytes);
        totals.due = totals.due.min(delta.due);
        totals.fingerprint ^= delta.fingerprint;
        self.leaves
            .toggle(leaf_of(delta.hash, partitions), delta.fingerprint);
    }

    /// The piece of a position, and its leaf in that piece.
    pub(super) fn locate(&self, hash: KeyHash, partitions: u32) -> (usize, u16) {
        let bits = LEAVES.ilog2() + u32::from(self.totals.depth);
        let leaf = (offset_of(hash, partitions) >> (64 - bits)) as usize;
        (leaf / LEAVES, (leaf % LEAVES) as u16)
    }

    /// The fingerprint of a token range in it. `None`: that is not a run of whole leaves.
    pub(super) fn fold(&self, token_range: (KeyHash, KeyHash), partitions: u32) -> Option<u64> {
        let (from, until) = token_range;
        let is_whole = |depth: u8| {
            let within = u64::MAX >> (partitions.trailing_zeros() + LEAVES.ilog2()) >> depth;
            from.0 & within == 0 && until.0 & within == within
        };
        if is_whole(0) {
            let leaves = leaf_of(from, partitions)..=leaf_of(until, partitions);
            return Some(self.leaves.fold(leaves));
        }
        let [first, last] = [from, until].map(|hash| self.locate(hash, partitions));
        let of_piece = |index: usize| {
            let (_, start) = first.max((index, 0));
            let (_, end) = last.min((index, LEAVES as u16 - 1));
            self.pieces[index].leaves.fold(start..=end)
        };
        is_whole(self.totals.depth)
            .then(|| (first.0..=last.0).fold(0, |all, index| all ^ of_piece(index)))
    }

    /// Whether it is true of the records that a scan has found.
    pub(super) fn agrees_with(&self, scanned: &Self) -> bool {
        let bounded = Totals {
            expiring: self.totals.expiring.min(scanned.totals.expiring),
            due: self.totals.due.max(scanned.totals.due),
            depth: scanned.totals.depth,
            ..self.totals
        };
        let mut pieces = self.pieces.iter().zip(&scanned.pieces);
        let is_resized = self.totals.depth != scanned.totals.depth;
        bounded == scanned.totals
            && self.leaves == scanned.leaves
            && (is_resized || pieces.all(|(own, other)| own.leaves == other.leaves))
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

/// The leaf of a position at depth 0.
pub(super) fn leaf_of(hash: KeyHash, partitions: u32) -> u16 {
    (offset_of(hash, partitions) >> (64 - LEAVES.ilog2())) as u16
}

/// A position within its partition, scaled to 64 bits.
pub(super) fn offset_of(hash: KeyHash, partitions: u32) -> u64 {
    hash.0 << partitions.trailing_zeros()
}
