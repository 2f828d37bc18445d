//! Encodes messages as MessagePack maps, and decodes them within limits.

pub(crate) mod large;

use crate::limits::{
    DEPTH_MAX, KEY_BYTES_MAX, OPERATIONS_MAX, REQUEST_OVERHEAD_BYTES, SIBLINGS_LONGEST_MAX,
    VIEW_BYTES_MAX,
};
use crate::message::{Failure, Operation, Reply, Request};
use crate::view::View;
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
pub const fn request_bytes_max(value_bytes_max: usize) -> usize {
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
