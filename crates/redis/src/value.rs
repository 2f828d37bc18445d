//! How strings, hashes and sets are stored.
//!
//! A string is stored as it is, so native clients see the same value. A hash is a 16-byte marker,
//! the byte `h` and a MessagePack map of binary strings. A set is the marker, the byte `m` and an
//! array of them. A string that starts with the marker is escaped with the marker and the byte `s`.
//! Stored data depends on this format.

mod collection;
#[cfg(test)]
mod tests;

pub(crate) use self::collection::Collection;
pub use self::collection::{Encoder, Kind};
use bytes::Bytes;

pub fn encode_string(string: Bytes) -> Bytes {
    if !string.starts_with(MARKER) {
        return string;
    }
    [MARKER, &[STRING], &string].concat().into()
}

/// Whether a stored value starts like a hash or a set.
pub fn is_collection(stored: &[u8]) -> bool {
    Kind::of(stored).is_some()
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    String(Bytes),
    Collection(Collection),
}

impl Value {
    /// Native clients can store any bytes, so a malformed value is a string. `seed` keeps users
    /// from choosing fields that collide.
    pub(crate) fn decode(stored: Bytes, seed: u64) -> Self {
        if let Some([STRING, rest @ ..]) = stored.strip_prefix(MARKER)
            && rest.starts_with(MARKER)
        {
            return Self::String(stored.slice(MARKER.len() + 1..));
        }
        Collection::decode(&stored, seed).map_or(Self::String(stored), Self::Collection)
    }

    pub(crate) fn encode(self) -> Bytes {
        match self {
            Self::String(string) => encode_string(string),
            Self::Collection(collection) => collection.encode(),
        }
    }
}

/// Neither UTF-8 nor MessagePack starts with 0xc1.
const MARKER: &[u8] = b"\xc1annulet.redis\x00\x01";
const STRING: u8 = b's';
