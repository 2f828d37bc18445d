//! The operations with which a read-only client has a replica write in its place.
//!
//! A quorum read repairs stale replicas, and a strong read may run a Paxos round. A client that may
//! only read cannot be trusted with either, because it could send any record. It names the key
//! instead, and every record that is written comes from another node.

use crate::bounded;
use crate::ids::NodeId;
use crate::limits::KEY_REPLICAS_MAX;
use crate::message::is_false;
use crate::record::Version;
use crate::register::Head;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Asks a replica to merge the records that other nodes have for a key in an `lww` or `siblings`
/// bucket. The answer is that of a repair write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    /// The bucket's number.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The nodes to read from. The replica refuses unless each of them returns a record.
    #[serde(deserialize_with = "bounded::list::<KEY_REPLICAS_MAX, _, _>")]
    pub from: Vec<NodeId>,
    /// The `lww` version that the client has read. The sources may have replaced it since, so the
    /// answer says whether the replica has ever stored this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
}

/// Asks a replica to read a strong key linearizably, with a Paxos round if that is needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The bucket's number.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Leave the value out of the answer.
    #[serde(default, skip_serializing_if = "is_false")]
    pub head_only: bool,
}

/// The state of a strong key that a quorum has agreed on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// The register's header, or `None` if the key was never written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Head>,
    /// The value, if there is one and it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Bytes>,
}
