//! The reply of `GET /v1/top`: the load, and the hottest and largest keys, in one node's sample.

use crate::bounded;
use crate::ids::NodeId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most keys in each list.
pub const KEYS_MAX: usize = 100;
/// Names of buckets and certificates are cut after this many characters.
pub const NAME_CHARS_MAX: usize = 256;
/// In a ranking, an operation counts as this many bytes.
const OPERATION_BYTES: u64 = 1 << 10;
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
    /// The busiest buckets, in descending order.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub buckets: Vec<RequestLoad>,
    /// The busiest clients likewise, by the names in their certificates.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<RequestLoad>,
    /// The largest groups, in descending order. Each has its name as `key`, the size of its keys
    /// and values as `bytes`, and no request counts.
    #[serde(deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<KeyUsage>,
    /// Whether `groups` may lack a large group, or understate its size.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub are_groups_sampled: bool,
}

/// The clients' requests for one bucket, or with one certificate, during a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RequestLoad {
    /// The name of the bucket or the certificate.
    pub name: String,
    /// The reads of keys and of pages.
    pub reads: u64,
    /// The writes. Each phase of a strong write counts.
    pub writes: u64,
    /// The size of the requests and their replies.
    pub bytes: u64,
    /// The time from arrival to answer, added up over the operations, in microseconds.
    pub waited_us: u64,
    /// The longest such time.
    pub longest_us: u64,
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

impl RequestLoad {
    /// Adds another's figures.
    pub fn absorb(&mut self, other: &Self) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.waited_us = self.waited_us.saturating_add(other.waited_us);
        self.longest_us = self.longest_us.max(other.longest_us);
    }

    /// A measure of the work, by which loads are ranked.
    pub fn cost(&self) -> u64 {
        let operations = self.reads.saturating_add(self.writes);
        operations.saturating_mul(OPERATION_BYTES).max(self.bytes)
    }
}
