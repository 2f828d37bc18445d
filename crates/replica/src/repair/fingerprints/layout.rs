//! The storage format of summaries and of their journal, in [`Family::Notes`].
//!
//! | entry | key | value, before a checksum (4 bytes) |
//! |---|---|---|
//! | summary | `Rfc`, bucket (4), partition (4) | header, totals, leaves |
//! | piece | `Rfd`, bucket (4), partition (4), index (2) | depth (1), sequence (8), leaves |
//! | journal | `Rfj`, sequence number (8) | the deltas of one batch |
//!
//! The header is the partition count (4), the first sequence number that the summary does not
//! include (8), and `expiring` (8). The totals are `entries`, `keys`, `bytes` and `due` (8 each). A
//! leaf is its number (2) and fingerprint (8). A range of depth 1 or more also has all its pieces,
//! each with a sequence number of its own.
//!
//! A delta is the bucket (4), the upper half of the position (4), the fingerprint (8) and a flags
//! byte, whose lowest three pairs of bits are the counts plus one. `bytes` and `due` (8 each)
//! follow if their flags are set.
//!
//! Any other key under `Rf`, such as a summary that a release before 0.5.0 stored, makes the node
//! delete them all and scan its ranges again.

use super::LEAVES;
use super::leaves::Leaves;
use super::summary::{Delta, Summary};
use crate::repair::digest::NEVER;
use crate::storage::layout::{seal, unseal};
use crate::storage::{Change, Family, after_prefix};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::limits::PARTITIONS_MAX;
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;
use bytes::{Buf, BufMut, Bytes};

pub(super) const TAG: &[u8] = b"Rf";
const SUMMARY: u8 = b'c';
const PIECE: u8 = b'd';
const JOURNAL: u8 = b'j';
const HAS_BYTES: u8 = 1 << 6;
const HAS_DUE: u8 = 1 << 7;
const DELTA_BYTES_MAX: usize = 33;
// Half of a position is enough to find its partition and leaf.
const _: () = assert!(PARTITIONS_MAX as u64 * LEAVES as u64 <= 1 << 32);

/// A decoded entry. In key order, summaries come first, then pieces, and then the journal.
pub(super) enum StoredEntry {
    Summary {
        partitions: u32,
        range: RangeId,
        sequence: u64,
        summary: Summary,
    },
    Piece(StoredPiece),
    Journal(u64, Vec<Delta>),
}

pub(super) struct StoredPiece {
    pub(super) range: RangeId,
    pub(super) index: usize,
    pub(super) depth: u8,
    pub(super) sequence: u64,
    pub(super) leaves: Leaves,
}

pub(super) fn summary_key(range: RangeId) -> Bytes {
    range_key(SUMMARY, range, &[])
}

pub(super) fn piece_key(range: RangeId, index: usize) -> Bytes {
    range_key(PIECE, range, &(index as u16).to_be_bytes())
}

pub(super) fn delete_pieces(range: RangeId) -> Change {
    let prefix = range_key(PIECE, range, &[]);
    let until = after_prefix(&prefix);
    Change::DeleteRange(Family::Notes, prefix, until)
}

fn range_key(kind: u8, range: RangeId, suffix: &[u8]) -> Bytes {
    let numbers = [range.bucket, range.partition].map(u32::to_be_bytes);
    [TAG, &[kind], numbers.as_flattened(), suffix]
        .concat()
        .into()
}

pub(super) fn journal_key(sequence: u64) -> Bytes {
    [TAG, &[JOURNAL], &sequence.to_be_bytes()].concat().into()
}

pub(super) fn delete_all() -> Change {
    Change::DeleteRange(Family::Notes, TAG.into(), after_prefix(TAG))
}

/// The size of a summary with these leaves, and about that of a piece.
pub(super) fn entry_bytes(leaves: &Leaves) -> usize {
    56 + 10 * leaves.count()
}

pub(super) fn encode_summary(summary: &Summary, partitions: u32, sequence: u64) -> Bytes {
    let totals = &summary.totals;
    let mut value = Vec::with_capacity(entry_bytes(&summary.leaves));
    value.put_u32(partitions);
    value.put_u64(sequence);
    value.put_u64(totals.expiring);
    for number in [totals.entries, totals.keys, totals.bytes, totals.due.0] {
        value.put_u64(number);
    }
    seal_with_leaves(value, &summary.leaves)
}

pub(super) fn encode_piece(leaves: &Leaves, depth: u8, sequence: u64) -> Bytes {
    let mut value = Vec::with_capacity(entry_bytes(leaves));
    value.put_u8(depth);
    value.put_u64(sequence);
    seal_with_leaves(value, leaves)
}

fn seal_with_leaves(mut value: Vec<u8>, leaves: &Leaves) -> Bytes {
    for (leaf, fingerprint) in leaves.iter(0..=LEAVES as u16 - 1).take(leaves.count()) {
        value.put_u16(leaf);
        value.put_u64(fingerprint);
    }
    seal(value)
}

pub(super) fn encode_deltas<'a>(deltas: impl ExactSizeIterator<Item = &'a Delta>) -> Bytes {
    let mut value = Vec::with_capacity(deltas.len() * DELTA_BYTES_MAX + 4);
    for delta in deltas {
        let [entries, keys, expiring] = delta.counts.map(|count| (count + 1) as u8);
        let has_bytes = u8::from(delta.bytes != 0) * HAS_BYTES;
        let has_due = u8::from(delta.due != NEVER) * HAS_DUE;
        value.put_u32(delta.bucket);
        value.put_u32((delta.hash.0 >> 32) as u32);
        value.put_u64(delta.fingerprint);
        value.put_u8(entries | keys << 2 | expiring << 4 | has_bytes | has_due);
        if has_bytes != 0 {
            value.put_i64(delta.bytes);
        }
        if has_due != 0 {
            value.put_u64(delta.due.0);
        }
    }
    seal(value)
}

/// `None`: the entry is corrupt, or has an unknown format.
pub(super) fn decode(key: &[u8], mut value: Bytes) -> Option<StoredEntry> {
    unseal(&mut value).ok()?;
    let mut key = key.strip_prefix(TAG)?;
    let kind = key.try_get_u8().ok()?;
    match (kind, key.len()) {
        (JOURNAL, 8) => Some(StoredEntry::Journal(key.get_u64(), decode_deltas(&value)?)),
        (PIECE, 10) => Some(StoredEntry::Piece(StoredPiece {
            range: (key.get_u32(), key.get_u32()).into(),
            index: key.get_u16().into(),
            depth: value.try_get_u8().ok()?,
            sequence: value.try_get_u64().ok()?,
            leaves: decode_leaves(&value)?.0,
        })),
        (SUMMARY, 8) => Some(StoredEntry::Summary {
            partitions: value.try_get_u32().ok().filter(|n| n.is_power_of_two())?,
            range: (key.get_u32(), key.get_u32()).into(),
            sequence: value.try_get_u64().ok()?,
            summary: decode_summary(&value)?,
        }),
        _ => None,
    }
}

fn decode_summary(mut value: &[u8]) -> Option<Summary> {
    let mut summary = Summary::default();
    let totals = &mut summary.totals;
    for number in [
        &mut totals.expiring,
        &mut totals.entries,
        &mut totals.keys,
        &mut totals.bytes,
    ] {
        *number = value.try_get_u64().ok()?;
    }
    totals.due = Stamp(value.try_get_u64().ok()?);
    (summary.leaves, summary.totals.fingerprint) = decode_leaves(value)?;
    Some(summary)
}

/// Also returns their XOR.
fn decode_leaves(mut value: &[u8]) -> Option<(Leaves, u64)> {
    let mut leaves = Leaves::default();
    let mut all = 0;
    while value.has_remaining() {
        let leaf = value.try_get_u16().ok();
        let leaf = leaf.filter(|leaf| usize::from(*leaf) < LEAVES)?;
        let fingerprint = value.try_get_u64().ok()?;
        leaves.toggle(leaf, fingerprint);
        all ^= fingerprint;
    }
    Some((leaves, all))
}

fn decode_deltas(mut value: &[u8]) -> Option<Vec<Delta>> {
    let mut deltas = Vec::new();
    while value.has_remaining() {
        let bucket = value.try_get_u32().ok()?;
        let hash = KeyHash(u64::from(value.try_get_u32().ok()?) << 32);
        let fingerprint = value.try_get_u64().ok()?;
        let flags = value.try_get_u8().ok()?;
        let mut optional = |flag: u8, default| match flags & flag {
            0 => Some(default),
            _ => value.try_get_u64().ok(),
        };
        deltas.push(Delta {
            bucket,
            hash,
            fingerprint,
            counts: [0, 2, 4].map(|shift| (flags >> shift & 3) as i8 - 1),
            bytes: optional(HAS_BYTES, 0)?.cast_signed(),
            due: Stamp(optional(HAS_DUE, NEVER.0)?),
        });
    }
    Some(deltas)
}
