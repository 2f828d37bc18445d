//! Session tokens, which carry the versions that a session has seen to another process, so that it
//! never reads anything older.

use crate::ballot::Ballot;
use crate::bounded;
use crate::codec::{self, DecodeError};
use crate::hash::{KeyHash, KeyId};
use crate::ids::ClusterId;
use crate::limits::KEY_BYTES_MAX;
use crate::record::Version;
use crate::siblings::Siblings;
use crate::timestamp::Stamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Most keys that a session remembers.
pub const SESSION_KEYS_MAX: usize = 4_096;
/// Longest token in bytes (64 KiB).
pub const TOKEN_BYTES_MAX: usize = 64 << 10;
/// The most bytes that an entry's key adds to a token, beside its own.
pub const KEY_OVERHEAD_BYTES: usize = 7;
/// First byte of a token.
const FORMAT: u8 = 1;

/// The newest state of a key that a session has read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// The version of an `lww` record.
    Version(Version),
    /// The version of a strong register.
    Register(Ballot),
    /// A siblings record without its values. A version vector alone would not show a delete, which
    /// creates no dot.
    Siblings(Siblings),
}

/// A session's entry for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The key's identity.
    pub id: KeyId,
    /// The key's position, if its bucket has groups and a majority may lack the state.
    pub group: Option<KeyHash>,
    /// The key itself, if the entry has a position and the token has room for it.
    pub key: Option<Bytes>,
    /// The bucket's number, if the token states it.
    pub bucket: Option<u32>,
    /// The newest state seen.
    pub known: Known,
}

/// A decoded session token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The session's cluster.
    pub cluster: ClusterId,
    /// Some keys are omitted. A majority of their replicas has the versions that were seen.
    pub overflowed: bool,
    /// The time that the exporting client's clock had reached. Every value that it saw as expired
    /// had expired by then. Zero if the token does not state it.
    pub reached: Stamp,
    /// The keys, most recently used first.
    pub entries: Vec<Seen>,
}

#[derive(Serialize, Deserialize)]
struct WireToken {
    cluster: ClusterId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    overflowed: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    reached: Stamp,
    #[serde(deserialize_with = "bounded::list::<SESSION_KEYS_MAX, _, _>")]
    entries: Vec<WireEntry>,
}

#[derive(Serialize, Deserialize)]
struct WireEntry {
    hash: KeyId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<KeyHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<Bytes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bucket: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    register: Option<Ballot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    siblings: Option<Bytes>,
}

fn is_zero(stamp: &Stamp) -> bool {
    *stamp == Stamp::default()
}

impl Token {
    /// Encodes the token.
    pub fn encode(&self) -> Bytes {
        let entry = |seen: &Seen| {
            let mut entry = WireEntry {
                hash: seen.id,
                group: seen.group,
                key: seen.key.clone(),
                bucket: seen.bucket,
                version: None,
                register: None,
                siblings: None,
            };
            match &seen.known {
                Known::Version(version) => entry.version = Some(*version),
                Known::Register(ballot) => entry.register = Some(*ballot),
                Known::Siblings(record) => entry.siblings = Some(record.encode_bare().into()),
            }
            entry
        };
        let body = codec::encode(&WireToken {
            cluster: self.cluster,
            overflowed: self.overflowed,
            reached: self.reached,
            entries: self.entries.iter().map(entry).collect(),
        });
        [&[FORMAT], &body[..]].concat().into()
    }

    /// Decodes a token.
    ///
    /// # Errors
    /// If it is malformed, exceeds a limit, or has a newer format.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let malformed = |why: String| DecodeError::Malformed(why);
        codec::no_more("bytes in a session token", bytes.len(), TOKEN_BYTES_MAX)?;
        let (format, body) = bytes
            .split_first()
            .ok_or_else(|| malformed("the session token is empty".into()))?;
        if *format != FORMAT {
            let why = format!(
                "the session token has format {format}; this version supports format {FORMAT}"
            );
            return Err(malformed(why));
        }
        let wire: WireToken = codec::decode(body)?;
        codec::no_more("keys", wire.entries.len(), SESSION_KEYS_MAX)?;
        let mut entries = Vec::with_capacity(wire.entries.len());
        for entry in wire.entries {
            let known = match (entry.version, entry.register, entry.siblings) {
                (Some(version), None, None) => Known::Version(version),
                (None, Some(ballot), None) => Known::Register(ballot),
                (None, None, Some(bytes)) => Known::Siblings(Siblings::decode(&bytes)?.bare()),
                _ => {
                    return Err(malformed(
                        "a key in the session token does not have exactly one version".into(),
                    ));
                }
            };
            let key_bytes = entry.key.as_ref().map_or(0, Bytes::len);
            codec::no_more("bytes in a key", key_bytes, KEY_BYTES_MAX)?;
            entries.push(Seen {
                id: entry.hash,
                group: entry.group,
                key: entry.key,
                bucket: entry.bucket,
                known,
            });
        }
        Ok(Self {
            cluster: wire.cluster,
            overflowed: wire.overflowed,
            reached: wire.reached,
            entries,
        })
    }
}
