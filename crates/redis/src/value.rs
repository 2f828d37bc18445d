//! How strings and hashes are stored.
//!
//! A string is stored as it is, so native clients see the same value. A hash is a 16-byte marker,
//! the byte `h` and a MessagePack map of binary strings. A string that starts with the marker is
//! escaped with the marker and the byte `s`. Stored data depends on this format.

use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;

/// The largest stored hash. Every change of a field rewrites all of it.
pub const HASH_BYTES_MAX: usize = 1 << 20;

pub fn encode_string(string: Bytes) -> Bytes {
    if !string.starts_with(MARKER) {
        return string;
    }
    [MARKER, &[STRING], &string].concat().into()
}

/// `None` if the result would exceed [`HASH_BYTES_MAX`].
pub fn encode_hash(fields: impl IntoIterator<Item = (Bytes, Bytes)>) -> Option<Bytes> {
    let mut hash = Hash::default();
    hash.insert_all(&Vec::from_iter(fields))?;
    Some(hash.encode())
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Value {
    String(Bytes),
    Hash(Hash),
}

impl Value {
    /// Native clients can store any bytes, so a malformed value is a string.
    pub(crate) fn decode(stored: Bytes) -> Self {
        let body = || stored.slice(MARKER.len() + 1..);
        let decoded = match stored.strip_prefix(MARKER) {
            Some([STRING, rest @ ..]) if rest.starts_with(MARKER) => Some(Self::String(body())),
            Some([HASH, ..]) if stored.len() <= HASH_BYTES_MAX => {
                Hash::decode(body()).map(Self::Hash)
            }
            _ => None,
        };
        decoded.unwrap_or(Self::String(stored))
    }

    pub(crate) fn encode(self) -> Bytes {
        match self {
            Self::String(string) => encode_string(string),
            Self::Hash(hash) => hash.encode(),
        }
    }
}

/// Fields keep their insertion order, as in Redis's small hashes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hash {
    /// Each value with its rank in that order.
    fields: BTreeMap<Bytes, (usize, Bytes)>,
    next_rank: usize,
    /// The encoded size of the fields and values.
    bytes: usize,
}

impl Hash {
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&Bytes> {
        self.fields.get(field).map(|(_, value)| value)
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let mut ranked = Vec::from_iter(&self.fields);
        ranked.sort_unstable_by_key(|(_, (rank, _))| *rank);
        ranked.into_iter().map(|(field, (_, value))| (field, value))
    }

    /// Returns the number of new fields. `None`: the hash would be too large, and is unchanged.
    pub(crate) fn insert_all(&mut self, pairs: &[(Bytes, Bytes)]) -> Option<usize> {
        let mut latest = BTreeMap::new();
        let mut bytes = HEADER_BYTES + self.bytes;
        for (field, value) in pairs {
            let old = latest.insert(&field[..], value).or_else(|| self.get(field));
            bytes += pair_bytes(field, value);
            bytes -= old.map_or(0, |old| pair_bytes(field, old));
        }
        if bytes > HASH_BYTES_MAX {
            return None;
        }
        let before = self.len();
        for (field, value) in pairs {
            self.insert(field.clone(), value.clone());
        }
        Some(self.len() - before)
    }

    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let Some((_, value)) = self.fields.remove(field) else {
            return false;
        };
        self.bytes -= pair_bytes(field, &value);
        true
    }

    fn insert(&mut self, field: Bytes, value: Bytes) {
        self.bytes += pair_bytes(&field, &value);
        if let Some((_, old)) = self.fields.get_mut(&field) {
            self.bytes -= pair_bytes(&field, old);
            *old = value;
        } else {
            self.fields.insert(field, (self.next_rank, value));
            self.next_rank += 1;
        }
    }

    fn encode(&self) -> Bytes {
        let mut stored = Vec::with_capacity(HEADER_BYTES + self.bytes);
        stored.put_slice(MARKER);
        stored.put_slice(&[HASH, MAP_32]);
        stored.put_u32(self.len() as u32);
        for item in self.pairs().flat_map(|(field, value)| [field, value]) {
            let width = length_bytes(item);
            stored.put_u8(BIN_8 + width.ilog2() as u8);
            stored.put_uint(item.len() as u64, width);
            stored.put_slice(item);
        }
        stored.into()
    }

    fn decode(mut body: Bytes) -> Option<Self> {
        body.try_get_u8().ok().filter(|tag| *tag == MAP_32)?;
        let mut hash = Self::default();
        for _ in 0..body.try_get_u32().ok()? {
            hash.insert(take_binary(&mut body)?, take_binary(&mut body)?);
        }
        (body.is_empty() && !hash.is_empty()).then_some(hash)
    }
}

fn take_binary(body: &mut Bytes) -> Option<Bytes> {
    let tag = body
        .try_get_u8()
        .ok()
        .filter(|tag| (BIN_8..=BIN_32).contains(tag))?;
    let length = body.try_get_uint(1 << (tag - BIN_8)).ok()? as usize;
    (length <= body.len()).then(|| body.split_to(length))
}

fn length_bytes(item: &[u8]) -> usize {
    match item.len() {
        0..=0xff => 1,
        0x100..=0xffff => 2,
        _ => 4,
    }
}

fn pair_bytes(field: &[u8], value: &[u8]) -> usize {
    2 + length_bytes(field) + field.len() + length_bytes(value) + value.len()
}

/// Neither UTF-8 nor MessagePack starts with 0xc1.
const MARKER: &[u8] = b"\xc1annulet.redis\x00\x01";
const STRING: u8 = b's';
const HASH: u8 = b'h';
const MAP_32: u8 = 0xdf;
const BIN_8: u8 = 0xc4;
const BIN_32: u8 = 0xc6;
const HEADER_BYTES: usize = MARKER.len() + 6;

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] =
        b"\xc1annulet.redis\x00\x01h\xdf\0\0\0\x02\xc4\x01b\xc4\x011\xc4\x01a\xc4\0";

    #[test]
    fn the_stored_format_is_fixed() {
        let pairs = [("b", "0"), ("a", ""), ("b", "1")].map(|(f, v)| (f.into(), v.into()));
        assert_eq!(encode_hash(pairs).unwrap(), STORED);
        assert_eq!(Value::decode(STORED.into()).encode(), STORED);
        assert_eq!(encode_string("plain".into()), "plain");
        assert_eq!(
            encode_string(MARKER.into()),
            [MARKER, b"s", MARKER].concat()
        );
    }

    #[test]
    fn strings_that_resemble_a_hash_stay_strings() {
        for end in 0..=STORED.len() {
            let bytes = Bytes::from(&STORED[..end]);
            let string = Value::String(bytes.clone());
            assert_eq!(Value::decode(encode_string(bytes.clone())), string);
            assert_eq!(Value::decode(bytes) == string, end < STORED.len());
        }
    }

    #[test]
    fn the_size_limit_of_a_hash_is_exact() {
        let encode = |length| encode_hash([(vec![1; 256].into(), vec![2; length].into())]);
        let longest = HASH_BYTES_MAX - HEADER_BYTES - 259 - 5;
        let stored = encode(longest).unwrap();
        assert_eq!(stored.len(), HASH_BYTES_MAX);
        assert!(matches!(Value::decode(stored), Value::Hash(_)));
        assert_eq!(encode(longest + 1), None);
    }
}
