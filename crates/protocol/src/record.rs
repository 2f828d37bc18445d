//! The records of `lww` buckets: a value or a tombstone, with its version and expiry. The writing
//! client computes the checksums, and every node and reader verifies them.

use crate::ids::{Incarnation, OpId};
use crate::names::named;
use crate::timestamp::Stamp;
use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use xxhash_rust::xxh3::xxh3_64;

named! {
    /// Whether a record is a value or a tombstone.
    pub enum Kind {
        /// The key has a value.
        Value = "value",
        /// The key was deleted.
        Tombstone = "tombstone",
    }
}

/// The version of an `lww` record, ordered by its fields in sequence. Different writes never
/// compare equal, because a client uses each timestamp once. Two fills may share one, and then
/// their checksums differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Version {
    /// The timestamp, from the writer's hybrid clock.
    pub stamp: Stamp,
    /// The client instance that wrote it.
    pub writer: Incarnation,
    /// The client's checksum over bucket, key, stamp, writer, op id, kind and value.
    pub checksum: u64,
}

impl Version {
    /// The text form, in ASCII. Every read and write returns it, and `format!` is ten times slower.
    pub fn text(&self) -> [u8; 66] {
        let mut text = [b'-'; 66];
        write_hexadecimal(&mut text[..16], &self.stamp.0.to_be_bytes());
        write_hexadecimal(&mut text[17..49], &self.writer.0);
        write_hexadecimal(&mut text[50..], &self.checksum.to_be_bytes());
        text
    }
}

impl std::fmt::Debug for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}@{}#{:016x}", self.stamp, self.writer, self.checksum)
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(str::from_utf8(&self.text()).map_err(|_| std::fmt::Error)?)
    }
}

/// Two digits a byte.
fn write_hexadecimal(text: &mut [u8], bytes: &[u8]) {
    const PAIRS: [[u8; 2]; 256] = {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut pairs = [[0; 2]; 256];
        let mut byte = 0;
        while byte < pairs.len() {
            pairs[byte] = [DIGITS[byte >> 4], DIGITS[byte & 15]];
            byte += 1;
        }
        pairs
    };
    for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = PAIRS[usize::from(*byte)];
    }
}

/// The time at which a record expires. It has its own timestamp, so that renewing a TTL never
/// overwrites a newer value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// Milliseconds since the Unix epoch; 0: never.
    pub at_ms: u64,
    /// When this expiry was set, by its writer's hybrid clock.
    pub stamp: Stamp,
    /// Covers the bucket, key, version, expiry time and timestamp.
    pub checksum: u32,
}

/// A record header: everything but the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The version, which decides which of two records wins.
    pub version: Version,
    /// The operation that wrote it.
    pub op: OpId,
    /// Value or tombstone.
    pub kind: Kind,
    /// When it expires. `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
}

/// The stored state of an `lww` key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The record header.
    pub head: Head,
    /// The value's bytes; empty in a tombstone.
    #[serde(default, deserialize_with = "crate::codec::large::value")]
    pub value: Bytes,
}

/// The part of a record that is corrupt. A corrupt record is never merged, compared or treated as
/// absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// The record's checksum does not match its bucket, key, operation or value.
    #[error("the record's checksum does not match its content")]
    Record,
    /// The expiry's checksum does not match.
    #[error("the expiry's checksum does not match its content")]
    Expiry,
    /// A tombstone with a value.
    #[error("a tombstone must not have a value")]
    Tombstone,
}

impl Head {
    /// Orders two records of one key by version, then by the expiry's timestamp. The greater wins.
    pub fn freshness(&self, other: &Self) -> Ordering {
        let expiry = |head: &Self| head.expiry.map(|e| (e.stamp, e.at_ms));
        self.version
            .cmp(&other.version)
            .then_with(|| expiry(self).cmp(&expiry(other)))
    }

    /// The timestamp of its last change: that of the version, or of a later renewal.
    pub fn newest(&self) -> Stamp {
        let renewed = self.expiry.map(|expiry| expiry.stamp);
        renewed.unwrap_or_default().max(self.version.stamp)
    }

    /// Whether a reader at `now_ms` sees a value: neither deleted nor expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.kind == Kind::Value && !self.is_expired(now_ms)
    }

    /// Whether it has expired. An expired record acts as a tombstone of the same version.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expiry
            .is_some_and(|e| e.at_ms != 0 && e.at_ms <= now_ms)
    }

    /// Checks the expiry's checksum, all that can be checked without the value.
    ///
    /// # Errors
    /// [`Corruption::Expiry`].
    pub fn verify_expiry(&self, bucket: u32, key: &[u8]) -> Result<(), Corruption> {
        match self.expiry {
            Some(expiry) => expiry.verify(bucket, key, &self.version),
            None => Ok(()),
        }
    }
}

impl Expiry {
    /// A checksummed expiry for `version`. An `at_ms` of 0 means never.
    pub fn seal(bucket: u32, key: &[u8], version: &Version, at_ms: u64, stamp: Stamp) -> Self {
        let bare = Self {
            at_ms,
            stamp,
            checksum: 0,
        };
        let checksum = expiry_checksum(bucket, key, version, &bare);
        Self { checksum, ..bare }
    }

    /// Checks the checksum against the content.
    ///
    /// # Errors
    /// [`Corruption::Expiry`].
    pub fn verify(&self, bucket: u32, key: &[u8], version: &Version) -> Result<(), Corruption> {
        if self.checksum == expiry_checksum(bucket, key, version, self) {
            Ok(())
        } else {
            Err(Corruption::Expiry)
        }
    }
}

/// The identity of a write, from which [`Record::seal`] derives its version.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The record's stamp, unique to this operation.
    pub stamp: Stamp,
    /// The operation; its client is the writer.
    pub op: OpId,
}

impl Record {
    /// Creates a checksummed record. A `value` of `None` makes a tombstone.
    pub fn seal(
        bucket: u32,
        key: &[u8],
        origin: Origin,
        value: Option<Bytes>,
        expires_at_ms: Option<u64>,
    ) -> Self {
        let kind = if value.is_some() {
            Kind::Value
        } else {
            Kind::Tombstone
        };
        let version = Version {
            stamp: origin.stamp,
            writer: origin.op.client,
            checksum: 0,
        };
        let head = Head {
            version,
            op: origin.op,
            kind,
            expiry: None,
        };
        let mut record = Self {
            head,
            value: value.unwrap_or_default(),
        };
        record.head.version.checksum = record.checksum(bucket, key);
        let version = record.head.version;
        record.head.expiry =
            expires_at_ms.map(|at_ms| Expiry::seal(bucket, key, &version, at_ms, origin.stamp));
        record
    }

    /// Verifies both checksums.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn verify(&self, bucket: u32, key: &[u8]) -> Result<(), Corruption> {
        if self.head.kind == Kind::Tombstone && !self.value.is_empty() {
            return Err(Corruption::Tombstone);
        }
        if self.head.version.checksum != self.checksum(bucket, key) {
            return Err(Corruption::Record);
        }
        self.head.verify_expiry(bucket, key)
    }

    /// xxh3 over a fixed-size head, the key, and the value's own xxh3.
    fn checksum(&self, bucket: u32, key: &[u8]) -> u64 {
        let Head {
            version, op, kind, ..
        } = &self.head;
        // Nearly every key fits this buffer, which avoids an allocation and has constant offsets.
        const BYTES: usize = 256;
        let mut bytes = [0; BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u32(bucket);
        rest.put_u64(version.stamp.0);
        rest.put_slice(&version.writer.0);
        rest.put_slice(&op.client.0);
        rest.put_u64(op.sequence);
        rest.put_u64(op.first_sent_ms);
        rest.put_u8(match kind {
            Kind::Value => 1,
            Kind::Tombstone => 2,
        });
        rest.put_u64(self.value.len() as u64);
        rest.put_u64(xxh3_64(&self.value));
        let head = BYTES - rest.len();
        if key.len() > rest.len() {
            return xxh3_64(&[&bytes[..head], key].concat());
        }
        rest.put_slice(key);
        xxh3_64(&bytes[..head + key.len()])
    }
}

/// The low half of xxh3 over bucket, version, time, stamp and key.
fn expiry_checksum(bucket: u32, key: &[u8], version: &Version, expiry: &Expiry) -> u32 {
    let mut bytes = smallvec::SmallVec::<u8, 256>::new();
    bytes.extend_from_slice_copy(&bucket.to_be_bytes());
    bytes.extend_from_slice_copy(&version.stamp.0.to_be_bytes());
    bytes.extend_from_slice_copy(&version.writer.0);
    bytes.extend_from_slice_copy(&version.checksum.to_be_bytes());
    bytes.extend_from_slice_copy(&expiry.at_ms.to_be_bytes());
    bytes.extend_from_slice_copy(&expiry.stamp.0.to_be_bytes());
    bytes.extend_from_slice_copy(key);
    xxh3_64(&bytes) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn version_is_displayed_in_hexadecimal(stamp: u64, writer: [u8; 16], checksum: u64) {
            let version = Version { stamp: Stamp(stamp), writer: Incarnation(writer), checksum };
            let writer = u128::from_be_bytes(writer);
            let reported = format!("{stamp:016x}-{writer:032x}-{checksum:016x}");
            prop_assert_eq!(version.to_string(), reported);
        }

        #[test]
        fn short_and_long_keys_use_the_same_checksum(length in 170..200usize) {
            let key = vec![9; length];
            let record = Record::seal(1, &key, origin(2), Some("v".into()), None);
            let number = u64::to_be_bytes;
            let parts: [&[u8]; 9] = [
                &[0, 0, 0, 1], &number(2), &[7; 32], &number(3), &number(40), &[1], &number(1),
                &number(xxh3_64(b"v")), &key,
            ];
            prop_assert_eq!(record.head.version.checksum, xxh3_64(&parts.concat()));
        }
    }

    fn origin(stamp: u64) -> Origin {
        let op = OpId {
            client: Incarnation([7; 16]),
            sequence: 3,
            first_sent_ms: 40,
        };
        Origin {
            stamp: Stamp(stamp),
            op,
        }
    }

    fn sealed(stamp: u64, expires_at_ms: Option<u64>) -> Record {
        Record::seal(
            1,
            b"k",
            origin(stamp),
            Some(Bytes::from_static(b"v")),
            expires_at_ms,
        )
    }

    #[test]
    fn checksums_detect_any_changed_field() {
        let good = sealed(9, Some(500));
        assert_eq!(good.verify(1, b"k"), Ok(()));
        assert_eq!(good.verify(2, b"k"), Err(Corruption::Record));
        assert_eq!(good.verify(1, b"K"), Err(Corruption::Record));
        let changed = |change: fn(&mut Record)| {
            let mut record = good.clone();
            change(&mut record);
            record.verify(1, b"k")
        };
        assert_eq!(
            changed(|r| r.value = Bytes::from_static(b"w")),
            Err(Corruption::Record)
        );
        assert_eq!(
            changed(|r| r.head.op.sequence += 1),
            Err(Corruption::Record)
        );
        assert_eq!(
            changed(|r| r.head.op.first_sent_ms += 1),
            Err(Corruption::Record)
        );
        assert_eq!(
            changed(|r| r.head.version.stamp = Stamp(10)),
            Err(Corruption::Record)
        );
        assert_eq!(
            changed(|r| r.head.version.writer.0[0] = 0),
            Err(Corruption::Record)
        );
        assert_eq!(
            changed(|r| r.head.kind = Kind::Tombstone),
            Err(Corruption::Tombstone)
        );
        let expiry = |change: fn(&mut Expiry)| {
            let mut record = good.clone();
            change(record.head.expiry.as_mut().expect("an expiry"));
            record.verify(1, b"k")
        };
        assert_eq!(expiry(|e| e.at_ms += 1), Err(Corruption::Expiry));
        assert_eq!(expiry(|e| e.stamp = Stamp(1)), Err(Corruption::Expiry));
    }

    #[test]
    fn record_expires_exactly_at_its_expiry_time() {
        let record = sealed(9, Some(500));
        assert!(record.head.is_live(499) && !record.head.is_live(500));
        assert!(sealed(9, None).head.is_live(u64::MAX));
        assert!(!Record::seal(1, b"k", origin(9), None, None).head.is_live(0));
    }

    proptest! {
        #[test]
        fn the_fresher_of_two_records_does_not_depend_on_their_order(
            a in 1u64..5, b in 1u64..5, x in 0u64..3, y in 0u64..3
        ) {
            let left = sealed(a, (x > 0).then_some(x)).head;
            let right = sealed(b, (y > 0).then_some(y)).head;
            prop_assert_eq!(left.freshness(&right), right.freshness(&left).reverse());
        }
    }
}
