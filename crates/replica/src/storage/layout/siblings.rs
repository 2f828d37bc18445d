//! The storage format of `siblings` records. Sizes are in bytes, and all numbers are big-endian.
//!
//! 1. A format byte and a flags byte.
//! 2. If flagged, the timestamp that replaces the epoch in this node's actor id (8). If flagged,
//!    the `closed` mark at the record's last change (8).
//! 3. The encoded record. If its values are flagged as separate, instead the values' checksum (8),
//!    their length (8) and the record without values. The full record is then in [`Values`] under
//!    the same key, prefixed with that checksum.
//! 4. A checksum of all preceding bytes (4).
//!
//! [`Values`]: crate::storage::Family::Values

use super::{INLINE_VALUE_BYTES_MAX, seal, unseal};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::timestamp::Stamp;
use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// The format byte of a `siblings` record.
pub(crate) const FORMAT: u8 = 5;
const SEPARATE: u8 = 1;
const TENURE: u8 = 1 << 1;
const CHANGED: u8 = 1 << 2;
const KNOWN_FLAGS: u8 = SEPARATE | TENURE | CHANGED;
/// The maximum size of the prefix that precedes the record.
const HEAD_BYTES_MAX: usize = 34;

/// A decoded `siblings` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSiblings {
    /// The record, without its values if they are stored separately.
    pub record: Siblings,
    /// The reference to the values, if they are stored separately.
    pub separate: Option<Separate>,
    /// Node-local state.
    pub marks: Marks,
}

/// A reference to separately stored values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Separate {
    /// The checksum of the record with its values, which ties the two entries together.
    pub checksum: u64,
    /// The total size of the values.
    pub value_bytes: u64,
}

/// Node-local state that is stored with a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// Replaces the epoch in this node's actor id, for a hint or a record restored after
    /// corruption.
    pub tenure: Option<Stamp>,
    /// The range's `closed` mark when the record last changed. Deleting an old value adds no new
    /// timestamp, so the record stays until the floor has passed this mark. By then every replica
    /// has merged the change.
    pub changed: Option<Stamp>,
}

/// Encodes a record as its entry and, if they are large, its separate values.
pub fn encode(record: &Siblings, marks: Marks) -> (Bytes, Option<(Separate, Bytes)>) {
    let value_bytes = record.value_bytes();
    if value_bytes <= INLINE_VALUE_BYTES_MAX {
        return (encode_whole(record, marks), None);
    }
    let mut values = record.encode_behind(&[0; 8]);
    let separate = Separate {
        checksum: xxh3_64(&values[8..]),
        value_bytes: value_bytes as u64,
    };
    values[..8].copy_from_slice(&separate.checksum.to_be_bytes());
    let entry = encode_separate(record, separate, marks);
    (entry, Some((separate, values.into())))
}

/// Encodes a record as one entry, whatever the size of its values.
pub fn encode_whole(record: &Siblings, marks: Marks) -> Bytes {
    seal(record.encode_behind(&head(marks, None)))
}

/// Encodes the entry of a record whose values are stored separately.
pub fn encode_separate(record: &Siblings, separate: Separate, marks: Marks) -> Bytes {
    seal(record.encode_bare_behind(&head(marks, Some(separate))))
}

/// The prefix that precedes the record.
fn head(marks: Marks, separate: Option<Separate>) -> SmallVec<u8, HEAD_BYTES_MAX> {
    let Marks { tenure, changed } = marks;
    let flag = |on: bool, flag: u8| if on { flag } else { 0 };
    let flags = flag(separate.is_some(), SEPARATE)
        | flag(tenure.is_some(), TENURE)
        | flag(changed.is_some(), CHANGED);
    let mut head = SmallVec::from([FORMAT, flags]);
    for stamp in [tenure, changed].into_iter().flatten() {
        head.extend_from_slice_copy(&stamp.0.to_be_bytes());
    }
    if let Some(separate) = separate {
        head.extend_from_slice_copy(&separate.checksum.to_be_bytes());
        head.extend_from_slice_copy(&separate.value_bytes.to_be_bytes());
    }
    head
}

/// Decodes a `siblings` entry.
///
/// # Errors
/// If it is corrupt, or was written by a newer release.
pub fn decode(bytes: Bytes) -> Result<StoredSiblings, String> {
    let (marks, separate, bytes) = open(bytes)?;
    let record = Siblings::decode(&bytes).map_err(|error| error.to_string())?;
    if separate.is_some() && record.value_bytes() > 0 {
        return Err("a stored record has both inline and separate values".into());
    }
    Ok(StoredSiblings {
        record,
        separate,
        marks,
    })
}

/// The earliest expiry of a stored entry's values.
///
/// # Errors
/// If the entry is corrupt, or was written by a newer release.
pub fn first_expiry_ms(bytes: Bytes) -> Result<Option<u64>, String> {
    let (_, _, bytes) = open(bytes)?;
    Siblings::first_expiry_ms(&bytes).map_err(|error| error.to_string())
}

/// Verifies an entry, and splits it into its prefix fields and the encoded record.
fn open(mut bytes: Bytes) -> Result<(Marks, Option<Separate>, Bytes), String> {
    let read = |e: bytes::TryGetError| format!("a stored record is truncated: {e}");
    unseal(&mut bytes)?;
    let format = bytes.try_get_u8().map_err(read)?;
    let flags = bytes.try_get_u8().map_err(read)?;
    if format != FORMAT || flags & !KNOWN_FLAGS != 0 {
        return Err(format!(
            "a stored siblings record has format {format} and flags {flags:#010b}; this version \
             supports format {FORMAT}"
        ));
    }
    let mut number = |flag: u8| match flags & flag {
        0 => Ok(None),
        _ => bytes.try_get_u64().map_err(read).map(Some),
    };
    let marks = Marks {
        tenure: number(TENURE)?.map(Stamp),
        changed: number(CHANGED)?.map(Stamp),
    };
    let separate = match (number(SEPARATE)?, number(SEPARATE)?) {
        (Some(checksum), Some(value_bytes)) => Some(Separate {
            checksum,
            value_bytes,
        }),
        _ => None,
    };
    Ok((marks, separate, bytes))
}

/// Decodes the full record from its separate values.
///
/// # Errors
/// If they are corrupt, or belong to another entry.
pub fn decode_values(mut bytes: Bytes, separate: Separate) -> Result<Siblings, String> {
    let read = |e: bytes::TryGetError| format!("stored values are truncated: {e}");
    let found = bytes.try_get_u64().map_err(read)?;
    if found != separate.checksum || xxh3_64(&bytes) != found {
        return Err("stored values are corrupt or belong to another record".into());
    }
    Siblings::decode(&bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::{Incarnation, NodeId, OpId};
    use annulet_protocol::siblings::{Actor, Write};
    use proptest::prelude::*;

    fn record(length: usize) -> Siblings {
        let op = OpId {
            client: Incarnation([5; 16]),
            sequence: 7,
            first_sent_ms: 90,
        };
        let actor = Actor {
            node: NodeId(3),
            incarnation: Incarnation([4; 16]),
            tenure: 2,
        };
        let write = Write::seal(1, b"k", op, vec![1; length].into(), None);
        let mut record = Siblings::default();
        let nothing = Siblings::default();
        let put = record.put(&nothing, (write, false), (actor, Stamp(9)), 1 << 20);
        put.expect("a put to an empty record failed");
        record
    }

    #[test]
    fn the_disk_format_never_changes() {
        let marks = Marks {
            tenure: Some(Stamp(6)),
            changed: None,
        };
        let (entry, values) = encode(&record(1), marks);
        let hex: String = entry.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(values, None);
        assert_eq!(
            hex,
            "0502000000000000000683a46261736500a6766563746f72c428000000000000000304040404040404040\
             40404040404040400000000000000020000000000000009a87369626c696e6773c4590005050505050505\
             0505050505050505050000000000000007000000000000005a22e2f610bc32b25e0000000101000100000\
             00000000000030404040404040404040404040404040400000000000000020000000000000009ab66be1d"
        );
        let changed = Some(Stamp(7));
        let (entry, _) = encode(&record(1), Marks { changed, ..marks });
        assert_eq!(entry[..2], [5, 6]);
        assert_eq!(entry[10..18], 7_u64.to_be_bytes());
        let (entry, values) = encode(&record(4_097), marks);
        let (separate, values) = values.expect("large values were not stored separately");
        assert_eq!(entry[..2], [5, 3]);
        assert_eq!(separate.value_bytes, 4_097);
        assert_eq!(values[..8], separate.checksum.to_be_bytes());
    }

    proptest! {
        #[test]
        fn siblings_records_round_trip(
            length in 0usize..9_000, tenure: Option<u64>
        ) {
            let record = record(length);
            let marks = Marks { tenure: tenure.map(Stamp), changed: tenure.map(|t| Stamp(t / 2)) };
            let (entry, values) = encode(&record, marks);
            let stored = decode(entry).expect("just encoded");
            prop_assert_eq!(stored.marks, marks);
            match (stored.separate, values) {
                (None, None) => prop_assert_eq!(stored.record, record.clone()),
                (Some(separate), Some((same, values))) => {
                    prop_assert_eq!(separate, same);
                    prop_assert_eq!(&stored.record, &record.bare());
                    prop_assert_eq!(decode_values(values, separate), Ok(record.clone()));
                    let again = encode_separate(&record.bare(), separate, marks);
                    prop_assert_eq!(decode(again).expect("just encoded"), stored);
                }
                _ => prop_assert!(false, "the entry and its separate values disagree"),
            }
            let whole = decode(encode_whole(&record, marks)).expect("just encoded");
            prop_assert_eq!(whole.record, record);
        }

        #[test]
        fn corruption_is_detected_and_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..200), bit: prop::sample::Index
        ) {
            let separate = Separate { checksum: 7, value_bytes: 3 };
            let _ = decode(bytes.clone().into());
            let _ = decode_values(bytes.into(), separate);
            let (entry, values) = encode(&record(4_097), Marks::default());
            let flip = |bytes: &Bytes| {
                let mut corrupt = bytes.to_vec();
                let bit = bit.index(corrupt.len() * 8);
                corrupt[bit / 8] ^= 1 << (bit % 8);
                Bytes::from(corrupt)
            };
            prop_assert!(decode(flip(&entry)).is_err());
            let (separate, values) = values.expect("large values were not stored separately");
            prop_assert!(decode_values(flip(&values), separate).is_err());
        }
    }
}
