//! Messages that stream a token range, page by page, from its current replicas to its next ones.
//!
//! Entries travel byte for byte as the store holds them, including tombstones, expiries, dots,
//! ballots and promises. Each entry has its own checksums, which are verified before it is merged.

use crate::bounded;
use crate::hash::KeyHash;
use crate::ids::NodeId;
use crate::limits::PAGE_ENTRIES_MAX;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Asks a replica for all its data in a token range that lies within one joint partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamRange {
    /// The requester. It gets the keys that the source replicates now and it will replicate.
    pub node: NodeId,
    /// The epoch that set the joint configuration. A source with other lists refuses.
    pub since: u64,
    /// The first position of the token range.
    pub from: KeyHash,
    /// The last position of the token range.
    pub until: KeyHash,
    /// Start after this storage key. Empty: at the start of the range.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub after: Bytes,
    /// Stop at this storage key. Empty: at the end of the range.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub last: Bytes,
    /// The digest of the requester's data in that span. If it matches, no entries are sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
    /// The fingerprint of the requester's data in the whole partition. If it matches, the stream
    /// ends without entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<u64>,
    /// The page's size limit, in bytes. The first entry may exceed it.
    pub bytes_max: u32,
}

/// One page of a token range: all entries from the requested position to the page's end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Copied {
    /// In storage key order. Empty if the digest matched.
    #[serde(deserialize_with = "bounded::list::<{ PAGE_ENTRIES_MAX as usize }, _, _>")]
    pub entries: Vec<CopiedEntry>,
    /// The storage key at which the page ends. `None`: at the end of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Bytes>,
}

/// The stored data of one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopiedEntry {
    /// The storage key.
    pub key: Bytes,
    /// The stored bytes.
    pub entry: Bytes,
    /// A large value that is stored separately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Bytes>,
}

impl Copied {
    /// The total size of the entries, in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(CopiedEntry::bytes).sum()
    }
}

impl CopiedEntry {
    /// The size of the key and the stored data, in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.entry.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}
