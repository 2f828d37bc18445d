//! Replies, independent of the protocol version.

use crate::value::HASH_BYTES_MAX;
use bytes::Bytes;

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string.
    Status(&'static str),
    /// An error code, a space and a message. Build it with [`Reply::error`].
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    /// A verbatim string in RESP3, and a bulk string in RESP2.
    Text(String),
    /// `$-1` in RESP2.
    Null,
    /// `*-1` in RESP2.
    NullArray,
    Array(Vec<Reply>),
    /// A flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An array of two-element arrays in RESP3, and a flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
}

impl Reply {
    pub const OK: Self = Self::Status("OK");

    /// An error, with control characters replaced so that it stays on one line.
    pub fn error(message: impl AsRef<str>) -> Self {
        Self::Error(message.as_ref().replace(char::is_control, " "))
    }

    pub fn wrong_arity(command: &str) -> Self {
        Self::error(format!(
            "ERR wrong number of arguments for '{command}' command"
        ))
    }

    pub fn bulk(value: impl Into<Bytes>) -> Self {
        Self::Bulk(value.into())
    }

    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// The bytes that the reply takes in memory. Its encoding is no longer.
    pub fn size(&self) -> usize {
        let content = match self {
            Self::Integer(_) | Self::Null | Self::NullArray => 0,
            Self::Status(text) => text.len(),
            Self::Error(text) | Self::Text(text) => text.len(),
            Self::Bulk(value) => value.len(),
            Self::Array(items) => items.iter().map(Self::size).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(a, b)| a.size() + b.size()).sum()
            }
        };
        size_of::<Self>() + content
    }

    /// Copies strings that may be slices of a hash or of a batched response, which they would
    /// otherwise keep in memory.
    pub fn detach(&mut self) {
        match self {
            Self::Bulk(value) if value.len() <= HASH_BYTES_MAX => {
                *value = Bytes::copy_from_slice(value)
            }
            Self::Array(items) => items.iter_mut().for_each(Self::detach),
            Self::Map(pairs) | Self::Pairs(pairs) => pairs
                .iter_mut()
                .flat_map(|(a, b)| [a, b])
                .for_each(Self::detach),
            _ => {}
        }
    }
}

/// The start of a user's argument, for an error message.
pub fn printable(argument: &[u8]) -> String {
    let start = &argument[..argument.len().min(QUOTED_BYTES_MAX)];
    String::from_utf8_lossy(start).replace(char::is_control, " ")
}

const QUOTED_BYTES_MAX: usize = 128;
