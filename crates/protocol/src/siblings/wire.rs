//! The encoding of siblings records on the wire, on disk and in contexts.
//!
//! A record is a map, so that later versions can add fields. Its lists are packed, because a busy
//! key has dozens of dots and operations, whose field names would take most of the space. Sizes
//! below are in bytes, and numbers are big-endian.
//!
//! | list | an entry |
//! |---|---|
//! | vector | a dot: node (8), incarnation (16), tenure (8), stamp (8) |
//! | siblings | flags (1), operation, expiry (8) if flagged, checksum (8), value, dots |
//! | past | flags and operation, as in `op_list.rs` |
//!
//! A sibling's operation is the client (16), sequence number (8) and first-sent time (8). A value
//! is prefixed with its length (4), the dots with their count (2), and each dot with flags (1).
//!
//! A sealed record starts with a format byte and a checksum of the bucket, key and body. A node or
//! client that assembles a record verifies its inputs, and then computes a new checksum.

use super::{Actor, Dot, PAST_MAX, Past, Sibling, SiblingDot, Siblings, Write};
use crate::codec::{self, DecodeError};
use crate::ids::{Incarnation, NodeId, OpId};
use crate::limits::{KEY_REPLICAS_MAX, SIBLINGS_MERGED_MAX};
use crate::op_list::{InvalidEncoding, OpList};
use crate::timestamp::Stamp;
use bytes::{Buf, BufMut, Bytes, TryGetError};
use litemap::LiteMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Most actors in a version vector. Every restart of a replica and every new hint for the key can
/// add one, until the base covers it.
pub const ACTORS_MAX: usize = 16_384;
/// Most overwritten operations in an encoded record: those that each replica remembers, plus the
/// siblings, which a context adds.
pub const PAST_WIRE_MAX: usize = SIBLINGS_MERGED_MAX + PAST_MAX * KEY_REPLICAS_MAX;
/// Most dots of one value. Each node that an attempt reaches assigns one.
pub const DOTS_MAX: usize = 256;

/// The first byte of a sealed record.
const FORMAT: u8 = 2;
/// The size of the format byte and the checksum.
const SEAL_BYTES: usize = 9;

/// Marks a dot or an overwritten operation as retried.
const AGAIN: u8 = 1;
/// Marks a sibling that has an expiry.
const EXPIRES: u8 = 1 << 1;
/// The encoded sizes of a dot and of an operation id.
const DOT_BYTES: usize = 40;
const OP_BYTES: usize = 32;
/// The approximate size of a record's map without its lists.
const NAMES_BYTES: usize = 64;

#[derive(Serialize, Deserialize)]
struct WireRecord<'a> {
    base: Stamp,
    #[serde(borrow, with = "serde_bytes")]
    vector: &'a [u8],
    #[serde(
        borrow,
        default,
        with = "serde_bytes",
        skip_serializing_if = "<[u8]>::is_empty"
    )]
    siblings: &'a [u8],
    #[serde(
        borrow,
        default,
        with = "serde_bytes",
        skip_serializing_if = "<[u8]>::is_empty"
    )]
    past: &'a [u8],
}

fn put_dot(bytes: &mut Vec<u8>, actor: &Actor, stamp: Stamp) {
    bytes.put_u64(actor.node.0);
    bytes.put_slice(&actor.incarnation.0);
    bytes.put_u64(actor.tenure);
    bytes.put_u64(stamp.0);
}

fn put_op(bytes: &mut Vec<u8>, flags: u8, op: &OpId) {
    bytes.put_u8(flags);
    bytes.put_slice(&op.client.0);
    bytes.put_u64(op.sequence);
    bytes.put_u64(op.first_sent_ms);
}

fn again(again: bool) -> u8 {
    if again { AGAIN } else { 0 }
}

fn put_sibling(bytes: &mut Vec<u8>, sibling: &Sibling, value: &[u8]) {
    let Write {
        op,
        expires_at_ms,
        checksum,
        ..
    } = &sibling.write;
    let flags = if expires_at_ms.is_some() { EXPIRES } else { 0 };
    put_op(bytes, flags, op);
    if let Some(at_ms) = expires_at_ms {
        bytes.put_u64(*at_ms);
    }
    bytes.put_u64(*checksum);
    // The casts are safe: values have at most 64 MiB and `DOTS_MAX` dots.
    bytes.put_u32(value.len() as u32);
    bytes.put_slice(value);
    bytes.put_u16(sibling.dots.len() as u16);
    for sibling_dot in &sibling.dots {
        bytes.put_u8(again(sibling_dot.again));
        put_dot(bytes, &sibling_dot.dot.actor, sibling_dot.dot.stamp);
    }
}

fn truncated(error: TryGetError) -> DecodeError {
    DecodeError::Malformed(format!("the siblings record is truncated: {error}"))
}

fn take_incarnation(bytes: &mut &[u8]) -> Result<Incarnation, DecodeError> {
    let mut incarnation = [0; 16];
    bytes
        .try_copy_to_slice(&mut incarnation)
        .map_err(truncated)?;
    Ok(Incarnation(incarnation))
}

fn take_dot(bytes: &mut &[u8]) -> Result<Dot, DecodeError> {
    let actor = Actor {
        node: NodeId(bytes.try_get_u64().map_err(truncated)?),
        incarnation: take_incarnation(bytes)?,
        tenure: bytes.try_get_u64().map_err(truncated)?,
    };
    let stamp = Stamp(bytes.try_get_u64().map_err(truncated)?);
    Ok(Dot { actor, stamp })
}

/// Flags, of which only `known` may be set.
fn take_flags(bytes: &mut &[u8], known: u8) -> Result<u8, DecodeError> {
    let flags = bytes.try_get_u8().map_err(truncated)?;
    match flags & !known {
        0 => Ok(flags),
        _ => Err(DecodeError::Malformed(format!(
            "the siblings record has a part with unknown flags {flags:#010b}"
        ))),
    }
}

fn take_op(bytes: &mut &[u8], known: u8) -> Result<(u8, OpId), DecodeError> {
    let flags = take_flags(bytes, known)?;
    let op = OpId {
        client: take_incarnation(bytes)?,
        sequence: bytes.try_get_u64().map_err(truncated)?,
        first_sent_ms: bytes.try_get_u64().map_err(truncated)?,
    };
    Ok((flags, op))
}

fn take_sibling(bytes: &mut &[u8]) -> Result<Sibling, DecodeError> {
    let (flags, op) = take_op(bytes, EXPIRES)?;
    let expires_at_ms = match flags & EXPIRES {
        0 => None,
        _ => Some(bytes.try_get_u64().map_err(truncated)?),
    };
    let checksum = bytes.try_get_u64().map_err(truncated)?;
    let length = bytes.try_get_u32().map_err(truncated)? as usize;
    let Some((value, rest)) = bytes.split_at_checked(length) else {
        let requested = length;
        let available = bytes.len();
        return Err(truncated(TryGetError {
            requested,
            available,
        }));
    };
    *bytes = rest;
    let dots = usize::from(bytes.try_get_u16().map_err(truncated)?);
    codec::no_more("dots", dots, DOTS_MAX)?;
    let mut sibling_dots = Vec::with_capacity(dots.min(bytes.len() / DOT_BYTES));
    for _ in 0..dots {
        let again = take_flags(bytes, AGAIN)? != 0;
        let dot = take_dot(bytes)?;
        sibling_dots.push(SiblingDot { dot, again });
    }
    sibling_dots.sort_unstable();
    sibling_dots.dedup();
    let write = Write {
        op,
        value: Bytes::copy_from_slice(value),
        expires_at_ms,
        checksum,
    };
    Ok(Sibling {
        write,
        dots: sibling_dots,
    })
}

/// Builds a map from decoded entries, which are normally sorted. Others are sorted first, because
/// inserting tens of thousands in reverse would take seconds. For a duplicate key, the highest
/// value wins.
fn sorted_map<K: Ord, V: Ord>(mut read: Vec<(K, V)>) -> LiteMap<K, V> {
    if read.windows(2).all(|pair| pair[0].0 < pair[1].0) {
        return LiteMap::from_sorted_store_unchecked(read);
    }
    read.sort_unstable();
    read.into_iter().collect()
}

fn checksum(bucket: u32, key: &[u8], body: &[u8]) -> u64 {
    let mut bytes = smallvec::SmallVec::<u8, 256>::new();
    bytes.extend_from_slice_copy(&bucket.to_be_bytes());
    bytes.extend_from_slice_copy(&xxh3_64(body).to_be_bytes());
    bytes.extend_from_slice_copy(key);
    xxh3_64(&bytes)
}

/// The values to encode.
enum Values<'a> {
    All,
    None,
    AllBut(&'a OpId),
}

/// Verifies a sealed record's format and checksum, and returns its body.
///
/// # Errors
/// If it is corrupt, belongs to another key, or has a newer format.
pub fn check_seal<'a>(bucket: u32, key: &[u8], bytes: &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let malformed = |why: String| Err(DecodeError::Malformed(why));
    let Some((seal, body)) = bytes.split_at_checked(SEAL_BYTES) else {
        return malformed("the siblings record is truncated".into());
    };
    if seal[0] != FORMAT {
        let why = format!(
            "the siblings record has format {}; this version supports format {FORMAT}",
            seal[0]
        );
        return malformed(why);
    }
    if seal[1..] != checksum(bucket, key, body).to_be_bytes() {
        let why = "the siblings record or context is corrupt, or belongs to another key";
        return malformed(why.into());
    }
    Ok(body)
}

impl Siblings {
    /// Encodes the record with a checksum that binds it to this bucket and key.
    pub fn seal(&self, bucket: u32, key: &[u8]) -> Bytes {
        self.seal_values(bucket, key, &Values::All)
    }

    /// Like [`Siblings::seal`], without any value.
    pub fn seal_bare(&self, bucket: u32, key: &[u8]) -> Bytes {
        self.seal_values(bucket, key, &Values::None)
    }

    /// Like [`Siblings::seal`], without the value of `op`, which the recipient already has.
    pub fn seal_without(&self, bucket: u32, key: &[u8], op: &OpId) -> Bytes {
        self.seal_values(bucket, key, &Values::AllBut(op))
    }

    fn seal_values(&self, bucket: u32, key: &[u8], values: &Values<'_>) -> Bytes {
        let mut bytes = self.encode_with(&[0; SEAL_BYTES], values, true);
        let checksum = checksum(bucket, key, &bytes[SEAL_BYTES..]);
        bytes[0] = FORMAT;
        bytes[1..SEAL_BYTES].copy_from_slice(&checksum.to_be_bytes());
        bytes.into()
    }

    /// Whether the record is within the limits of [`Siblings::decode`].
    pub fn fits(&self) -> bool {
        let dots = self.iter().all(|sibling| sibling.dots.len() <= DOTS_MAX);
        let siblings = self.siblings.len() <= SIBLINGS_MERGED_MAX;
        self.vector.len() <= ACTORS_MAX && siblings && dots && self.past.len() <= PAST_WIRE_MAX
    }

    /// The approximate encoded size, in bytes.
    pub fn wire_bytes(&self) -> usize {
        self.bare_bytes() + self.value_bytes()
    }

    /// The approximate encoded size without values.
    fn bare_bytes(&self) -> usize {
        let dots: usize = self.iter().map(|sibling| sibling.dots.len()).sum();
        let dots = (self.vector.len() + dots) * DOT_BYTES;
        let operations = 2 * self.siblings.len() + self.past.len();
        NAMES_BYTES + dots + operations * (1 + OP_BYTES)
    }

    /// Verifies and decodes the output of [`Siblings::seal`].
    ///
    /// # Errors
    /// As for [`check_seal`] and [`Siblings::decode`].
    pub fn unseal(bucket: u32, key: &[u8], bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(check_seal(bucket, key, bytes)?)
    }

    /// Encodes the record without a checksum.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_behind(&[])
    }

    /// Encodes the record after the prefix `head`.
    pub fn encode_behind(&self, head: &[u8]) -> Vec<u8> {
        self.encode_with(head, &Values::All, true)
    }

    /// Encodes the record without values.
    pub fn encode_bare(&self) -> Vec<u8> {
        self.encode_bare_behind(&[])
    }

    /// Encodes the record without values, after the prefix `head`.
    pub fn encode_bare_behind(&self, head: &[u8]) -> Vec<u8> {
        self.encode_with(head, &Values::None, true)
    }

    /// Encodes the record without values and without `past`.
    pub(super) fn encode_for_fingerprint(&self) -> Vec<u8> {
        self.encode_with(&[], &Values::None, false)
    }

    /// Encodes the record after `head`, with spare capacity for a trailing checksum.
    fn encode_with(&self, head: &[u8], values: &Values<'_>, past: bool) -> Vec<u8> {
        fn value<'a>(sibling: &'a Sibling, values: &Values<'_>) -> &'a [u8] {
            match values {
                Values::All => &sibling.write.value,
                Values::AllBut(op) if **op != sibling.write.op => &sibling.write.value,
                Values::AllBut(_) | Values::None => &[],
            }
        }
        let value_bytes: usize = self.iter().map(|one| value(one, values).len()).sum();
        // The three lists share one buffer.
        let mut lists = Vec::with_capacity(self.bare_bytes() + value_bytes);
        for (actor, stamp) in &self.vector {
            put_dot(&mut lists, actor, *stamp);
        }
        let siblings_at = lists.len();
        for sibling in self.siblings.values() {
            put_sibling(&mut lists, sibling, value(sibling, values));
        }
        let past_at = lists.len();
        if past {
            let mut operations = OpList::default();
            for (op, past) in &self.past {
                operations.put(&mut lists, again(past.again), op);
            }
        }
        let mut bytes = Vec::with_capacity(head.len() + NAMES_BYTES + lists.len());
        bytes.extend_from_slice(head);
        let record = WireRecord {
            base: self.base,
            vector: &lists[..siblings_at],
            siblings: &lists[siblings_at..past_at],
            past: &lists[past_at..],
        };
        codec::encode_behind(&mut bytes, &record);
        bytes
    }

    /// Decodes a record. Unsorted entries are sorted, and duplicate dots are dropped.
    ///
    /// # Errors
    /// If it is malformed, exceeds a limit, lists a sibling twice or also as overwritten, or has a
    /// sibling with a dot that the record does not cover.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let WireRecord {
            base,
            mut vector,
            mut siblings,
            mut past,
        } = codec::decode(bytes)?;
        codec::no_more("actors", vector.len() / DOT_BYTES, ACTORS_MAX)?;
        let mut record = Self {
            base,
            ..Self::default()
        };
        let mut known = Vec::with_capacity(vector.len() / DOT_BYTES);
        while !vector.is_empty() {
            let Dot { actor, stamp } = take_dot(&mut vector)?;
            if stamp > base {
                known.push((actor, stamp));
            }
        }
        record.vector = sorted_map(known);
        let mut operations = OpList::default();
        // A typical entry has about five bytes.
        let mut overwritten = Vec::with_capacity((past.len() / 4).min(PAST_MAX));
        while !past.is_empty() {
            let count = overwritten.len() + 1;
            codec::no_more("overwritten operations", count, PAST_WIRE_MAX)?;
            let taken = operations.take(&mut past, AGAIN);
            let (flags, op) = taken
                .map_err(|error: InvalidEncoding| DecodeError::Malformed(error.to_string()))?;
            let again = flags != 0;
            overwritten.push((op, Past { again }));
        }
        record.past = sorted_map(overwritten);
        let mut live = Vec::new();
        while !siblings.is_empty() {
            codec::no_more("siblings", live.len() + 1, SIBLINGS_MERGED_MAX)?;
            let sibling = take_sibling(&mut siblings)?;
            record.check(&sibling)?;
            live.push((sibling.write.op, sibling));
        }
        // Sort once, as in `sorted_map`.
        live.sort_unstable_by_key(|(op, _)| *op);
        if live.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(duplicate_operation());
        }
        record.siblings = LiteMap::from_sorted_store_unchecked(live);
        Ok(record)
    }

    /// The earliest expiry of the values in a record's bytes, without building the record.
    ///
    /// # Errors
    /// If the values are malformed.
    pub fn first_expiry_ms(bytes: &[u8]) -> Result<Option<u64>, DecodeError> {
        let WireRecord { mut siblings, .. } = codec::decode(bytes)?;
        let mut first_ms = None;
        while !siblings.is_empty() {
            let expiry_ms = take_sibling(&mut siblings)?.write.expires_at_ms;
            first_ms = expiry_ms.into_iter().chain(first_ms).min();
        }
        Ok(first_ms)
    }

    /// Checks a sibling against the rest of the record.
    fn check(&self, sibling: &Sibling) -> Result<(), DecodeError> {
        let dots = &sibling.dots;
        if dots.is_empty() || dots.iter().any(|m| !self.knows(&m.dot)) {
            let why = "a sibling has no dot, or a dot outside the record's version vector";
            return Err(DecodeError::Malformed(why.into()));
        }
        if self.past.contains_key(&sibling.write.op) {
            Err(duplicate_operation())
        } else {
            Ok(())
        }
    }
}

fn duplicate_operation() -> DecodeError {
    DecodeError::Malformed("the siblings record lists an operation twice".into())
}
