//! The storage format of records, each stored under its storage key. Sizes are in bytes, and all
//! numbers are big-endian.
//!
//! A record starts with a format byte. An `lww` record continues with:
//!
//! 1. A flags byte, the timestamp (8), the writer (16), the checksum (8), and the operation's
//!    sequence number (8) and first-sent time (8).
//! 2. If flagged, the operation's client (16), which otherwise equals the writer.
//! 3. If flagged, the expiry's time (8), timestamp (8) and checksum (4).
//! 4. The value. If flagged as separate, its length (8) instead: the value is then in [`Values`]
//!    under the same key, prefixed with the first 32 bytes of its version. If flagged as removed,
//!    nothing: the value expired long ago.
//! 5. A checksum of all preceding bytes (4, the low half of xxh3), because a corrupt header would
//!    otherwise decide which record wins.
//!
//! A separate value has only the client's checksum, which its readers verify.
//!
//! [`siblings`] has the format of `siblings` records, and [`register`](mod@register) that of
//! `strong` records.
//!
//! [`Values`]: crate::storage::Family::Values

pub mod register;
pub mod siblings;

use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::record::{Expiry, Head, Kind, Record, Version};
use annulet_protocol::timestamp::Stamp;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// The largest value that is stored inline with its header, in bytes.
pub const INLINE_VALUE_BYTES_MAX: usize = 4096;

/// Format byte of a last-write-wins record.
const FORMAT_LWW: u8 = 1;
const TOMBSTONE: u8 = 1;
const HAS_EXPIRY: u8 = 1 << 1;
const OTHER_CLIENT: u8 = 1 << 2;
const VALUE_SEPARATE: u8 = 1 << 3;
const VALUE_GONE: u8 = 1 << 4;
const KNOWN_FLAGS: u8 = TOMBSTONE | HAS_EXPIRY | OTHER_CLIENT | VALUE_SEPARATE | VALUE_GONE;
/// Checksum at the end of an entry.
const CHECKSUM_BYTES: usize = 4;
/// The length of the version that precedes a separate value.
const VERSION_BYTES: usize = 32;

/// Encodes a record as its entry and, if the value is large, a separate value.
pub fn encode(record: &Record) -> (Bytes, Option<Bytes>) {
    let Record { head, value } = record;
    if value.len() <= INLINE_VALUE_BYTES_MAX {
        return (encode_whole(record), None);
    }
    let mut separate = BytesMut::with_capacity(VERSION_BYTES + value.len());
    put_version(&mut separate, &head.version);
    separate.put_slice(value);
    (
        encode_separate(head, value.len() as u64),
        Some(separate.freeze()),
    )
}

/// Encodes a record as one entry, whatever the size of its value.
pub fn encode_whole(record: &Record) -> Bytes {
    let mut bytes = encode_head(&record.head, 0, record.value.len());
    bytes.put_slice(&record.value);
    seal(bytes)
}

/// Encodes the entry of a record whose value is stored separately.
pub fn encode_separate(head: &Head, length: u64) -> Bytes {
    let mut bytes = encode_head(head, VALUE_SEPARATE, 8);
    bytes.put_u64(length);
    seal(bytes)
}

/// The entry of a record without its value.
pub fn encode_gone(head: &Head) -> Bytes {
    seal(encode_head(head, VALUE_GONE, 0))
}

fn encode_head(head: &Head, mut flags: u8, room: usize) -> BytesMut {
    let Head {
        version,
        op,
        kind,
        expiry,
    } = head;
    let flag = |on: bool, flag: u8| if on { flag } else { 0 };
    flags |= flag(*kind == Kind::Tombstone, TOMBSTONE);
    flags |= flag(expiry.is_some(), HAS_EXPIRY);
    flags |= flag(op.client != version.writer, OTHER_CLIENT);
    let mut bytes = BytesMut::with_capacity(100 + room);
    bytes.put_u8(FORMAT_LWW);
    bytes.put_u8(flags);
    put_version(&mut bytes, version);
    bytes.put_u64(op.sequence);
    bytes.put_u64(op.first_sent_ms);
    if op.client != version.writer {
        bytes.put_slice(&op.client.0);
    }
    if let Some(expiry) = expiry {
        bytes.put_u64(expiry.at_ms);
        bytes.put_u64(expiry.stamp.0);
        bytes.put_u32(expiry.checksum);
    }
    bytes
}

/// Appends a checksum of all preceding bytes.
pub(crate) fn seal(mut bytes: impl BufMut + AsRef<[u8]> + Into<Bytes>) -> Bytes {
    bytes.put_u32(checksum(bytes.as_ref()));
    bytes.into()
}

fn checksum(bytes: &[u8]) -> u32 {
    xxh3_64(bytes) as u32
}

/// A decoded `lww` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The record header.
    pub head: Head,
    /// The value, or where it is.
    pub value: StoredValue,
}

/// The location of a stored entry's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredValue {
    /// In the entry itself.
    Inline(Bytes),
    /// In [`Family::Values`], with this length.
    ///
    /// [`Family::Values`]: crate::storage::Family::Values
    Separate(u64),
    /// Removed after it expired.
    Gone,
}

impl StoredValue {
    /// The size of the value if it is stored separately, or else 0.
    pub(crate) fn separate_bytes(&self) -> u64 {
        match self {
            Self::Separate(length) => *length,
            Self::Inline(_) | Self::Gone => 0,
        }
    }
}

impl Stored {
    /// The size of the value, or 0 if it is gone.
    pub fn value_bytes(&self) -> u64 {
        match &self.value {
            StoredValue::Inline(value) => value.len() as u64,
            StoredValue::Separate(length) => *length,
            StoredValue::Gone => 0,
        }
    }
}

/// Verifies and removes an entry's trailing checksum.
///
/// # Errors
/// If the entry is corrupt.
pub(crate) fn unseal(bytes: &mut Bytes) -> Result<(), String> {
    match bytes.split_last_chunk::<CHECKSUM_BYTES>() {
        Some((rest, sealed)) if *sealed == checksum(rest).to_be_bytes() => {
            bytes.truncate(rest.len());
            Ok(())
        }
        _ => Err("a stored record does not match its checksum".into()),
    }
}

/// Decodes an `lww` entry.
///
/// # Errors
/// If it is corrupt, or was written by a newer release.
pub fn decode(mut bytes: Bytes) -> Result<Stored, String> {
    let read = |e: bytes::TryGetError| format!("a stored record is truncated: {e}");
    unseal(&mut bytes)?;
    let format = bytes.try_get_u8().map_err(read)?;
    if format != FORMAT_LWW {
        return Err(format!(
            "a stored record has format {format}; this version supports format 1"
        ));
    }
    let flags = bytes.try_get_u8().map_err(read)?;
    if flags & !KNOWN_FLAGS != 0 {
        return Err(format!("a stored record has unknown flags {flags:#010b}"));
    }
    let version = take_version(&mut bytes).map_err(read)?;
    let sequence = bytes.try_get_u64().map_err(read)?;
    let first_sent_ms = bytes.try_get_u64().map_err(read)?;
    let client = match flags & OTHER_CLIENT {
        0 => version.writer,
        _ => take_incarnation(&mut bytes).map_err(read)?,
    };
    let expiry = match flags & HAS_EXPIRY {
        0 => None,
        _ => Some(Expiry {
            at_ms: bytes.try_get_u64().map_err(read)?,
            stamp: Stamp(bytes.try_get_u64().map_err(read)?),
            checksum: bytes.try_get_u32().map_err(read)?,
        }),
    };
    let kind = if flags & TOMBSTONE == 0 {
        Kind::Value
    } else {
        Kind::Tombstone
    };
    let head = Head {
        version,
        op: OpId {
            client,
            sequence,
            first_sent_ms,
        },
        kind,
        expiry,
    };
    let value = match flags & (VALUE_SEPARATE | VALUE_GONE) {
        0 => {
            return Ok(Stored {
                head,
                value: StoredValue::Inline(bytes),
            });
        }
        VALUE_SEPARATE => StoredValue::Separate(bytes.try_get_u64().map_err(read)?),
        VALUE_GONE => StoredValue::Gone,
        _ => return Err("a stored record marks its value as both separate and removed".into()),
    };
    if bytes.has_remaining() {
        return Err("a stored record has trailing bytes".into());
    }
    Ok(Stored { head, value })
}

/// Whether an entry looks like an `lww` header whose value was dropped. It verifies nothing.
pub fn is_gone(entry: &[u8]) -> bool {
    matches!(entry, [FORMAT_LWW, flags, ..] if flags & VALUE_GONE != 0)
}

/// Decodes the separate value of `version`.
///
/// # Errors
/// If it is truncated, or belongs to another version.
pub fn decode_value(mut bytes: Bytes, version: &Version, length: u64) -> Result<Bytes, String> {
    let found =
        take_version(&mut bytes).map_err(|e| format!("a stored value is truncated: {e}"))?;
    if found != *version {
        return Err(format!(
            "a stored value has version {found:?}, but its record header has {version:?}"
        ));
    }
    if bytes.len() as u64 != length {
        return Err(format!(
            "a stored value has {} bytes, but its record header specifies {length}",
            bytes.len()
        ));
    }
    Ok(bytes)
}

fn put_version(bytes: &mut BytesMut, version: &Version) {
    bytes.put_u64(version.stamp.0);
    bytes.put_slice(&version.writer.0);
    bytes.put_u64(version.checksum);
}

fn take_version(bytes: &mut Bytes) -> Result<Version, bytes::TryGetError> {
    Ok(Version {
        stamp: Stamp(bytes.try_get_u64()?),
        writer: take_incarnation(bytes)?,
        checksum: bytes.try_get_u64()?,
    })
}

pub(crate) fn take_incarnation(bytes: &mut Bytes) -> Result<Incarnation, bytes::TryGetError> {
    let mut incarnation = [0; 16];
    bytes.try_copy_to_slice(&mut incarnation)?;
    Ok(Incarnation(incarnation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::record::Origin;
    use proptest::prelude::*;

    fn record(value: Option<Bytes>, expires: Option<u64>) -> Record {
        let op = OpId {
            client: Incarnation([5; 16]),
            sequence: 7,
            first_sent_ms: 90,
        };
        Record::seal(
            1,
            b"k",
            Origin {
                stamp: Stamp(3),
                op,
            },
            value,
            expires,
        )
    }

    fn round_trip(record: &Record) -> Record {
        let (entry, separate) = encode(record);
        let stored = decode(entry).expect("just encoded");
        let value = match stored.value {
            StoredValue::Inline(value) => value,
            StoredValue::Separate(length) => {
                let separate = separate.expect("flagged as apart");
                decode_value(separate, &stored.head.version, length).expect("just encoded")
            }
            StoredValue::Gone => panic!("the encoded value is missing"),
        };
        Record {
            head: stored.head,
            value,
        }
    }

    #[test]
    fn the_disk_format_never_changes() {
        let (entry, separate) = encode(&record(Some("v".into()), Some(77)));
        let hex: String = entry.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(separate, None);
        assert_eq!(
            hex,
            "0102000000000000000305050505050505050505050505050505\
             3208ef7c29a8d1690000000000000007000000000000005a\
             000000000000004d0000000000000003ecfccabd\
             7661625111"
        );
    }

    #[test]
    fn record_without_its_value_keeps_its_header() {
        let head = record(Some("v".into()), Some(77)).head;
        let gone = encode_gone(&head);
        assert_eq!(gone[..2], [1, 0x12]);
        let stored = Stored {
            head,
            value: StoredValue::Gone,
        };
        assert_eq!(decode(gone), Ok(stored));
    }

    #[test]
    fn any_flipped_bit_of_an_entry_is_detected() {
        let (entry, _) = encode(&record(Some("v".into()), Some(77)));
        for bit in 0..entry.len() * 8 {
            let mut corrupt = entry.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(corrupt.into()).is_err(), "bit {bit}");
        }
    }

    proptest! {
        #[test]
        fn records_round_trip(
            length in 0usize..9000,
            expires: Option<u64>,
            other: bool,
            tombstone: bool,
        ) {
            let mut record = record((!tombstone).then(|| Bytes::from(vec![1; length])), expires);
            if other { record.head.op.client = Incarnation([6; 16]); }
            prop_assert_eq!(round_trip(&record), record);
        }

        #[test]
        fn corrupt_entries_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(Bytes::from(bytes.clone()));
            let _ = decode_value(Bytes::from(bytes), &Version::default(), 3);
        }
    }
}
