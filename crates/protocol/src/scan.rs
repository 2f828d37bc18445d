//! Paged scans of a token range, in storage key order.

use crate::batch::{FoundMany, Keys};
use crate::hash::KeyHash;
use crate::record::Head;
use crate::timestamp::Stamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Requests a page of one bucket's keys in a token range that lies within one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scan {
    /// Number of the bucket.
    pub bucket: u32,
    /// The first position of the token range.
    pub from: KeyHash,
    /// The last position of the token range.
    pub until: KeyHash,
    /// Start after this storage key. Empty: at the start of the range.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub after: Bytes,
    /// Most entries in the page, at least 1.
    pub entries_max: u32,
    /// Most bytes of keys and values in the page. The first entry may exceed it.
    pub bytes_max: u32,
    /// For a longer value, return only the header. 0 returns only headers.
    #[serde(default)]
    pub value_bytes_max: u32,
    /// Only keys that start with this.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub prefix: Bytes,
    /// Read in descending order, from before `after`. Only for a range of one position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reverse: bool,
    /// Answer in [`Page::reads`]. Clients of 0.8.0 omit it below feature level 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_reads: bool,
}

/// One page of a scan: everything from the requested position to `reached`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The records of an `lww` bucket in storage key order, including tombstones and expired ones.
    pub entries: Vec<PageEntry>,
    /// The storage key at which the page ends, which may belong to another bucket. `None`: at the
    /// end of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Bytes>,
    /// The keys of a `siblings` or `strong` bucket, in storage key order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<PageKey>,
    /// Keys that were deleted at or below this timestamp may be missing from the page.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub floor: Stamp,
    /// Replaces `entries` and `keys` if the scan asks for it. `None` if the page has no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<Box<PageReads>>,
}

/// The keys of a page in any mode, each with the answer to a read of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PageReads {
    /// The keys for which something is stored, in the order of the scan.
    pub keys: Keys,
    /// An answer for each key. Only a corrupt record is refused.
    pub found: FoundMany,
}

/// A record in a page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PageEntry {
    /// The key.
    pub key: Bytes,
    /// The record header.
    pub head: Head,
    /// The value, if there is one and it is short enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Bytes>,
}

/// A `siblings` or `strong` key in a page. One replica's record does not determine its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageKey {
    /// The key.
    pub key: Bytes,
    /// If the replica has no value, a digest of its state, to compare with other replicas. `None`
    /// if it has a value or a round is in progress, so the key must be read individually.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent: Option<u64>,
}

fn is_zero(stamp: &Stamp) -> bool {
    stamp.0 == 0
}
