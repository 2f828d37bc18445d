//! The reply of `GET /v1/top`: the hottest and the largest keys in one node's sample.

use crate::bounded;
use crate::codec::{self, DecodeError};
use crate::ids::NodeId;
use crate::limits::{KEY_BYTES_MAX, REQUEST_OVERHEAD_BYTES};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most keys in each list.
pub const KEYS_MAX: usize = 100;
/// The longest sample, in milliseconds.
pub const SAMPLE_MS_MAX: u64 = 10_000;

/// One node's hottest and largest keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopKeys {
    /// The node that took the sample.
    pub node: NodeId,
    /// The keys with the most requests, in descending order.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub hottest: Vec<KeyUsage>,
    /// The keys with the largest values, in descending order.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub largest: Vec<KeyUsage>,
    /// Whether `largest` covers every record of the node.
    pub is_complete: bool,
}

/// The load and the size of one key on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KeyUsage {
    /// The bucket's number.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// A lower bound of the reads during the sample.
    pub reads: u64,
    /// A lower bound of the writes during the sample.
    pub writes: u64,
    /// The length of the stored value, or of all siblings.
    pub bytes: u64,
}

impl TopKeys {
    /// Decodes a reply.
    ///
    /// # Errors
    /// If it is malformed or exceeds a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let most = 2 * KEYS_MAX * KEY_BYTES_MAX + REQUEST_OVERHEAD_BYTES;
        codec::limit("bytes", bytes.len(), most)?;
        let top: Self = codec::decode(bytes)?;
        codec::no_more("keys", top.hottest.len().max(top.largest.len()), KEYS_MAX)?;
        Ok(top)
    }
}
