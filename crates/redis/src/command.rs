//! Data commands, parsed into operations on single keys.

mod parse;
mod table;
mod unsupported;

pub use table::{COMMANDS, Spec, lookup};
pub use unsupported::missing_feature;
pub(crate) use unsupported::unknown;

use crate::Reply;
use crate::cursor::Cursor;
use crate::operation::{Access, Operation};
use crate::pattern::Pattern;
use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The reply is known without the cluster, for example an error in the arguments.
    Reply(Reply),
    Key(Bytes, Operation),
    Keys(Vec<(Bytes, Operation)>, Combine),
    Keyspace(Keyspace),
}

/// How the replies for several keys become the command's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    Array,
    Sum,
    /// They are all the same.
    First,
}

impl Combine {
    pub(crate) fn replies(self, mut parts: Vec<Reply>) -> Reply {
        match self {
            Self::Array => Reply::Array(parts),
            Self::Sum => Reply::count(
                parts
                    .iter()
                    .filter(|part| **part == Reply::Integer(1))
                    .count(),
            ),
            Self::First => parts.swap_remove(0),
        }
    }
}

/// A command that cannot be split into independent operations on keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keyspace {
    Rename {
        from: Bytes,
        to: Bytes,
        if_absent: bool,
    },
    Scan(Scan),
    Keys(Pattern),
    Size,
    Flush,
    FlushAll,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    pub cursor: Cursor,
    pub pattern: Pattern,
    pub count: u32,
    /// The `TYPE` option.
    pub type_name: Option<Bytes>,
}

impl Command {
    /// Parses a command's name and arguments.
    ///
    /// # Errors
    /// The errors that abort a transaction: an unknown name, a wrong number of arguments, or a
    /// refusal.
    pub fn parse(request: &[Bytes]) -> Result<Self, Reply> {
        if unsupported::is_function_flush(request) {
            return Ok(Self::Reply(Reply::OK));
        }
        let name = request.first().map_or(&[][..], |name| name);
        let spec = lookup(name).ok_or_else(|| unsupported::error(name))?;
        let least = spec.arity.unsigned_abs() as usize;
        if request.len() < least || (spec.arity > 0 && request.len() > least) {
            return Err(Reply::wrong_arity(spec.name));
        }
        Self::deferring_errors(parse::command(spec.name, &request[1..]))
    }

    /// Redis reports invalid arguments only when it runs the command, so they become its reply.
    pub(crate) fn deferring_errors(parsed: Result<Self, Reply>) -> Result<Self, Reply> {
        match parsed {
            Err(error) if !matches!(error, Reply::Refusal(..)) => Ok(Self::Reply(error)),
            parsed => parsed,
        }
    }

    /// The keys that the command names, with repeats.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (few, many) = match self {
            Self::Key(key, _) => ([Some(key), None], &[][..]),
            Self::Keys(parts, _) => ([None, None], &parts[..]),
            Self::Keyspace(Keyspace::Rename { from, to, .. }) => ([Some(from), Some(to)], &[][..]),
            Self::Keyspace(_) | Self::Reply(_) => ([None, None], &[][..]),
        };
        few.into_iter()
            .flatten()
            .chain(many.iter().map(|(key, _)| key))
    }

    /// Whether it concerns all keys, and so must not overlap its neighbours in a pipeline.
    pub fn is_barrier(&self) -> bool {
        matches!(self, Self::Keyspace(_)) && self.keys().next().is_none()
    }

    pub fn is_write(&self) -> bool {
        match self {
            Self::Reply(_) => false,
            Self::Key(_, operation) => operation.access() != Access::Read,
            Self::Keys(parts, _) => parts.iter().any(|(_, part)| part.access() != Access::Read),
            Self::Keyspace(Keyspace::Scan(_) | Keyspace::Keys(_) | Keyspace::Size) => false,
            Self::Keyspace(Keyspace::Rename { .. } | Keyspace::Flush | Keyspace::FlushAll) => true,
        }
    }
}

/// A command's name in lower case, or `other` if it is not known. There is a fixed number of them,
/// so they can label metrics.
pub(crate) fn name(given: &[u8]) -> &'static str {
    let offered = lookup(given).map(|spec| spec.name);
    let offered = offered.or_else(|| crate::session::local_name(given));
    offered
        .or_else(|| Some(unsupported::find(given)?.0))
        .unwrap_or("other")
}
