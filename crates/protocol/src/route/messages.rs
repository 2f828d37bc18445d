//! The encoding and the limits of the routes' messages.

use crate::codec::{self, DecodeError, limit, no_more};
use crate::hints::HintsReport;
use crate::hints::quarantine::{HINTS_MAX, QuarantineReply, QuarantineRequest};
use crate::ids::{ClusterId, NodeId};
use crate::limits::{
    BUCKETS_MAX, EPOCHS_MAX, JOINT_MAX, KEY_BYTES_MAX, MEMBERS_MAX, REQUEST_OVERHEAD_BYTES,
    VALUE_BYTES_MAX, VOTERS_MAX,
};
use crate::members::{MemberReply, MemberRequest};
use crate::message::Heartbeat;
use crate::metadata::recovery::{RecoverOutcome, RecoverReply, RecoverRequest};
use crate::metadata::{
    BucketReply, BucketRequest, Deltas, EpochId, MetadataAnswer, MetadataQuestion, MetadataReply,
    MetadataRequest,
};
use crate::repair::status::{FullRepair, LISTED_MAX, RepairReport, RepairRequest};
use crate::status::{
    CORRUPT_MAX, CompactReply, PrepareStop, STOP_REASONS_MAX, StatusReport, StopReply,
};
use crate::survey::{ClusterSummary, SurveyReply, SurveyRequest, Topic};
use crate::top::{self, SAMPLE_MS_MAX, TopKeys};
use crate::watch::{self, ChangePoll, Notices};
use crate::workers::WORKERS_MAX;
use bytes::Bytes;
use std::str::FromStr;

/// The longest message about the metadata log, in bytes. It fits at least one record of any size.
pub const METADATA_BYTES_MAX: usize = 2 << 20;
/// The most keys in a question about recent reads.
pub const READS_KEYS_MAX: usize = 32_768;

/// The request or the reply of a route.
pub trait Message: Sized {
    /// The longest encoding, in bytes.
    const BYTES_MAX: usize = REQUEST_OVERHEAD_BYTES;
    /// Whether it is sent as the query of a request that has no body.
    const IS_QUERY: bool = false;

    /// Encodes the message.
    fn encode(&self) -> Vec<u8>;

    /// Decodes a message.
    ///
    /// # Errors
    /// If it is malformed or exceeds a limit.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;

    /// The cluster that a request is for, if it says so.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// The node that a request is for, or that a reply is from, if it says so.
    fn node(&self) -> Option<NodeId> {
        None
    }
}

/// Implements [`Message`] for MessagePack bodies. `cluster` and `node` name fields.
macro_rules! bodies {
    ($($message:ty {
        $(bytes: $bytes:expr,)?
        $(cluster: $cluster:ident,)?
        $(node: $node:ident,)?
        $(check: |$decoded:ident| $check:expr,)?
    })+) => {$(
        impl Message for $message {
            $(const BYTES_MAX: usize = $bytes;)?

            fn encode(&self) -> Vec<u8> {
                codec::encode(self)
            }
            fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
                limit("bytes", bytes.len(), Self::BYTES_MAX)?;
                let message: Self = codec::decode(bytes)?;
                $(let $decoded = &message; $check?;)?
                Ok(message)
            }
            $(fn cluster(&self) -> Option<ClusterId> { Some(self.$cluster) })?
            $(fn node(&self) -> Option<NodeId> { Some(self.$node) })?
        }
    )+};
}

bodies! {
    () {}
    Bytes { bytes: 8 * READS_KEYS_MAX + 8, }
    Heartbeat { cluster: cluster, }
    PrepareStop {}
    BucketRequest { cluster: cluster, }
    BucketReply {}
    MemberRequest { cluster: cluster, }
    MemberReply {}
    RecoverRequest { cluster: cluster, }
    RepairRequest { cluster: cluster, }
    FullRepair {}
    CompactReply { node: node, }
    // Every listed hint can have a key of maximum length.
    HintsReport { bytes: 16 << 20, node: node, }
    StatusReport {
        check: |report| no_more("copies", report.copies.len(), JOINT_MAX)
            .and(no_more("damaged", report.damaged.len(), CORRUPT_MAX)),
    }
    StopReply {
        node: node,
        check: |reply| no_more("reasons", reply.reasons.len(), STOP_REASONS_MAX),
    }
    RepairReport {
        node: node,
        check: |report| no_more("lags", report.lags.len(), LISTED_MAX)
            .and(no_more("purge delays", report.purge_delays.len(), LISTED_MAX))
            .and(no_more("workers", report.workers.len(), WORKERS_MAX))
            .and(no_more("buckets", report.buckets.len(), BUCKETS_MAX)),
    }
    QuarantineRequest {
        cluster: cluster,
        node: to,
        check: |request| no_more("hints", request.discard.len(), HINTS_MAX),
    }
    QuarantineReply {
        bytes: codec::request_bytes_max(VALUE_BYTES_MAX) + REQUEST_OVERHEAD_BYTES,
        check: |reply| no_more("hints", reply.hints.len(), HINTS_MAX),
    }
    TopKeys {
        bytes: 3 * top::KEYS_MAX * (KEY_BYTES_MAX + 4 * top::NAME_CHARS_MAX)
            + REQUEST_OVERHEAD_BYTES,
        node: node,
        check: |keys| no_more("keys", keys.hottest.len().max(keys.largest.len()), top::KEYS_MAX)
            .and(no_more("names", keys.buckets.len().max(keys.certificates.len()), top::KEYS_MAX))
            .and(no_more("groups", keys.groups.len(), top::KEYS_MAX)),
    }
    ChangePoll {
        bytes: watch::MESSAGE_BYTES_MAX,
        cluster: cluster,
        check: |poll| no_more("keys", poll.keys.len(), watch::KEYS_MAX),
    }
    Notices {
        bytes: watch::REPLY_BYTES_MAX,
        check: |notices| no_more("keys", notices.keys.len(), watch::CHANGES_MAX),
    }
    MetadataRequest {
        bytes: METADATA_BYTES_MAX,
        cluster: cluster,
        check: |request| match &request.question {
            MetadataQuestion::Offer(offer) => no_more("records", offer.records.len(), EPOCHS_MAX),
            _ => Ok(()),
        },
    }
    MetadataReply {
        bytes: METADATA_BYTES_MAX,
        node: node,
        check: |reply| match &reply.answer {
            MetadataAnswer::LogPosition(head) => no_more("records", head.records.len(), EPOCHS_MAX),
            _ => Ok(()),
        },
    }
    Deltas {
        bytes: METADATA_BYTES_MAX,
        check: |deltas| no_more("records", deltas.records.len(), EPOCHS_MAX),
    }
    // It has an entry for every node.
    RecoverReply { bytes: 32 << 20, check: |reply| check_recovery(reply), }
    SurveyRequest {
        cluster: cluster,
        node: to,
        check: |request| match &request.topic {
            Topic::Copies(list) => no_more("nodes", list.nodes.len(), MEMBERS_MAX),
            _ => Ok(()),
        },
    }
    SurveyReply { bytes: 32 << 20, check: |reply| reply.check(), }
    ClusterSummary { bytes: 32 << 20, check: |summary| summary.check(), }
}

fn check_recovery(reply: &RecoverReply) -> Result<(), DecodeError> {
    no_more("members", reply.members.len(), MEMBERS_MAX)?;
    let forced = match &reply.outcome {
        RecoverOutcome::Possible(forced)
        | RecoverOutcome::Done(forced)
        | RecoverOutcome::Unsettled(forced) => forced.keepers.len(),
        RecoverOutcome::Refused(_) | RecoverOutcome::Interrupted(_) | RecoverOutcome::Unknown => 0,
    };
    no_more("keepers", reply.keepers.len().max(forced), VOTERS_MAX)
}

/// A request without a query or a body.
#[derive(Clone, Copy, Debug)]
pub struct Empty;

impl Message for Empty {
    const IS_QUERY: bool = true;

    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

/// The duration of a sample of keys.
#[derive(Clone, Copy, Debug)]
pub struct TopSample {
    /// From 1 to [`SAMPLE_MS_MAX`] milliseconds.
    pub ms: u64,
}

impl Message for TopSample {
    const IS_QUERY: bool = true;

    fn encode(&self) -> Vec<u8> {
        format!("ms={}", self.ms).into()
    }

    fn decode(query: &[u8]) -> Result<Self, DecodeError> {
        match parameter(query, "ms") {
            Ok(Some(ms @ 1..=SAMPLE_MS_MAX)) => Ok(Self { ms }),
            _ => Err(DecodeError::Malformed(format!(
                "the query must be `ms=N`, with N from 1 to {SAMPLE_MS_MAX}"
            ))),
        }
    }
}

/// A client's notice that it is about to delete many keys.
#[derive(Clone, Copy, Debug)]
pub struct Clearing {
    /// The bucket's number.
    pub bucket: u32,
    /// Whether it deletes only the keys with some prefix.
    pub has_prefix: bool,
}

impl Message for Clearing {
    const IS_QUERY: bool = true;

    fn encode(&self) -> Vec<u8> {
        format!("bucket={}&prefix={}", self.bucket, self.has_prefix).into()
    }

    fn decode(query: &[u8]) -> Result<Self, DecodeError> {
        let missing = || DecodeError::Malformed("the query needs `bucket`".into());
        Ok(Self {
            bucket: parameter(query, "bucket")?.ok_or_else(missing)?,
            has_prefix: parameter(query, "prefix")?.unwrap_or(false),
        })
    }
}

/// The epoch whose successors are wanted.
impl Message for EpochId {
    const IS_QUERY: bool = true;

    fn encode(&self) -> Vec<u8> {
        let (number, hash, generation) = (self.number, self.hash, self.generation);
        format!("after={number}&hash={hash}&generation={generation}").into()
    }

    fn decode(query: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            generation: parameter(query, "generation")?.unwrap_or_default(),
            number: parameter(query, "after")?.unwrap_or_default(),
            hash: parameter(query, "hash")?.unwrap_or_default(),
        })
    }
}

/// One parameter of a query. Unknown ones are ignored.
fn parameter<T: FromStr>(query: &[u8], name: &str) -> Result<Option<T>, DecodeError> {
    let query = String::from_utf8_lossy(query);
    let mut parts = query.split('&');
    let value = parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    let invalid = |_| DecodeError::Malformed(format!("the query has an invalid `{name}`"));
    value.map(|text| text.parse().map_err(invalid)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::EpochHash;

    #[test]
    fn an_epoch_is_read_from_the_query() {
        let after = |query: &str| EpochId::decode(query.as_bytes());
        let hash = EpochHash([0xab; 16]);
        let point = EpochId {
            number: 7,
            hash,
            generation: 0,
        };
        assert_eq!(after(&format!("after=7&hash={hash}")), Ok(point));
        assert_eq!(after(&format!("hash={hash}&more=1&after=7")), Ok(point));
        let later = EpochId {
            generation: 2,
            ..point
        };
        let query = format!("after=7&hash={hash}&generation=2");
        assert_eq!(later.encode(), query.as_bytes());
        assert_eq!(after(&query), Ok(later));
        assert_eq!(after(""), Ok(EpochId::default()));
        for bad in ["after=-1", "after=x", "hash=12", "after=", "generation=x"] {
            assert!(after(bad).is_err(), "{bad}");
        }
    }
}
