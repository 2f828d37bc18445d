//! Replies, independent of the protocol version.

use bytes::Bytes;

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string.
    Status(&'static str),
    /// A simple string from a script.
    CustomStatus(String),
    /// An error code, a space and a message. Build it with [`Reply::error`].
    Error(String),
    /// The error for a request that Redis would accept. Build it with [`Reply::refusal`].
    Refusal(Reason, String),
    Integer(i64),
    Bulk(Bytes),
    /// A verbatim string in RESP3, and a bulk string in RESP2.
    Text(String),
    /// `$-1` in RESP2.
    Null,
    /// `*-1` in RESP2.
    NullArray,
    Array(Vec<Reply>),
    /// An array in RESP2.
    Set(Vec<Reply>),
    /// A flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An array of two-element arrays in RESP3, and a flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
}

/// Why the gateway refuses a request that Redis would accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The command, or a feature of a script, does not exist here.
    Command,
    /// The bucket's mode cannot give the command's guarantee.
    Mode,
    Database,
    /// The request needs atomicity across keys, or a script uses an undeclared key.
    Keys,
    Limit,
    /// The cluster has rejected the request, for example because the bucket was deleted.
    Cluster,
}

impl Reason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Mode => "mode",
            Self::Database => "database",
            Self::Keys => "keys",
            Self::Limit => "limit",
            Self::Cluster => "cluster",
        }
    }
}

impl Reply {
    pub const OK: Self = Self::Status("OK");

    /// An error, with control characters replaced so that it stays on one line.
    pub fn error(message: impl AsRef<str>) -> Self {
        Self::Error(message.as_ref().replace(char::is_control, " "))
    }

    /// phpredis turns a reply with the code `ERR` into `false`, which applications take for a
    /// result. It raises an exception for this code.
    pub fn refusal(reason: Reason, message: impl AsRef<str>) -> Self {
        let message = message.as_ref().replace(char::is_control, " ");
        Self::Refusal(reason, format!("UNSUPPORTED {message}"))
    }

    /// The refusal of a transaction that uses another key than the watched one.
    pub fn unwatched_key() -> Self {
        let why = "EXECABORT Transaction discarded because it may use only the watched key";
        Self::Refusal(Reason::Keys, why.into())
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
            Self::CustomStatus(text)
            | Self::Error(text)
            | Self::Refusal(_, text)
            | Self::Text(text) => text.len(),
            Self::Bulk(value) => value.len(),
            Self::Array(items) | Self::Set(items) => items.iter().map(Self::size).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(a, b)| a.size() + b.size()).sum()
            }
        };
        size_of::<Self>() + content
    }

    /// Copies the strings of up to `bytes_max`. They may be slices of a collection or of a batched
    /// response, which they would otherwise keep in memory.
    pub fn detach(&mut self, bytes_max: usize) {
        let detach = |item: &mut Self| item.detach(bytes_max);
        match self {
            Self::Bulk(value) if value.len() <= bytes_max => *value = Bytes::copy_from_slice(value),
            Self::Array(items) | Self::Set(items) => items.iter_mut().for_each(detach),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter_mut().flat_map(|(a, b)| [a, b]).for_each(detach);
            }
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
