//! Reading an arc of the ring in pages, in order of storage keys.

use crate::clock::Stamp;
use crate::hash::KeyHash;
use crate::record::Head;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Asks what is stored of a bucket in an arc that lies within one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scan {
    /// Number of the bucket.
    pub bucket: u32,
    /// First position of the arc.
    pub from: KeyHash,
    /// Last position of the arc.
    pub until: KeyHash,
    /// Only what comes after this storage key; empty: all of the arc.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub after: Bytes,
    /// Most entries to answer, at least 1.
    pub entries_max: u32,
    /// Most bytes of keys and values to answer; the first entry may have more.
    pub bytes_max: u32,
    /// Longest value to answer; of a longer one only the head comes. 0: heads only.
    #[serde(default)]
    pub value_bytes_max: u32,
    /// Only keys that start with this. Nodes of 0.1.0 ignore it, so clients filter again.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub prefix: Bytes,
}

/// A part of an arc: all there is from where it was asked up to where it ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// Of a bucket of mode `lww`, in order of storage keys; tombstones and what has expired among
    /// them.
    pub entries: Vec<PageEntry>,
    /// The storage key up to which the server has looked, which may be of another bucket; `None`:
    /// to the end of the arc.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Bytes>,
    /// Of a bucket of another mode, in order of storage keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<PageKey>,
    /// Keys that were deleted at or below this timestamp may be missing from the page.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub floor: Stamp,
}

/// What is stored under one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PageEntry {
    /// The key.
    pub key: Bytes,
    /// All but the value.
    pub head: Head,
    /// The value, where it is not too long and there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Bytes>,
}

/// A key of which more than one record of one owner decides what a reader is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageKey {
    /// The key.
    pub key: Bytes,
    /// The owner has no value for it: a number that owners tell that hold the same, and hardly any
    /// others. `None`: it has one, or a round is under way, and the key is to be read by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent: Option<u64>,
}

fn is_zero(stamp: &Stamp) -> bool {
    stamp.0 == 0
}
