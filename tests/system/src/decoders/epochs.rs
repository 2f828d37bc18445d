//! Checks for the decoders of the metadata log.

use super::messages::round_trip;
use annulet_protocol::limits::{
    BUCKET_CHANGES_MAX, EPOCH_BYTES_MAX, EPOCHS_MAX, MEMBERS_MAX, VOTERS_MAX,
};
use annulet_protocol::members::MemberReply;
use annulet_protocol::members::MemberRequest;
use annulet_protocol::metadata::BucketReply;
use annulet_protocol::metadata::BucketRequest;
use annulet_protocol::metadata::Deltas;
use annulet_protocol::metadata::MetadataReply;
use annulet_protocol::metadata::MetadataRequest;
use annulet_protocol::metadata::recovery::RecoverReply;
use annulet_protocol::metadata::recovery::RecoverRequest;
use annulet_protocol::metadata::{EpochRecord, MetadataAnswer, MetadataQuestion};
use annulet_protocol::route::METADATA_BYTES_MAX;
use annulet_protocol::route::Message as _;

pub(super) fn record(bytes: &[u8]) -> bool {
    let Ok(record) = EpochRecord::decode(bytes) else {
        return false;
    };
    assert!(bytes.len() <= EPOCH_BYTES_MAX);
    assert!(record.voters.len() <= VOTERS_MAX);
    assert!(record.buckets.len() <= BUCKET_CHANGES_MAX);
    assert_eq!(record.encode(), bytes, "the encoding must be canonical");
    assert_eq!(record.point().number, record.number);
    true
}

pub(super) fn request(bytes: &[u8]) -> bool {
    let Some(request) = round_trip(bytes, MetadataRequest::decode) else {
        return false;
    };
    assert!(bytes.len() <= METADATA_BYTES_MAX);
    let content = match &request.question {
        MetadataQuestion::Offer(offer) => {
            assert!(offer.records.len() <= EPOCHS_MAX);
            offer.records.iter().map(|record| record.len()).sum()
        }
        MetadataQuestion::Accept(accept) => accept.record.len(),
        MetadataQuestion::Prepare(_)
        | MetadataQuestion::Copies(_)
        | MetadataQuestion::Seal(_)
        | MetadataQuestion::Unknown => 0,
    };
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

pub(super) fn reply(bytes: &[u8]) -> bool {
    let Some(reply) = round_trip(bytes, MetadataReply::decode) else {
        return false;
    };
    let content = match &reply.answer {
        MetadataAnswer::Promised(promised) => promised.record.as_ref().map_or(0, |r| r.len()),
        MetadataAnswer::Decided(decided) => decided.record.len(),
        MetadataAnswer::Refused(why) => why.len(),
        MetadataAnswer::LogPosition(log_position) => {
            assert!(log_position.records.len() <= EPOCHS_MAX);
            let accepted = log_position
                .accepted
                .as_ref()
                .map_or(0, |record| record.len());
            log_position.records.iter().map(|r| r.len()).sum::<usize>() + accepted
        }
        MetadataAnswer::Holds(_)
        | MetadataAnswer::Accepted(_)
        | MetadataAnswer::Rejected(_)
        | MetadataAnswer::Lacks(_)
        | MetadataAnswer::Copied(_)
        | MetadataAnswer::SealedAbove(_)
        | MetadataAnswer::Unknown => 0,
    };
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

pub(super) fn deltas(bytes: &[u8]) -> bool {
    let Some(deltas) = round_trip(bytes, Deltas::decode) else {
        return false;
    };
    assert!(deltas.records.len() <= EPOCHS_MAX);
    let content: usize = deltas.records.iter().map(|record| record.len()).sum();
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

pub(super) fn bucket_request(bytes: &[u8]) -> bool {
    round_trip(bytes, BucketRequest::decode).is_some()
}

pub(super) fn member_request(bytes: &[u8]) -> bool {
    round_trip(bytes, MemberRequest::decode).is_some()
}

pub(super) fn member_reply(bytes: &[u8]) -> bool {
    round_trip(bytes, MemberReply::decode).is_some()
}

pub(super) fn bucket_reply(bytes: &[u8]) -> bool {
    round_trip(bytes, BucketReply::decode).is_some()
}

pub(super) fn recover_request(bytes: &[u8]) -> bool {
    round_trip(bytes, RecoverRequest::decode).is_some()
}

pub(super) fn recover_reply(bytes: &[u8]) -> bool {
    let Some(reply) = round_trip(bytes, RecoverReply::decode) else {
        return false;
    };
    assert!(reply.members.len() <= MEMBERS_MAX);
    assert!(reply.keepers.len() <= VOTERS_MAX);
    true
}
