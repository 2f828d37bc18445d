//! The messages of `POST /v1/hints/quarantine`, which reads and discards quarantined hints.

use crate::bounded;
use crate::ids::{ClusterId, NodeId};
use crate::record::{Record, Version};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most hints in a request or a reply.
pub const HINTS_MAX: usize = 128;
/// A page ends once it has this many bytes.
pub const PAGE_BYTES: usize = 256 << 10;

/// Discards some hints, lists a page of them, or both in that order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuarantineRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node that is asked. Another node at its address refuses.
    pub to: NodeId,
    /// The hints to discard. A hint that has changed, or is no longer quarantined, stays.
    #[serde(default, deserialize_with = "bounded::list::<HINTS_MAX, _, _>")]
    pub discard: Vec<HintId>,
    /// Lists the hints after this storage key, which is empty for the first page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub list_after: Option<Bytes>,
}

/// The reply to a [`QuarantineRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuarantineReply {
    /// The number of hints that were not discarded because they have changed.
    pub changed: u64,
    /// The page, in storage key order. It can be empty although more follow.
    #[serde(deserialize_with = "bounded::list::<HINTS_MAX, _, _>")]
    pub hints: Vec<QuarantinedHint>,
    /// The number of hints that the page omits because they are corrupt on disk.
    pub unreadable: u64,
    /// The `list_after` of the next page, if there may be one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Bytes>,
}

/// One state of a node's hint for a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintId {
    /// The storage key.
    pub key: Bytes,
    /// The version of the record. For siblings, it holds their newest timestamp and fingerprint.
    pub version: Version,
}

/// A quarantined hint with its values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuarantinedHint {
    /// Its key and version.
    pub id: HintId,
    /// The record, in an `lww` bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Record>,
    /// The checksummed record, in a `siblings` bucket.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub siblings: Bytes,
}
