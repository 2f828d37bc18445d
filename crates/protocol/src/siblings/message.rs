//! The messages of `siblings` buckets. Records and contexts travel as bytes with a checksum that
//! covers their key; see [`wire`](super::wire).

use super::Write;
use crate::bounded;
use crate::ids::{Incarnation, NodeId};
use crate::limits::KEY_REPLICAS_MAX;
use crate::message::Source;
use crate::timestamp::Stamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Stores a value under a new dot. The answer is the whole record, to send to the other replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AssignDot {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The writer's context. Empty for a blind write.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub context: Bytes,
    /// The value.
    pub write: Write,
    /// The write may have been sent to another node before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// The replicas for which to store a hint. Empty if the node is a replica itself.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<KEY_REPLICAS_MAX, _, _>"
    )]
    #[serde(rename = "owners")]
    pub replicas: Vec<NodeId>,
}

/// Merges a record, or a context, which deletes the siblings that it covers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Merge {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Whether this is a client write, a repair or a handoff.
    pub source: Source,
    /// The record.
    pub record: Bytes,
    /// The replicas for which to store a hint. Empty if the node is a replica itself.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<KEY_REPLICAS_MAX, _, _>"
    )]
    #[serde(rename = "owners")]
    pub replicas: Vec<NodeId>,
    /// Store a forwarding hint with it, as for [`Write::forward`](crate::message::Write::forward).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forward: bool,
}

/// Asks whether the node's record agrees with the sender's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Compare {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// [`Siblings::fingerprint`](super::Siblings::fingerprint) of the sender's record.
    pub fingerprint: u64,
}

/// Reports that every replica has the node's dots on a key up to `stamp`. Only nodes of 0.8.0
/// use it, and later ones only acknowledge it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replicated {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The incarnation of the node that assigned the dots.
    pub incarnation: Incarnation,
    /// The stamp of the dot.
    pub stamp: Stamp,
}

/// A siblings record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Found {
    /// The record.
    pub record: Bytes,
    /// Whether the values are omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bare: bool,
}

/// The value is stored, by this request or an earlier attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DotAssigned {
    /// The resulting record, without the value that came with the request.
    pub record: Bytes,
    /// The node does not list the write, so it needs no [`Replicated`]. Nodes of 0.8.0 do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unlisted: bool,
}
