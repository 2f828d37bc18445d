//! Encodes messages as MessagePack maps, and decodes them within limits.

pub(crate) mod large;

use crate::hints::HintsReport;
use crate::limits::{
    DEPTH_MAX, EPOCHS_MAX, JOINT_MAX, KEY_BYTES_MAX, MEMBERS_MAX, OPERATIONS_MAX,
    REQUEST_OVERHEAD_BYTES, SIBLINGS_LONGEST_MAX, VIEW_BYTES_MAX, VOTERS_MAX,
};
use crate::members::{MemberReply, MemberRequest};
use crate::message::{Failure, Heartbeat, Operation, Reply, Request};
use crate::metadata::recovery::{RecoverOutcome, RecoverReply, RecoverRequest};
use crate::metadata::{BucketReply, BucketRequest, Deltas, MetadataReply, MetadataRequest};
use crate::metadata::{MetadataAnswer, MetadataQuestion, Offer};
use crate::status::{CORRUPT_MAX, STOP_REASONS_MAX, StatusReport, StopReply};
use crate::view::View;
use bytes::Bytes;
pub use large::{Pieces, sharing};
use serde::{Deserialize, Serialize};

/// Media type of every message.
pub const CONTENT_TYPE: &str = "application/vnd.msgpack";

/// The response header that accompanies a view. It carries cluster time in milliseconds since the
/// Unix epoch, once the node's peers have confirmed it.
pub const TIME_HEADER: &str = "annulet-time-ms";

/// The reason why a message could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Invalid MessagePack, another type of message, or a field of the wrong type.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// Well-formed, but over a limit.
    #[error("message exceeds a limit: {0}")]
    Limit(String),
}

/// Encodes a message.
pub fn encode<M: Serialize>(message: &M) -> Vec<u8> {
    encode_about(message, 0)
}

/// Encodes a message of about `length` bytes, which are reserved to avoid reallocation.
pub fn encode_about<M: Serialize>(message: &M, length: usize) -> Vec<u8> {
    // Most messages fit into this.
    let mut bytes = Vec::with_capacity(length.max(1_024));
    encode_behind(&mut bytes, message);
    bytes
}

/// Appends an encoded message to `bytes`.
pub(crate) fn encode_behind<M: Serialize>(bytes: &mut Vec<u8>, message: &M) {
    rmp_serde::encode::write_named(bytes, message)
        .expect("a message of plain data into memory cannot fail");
}

/// Decodes a request of at most [`request_bytes_max`] bytes.
///
/// # Errors
/// If it is malformed, too long, or has too many operations. The replica checks keys and values per
/// operation, so that one bad key does not fail the whole request.
pub fn decode_request(bytes: &[u8], value_bytes_max: usize) -> Result<Request, DecodeError> {
    limit("bytes", bytes.len(), request_bytes_max(value_bytes_max))?;
    let request: Request = decode(bytes)?;
    let operations = request.operations.iter().map(Operation::count).sum();
    no_more("operations", operations, OPERATIONS_MAX)?;
    Ok(request)
}

/// The size limit of a request, in bytes. It fits the largest siblings record.
pub fn request_bytes_max(value_bytes_max: usize) -> usize {
    merged_bytes_max(value_bytes_max) + REQUEST_OVERHEAD_BYTES + KEY_BYTES_MAX
}

/// The limit on the total size of the values in one siblings record, in bytes.
pub const fn merged_bytes_max(value_bytes_max: usize) -> usize {
    SIBLINGS_LONGEST_MAX * value_bytes_max
}

/// Decodes a reply.
///
/// # Errors
/// If it is malformed or has too many results.
pub fn decode_reply(bytes: &[u8]) -> Result<Reply, DecodeError> {
    let reply: Reply = decode(bytes)?;
    no_more("results", reply.results.len(), OPERATIONS_MAX)?;
    Ok(reply)
}

/// Decodes a failure.
///
/// # Errors
/// If it is malformed.
pub fn decode_failure(bytes: &[u8]) -> Result<Failure, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes a report on hints.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_hints(bytes: &[u8]) -> Result<HintsReport, DecodeError> {
    limit("bytes", bytes.len(), HINTS_REPORT_BYTES_MAX)?;
    decode(bytes)
}

/// Longest report on hints in bytes. Every listed hint can have a key of maximum length.
const HINTS_REPORT_BYTES_MAX: usize = 16 << 20;

/// Decodes a node's status.
///
/// # Errors
/// If it is malformed, too long, or lists too many partitions or nodes.
pub fn decode_status(bytes: &[u8]) -> Result<StatusReport, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    let report: StatusReport = decode(bytes)?;
    no_more("copies", report.copies.len(), JOINT_MAX)?;
    no_more("damaged", report.damaged.len(), CORRUPT_MAX)?;
    Ok(report)
}

/// Decodes a request to prepare a stop.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_prepare_stop(bytes: &[u8]) -> Result<crate::status::PrepareStop, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes the result of a safe-to-stop check.
///
/// # Errors
/// If it is malformed, too long, or has too many reasons.
pub fn decode_stop_reply(bytes: &[u8]) -> Result<StopReply, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    let reply: StopReply = decode(bytes)?;
    no_more("reasons", reply.reasons.len(), STOP_REASONS_MAX)?;
    Ok(reply)
}

/// Decodes a message that is one byte string.
///
/// # Errors
/// If it is anything else.
pub fn decode_bytes(bytes: &[u8]) -> Result<Bytes, DecodeError> {
    decode(bytes)
}

/// Decodes a heartbeat.
///
/// # Errors
/// If it is malformed.
pub fn decode_heartbeat(bytes: &[u8]) -> Result<Heartbeat, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes a request about the metadata log.
///
/// # Errors
/// If it is malformed, too long, or has too many records.
pub fn decode_metadata_request(bytes: &[u8]) -> Result<MetadataRequest, DecodeError> {
    limit("bytes", bytes.len(), METADATA_BYTES_MAX)?;
    let request: MetadataRequest = decode(bytes)?;
    if let MetadataQuestion::Offer(Offer { records, .. }) = &request.question {
        no_more("records", records.len(), EPOCHS_MAX)?;
    }
    Ok(request)
}

/// Decodes a reply about the metadata log.
///
/// # Errors
/// If it is malformed, too long, or has too many records.
pub fn decode_metadata_reply(bytes: &[u8]) -> Result<MetadataReply, DecodeError> {
    limit("bytes", bytes.len(), METADATA_BYTES_MAX)?;
    let reply: MetadataReply = decode(bytes)?;
    if let MetadataAnswer::Stands(stands) = &reply.answer {
        no_more("records", stands.records.len(), EPOCHS_MAX)?;
    }
    Ok(reply)
}

/// Decodes the records that follow an epoch.
///
/// # Errors
/// If they are malformed, too long or too many.
pub fn decode_deltas(bytes: &[u8]) -> Result<Deltas, DecodeError> {
    limit("bytes", bytes.len(), METADATA_BYTES_MAX)?;
    let deltas: Deltas = decode(bytes)?;
    no_more("records", deltas.records.len(), EPOCHS_MAX)?;
    Ok(deltas)
}

/// Longest message about the metadata log in bytes. It fits at least one record of any size.
pub const METADATA_BYTES_MAX: usize = 2 << 20;

/// Decodes a request for a forced reconfiguration.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_recover_request(bytes: &[u8]) -> Result<RecoverRequest, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes the report of a forced reconfiguration.
///
/// # Errors
/// If it is malformed, too long, or lists too many nodes.
pub fn decode_recover_reply(bytes: &[u8]) -> Result<RecoverReply, DecodeError> {
    limit("bytes", bytes.len(), RECOVER_BYTES_MAX)?;
    let reply: RecoverReply = decode(bytes)?;
    no_more("members", reply.members.len(), MEMBERS_MAX)?;
    let forced = match &reply.outcome {
        RecoverOutcome::Possible(forced)
        | RecoverOutcome::Done(forced)
        | RecoverOutcome::Unsettled(forced) => forced.keepers.len(),
        RecoverOutcome::Refused(_) | RecoverOutcome::Interrupted(_) | RecoverOutcome::Unknown => 0,
    };
    no_more("keepers", reply.keepers.len().max(forced), VOTERS_MAX)?;
    Ok(reply)
}

/// Longest report of a forced reconfiguration in bytes. It has an entry for every node.
pub const RECOVER_BYTES_MAX: usize = 32 << 20;

/// Decodes a bucket command.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_bucket_request(bytes: &[u8]) -> Result<BucketRequest, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes the reply to a bucket command.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_bucket_reply(bytes: &[u8]) -> Result<BucketReply, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes a membership command.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_member_request(bytes: &[u8]) -> Result<MemberRequest, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// Decodes the reply to a membership command.
///
/// # Errors
/// If it is malformed or too long.
pub fn decode_member_reply(bytes: &[u8]) -> Result<MemberReply, DecodeError> {
    limit("bytes", bytes.len(), REQUEST_OVERHEAD_BYTES)?;
    decode(bytes)
}

/// The entity tag of an encoded view, with its quotes.
pub fn view_tag(encoded: &[u8]) -> String {
    format!("\"{:016x}\"", xxhash_rust::xxh3::xxh3_64(encoded))
}

/// Decodes and validates a view.
///
/// # Errors
/// If it is malformed, too long, or breaks a rule of [`View::validate`].
pub fn decode_view(bytes: &[u8]) -> Result<View, DecodeError> {
    limit("bytes", bytes.len(), VIEW_BYTES_MAX)?;
    let view: View = decode(bytes)?;
    view.validate().map_err(DecodeError::Limit)?;
    Ok(view)
}

pub(crate) fn limit(what: &str, is: usize, most: usize) -> Result<(), DecodeError> {
    if is > most {
        return Err(DecodeError::Limit(format!("{is} {what}, at most {most}")));
    }
    Ok(())
}

/// Like [`limit`], for a list that was truncated while decoding, so its real length is unknown.
pub(crate) fn no_more(what: &str, kept: usize, most: usize) -> Result<(), DecodeError> {
    if kept > most {
        return Err(DecodeError::Limit(format!("more than {most} {what}")));
    }
    Ok(())
}

/// Decodes one message and rejects trailing bytes. It borrows from the slice, because a reader
/// would copy every string, including field names, through its buffer.
///
/// # Errors
/// If the message is malformed.
pub fn decode<'a, M: Deserialize<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(DEPTH_MAX);
    let message =
        M::deserialize(&mut decoder).map_err(|e| DecodeError::Malformed(e.to_string()))?;
    // The decoder does not expose its position, but reading a marker fails at the end.
    match <()>::deserialize(&mut decoder) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => {}
        _ => {
            return Err(DecodeError::Malformed(
                "trailing bytes after the message".into(),
            ));
        }
    }
    Ok(message)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;

    #[test]
    fn nothing_may_follow_a_message() {
        let message = encode(&Some(7u64));
        assert_eq!(decode::<Option<u64>>(&message), Ok(Some(7)));
        for byte in 0..=u8::MAX {
            for more in [&[byte][..], &[byte, 0x91], &[byte, 0xc1, 0]] {
                let longer = [&message, more].concat();
                decode::<Option<u64>>(&longer).unwrap_err();
            }
        }
    }
}
