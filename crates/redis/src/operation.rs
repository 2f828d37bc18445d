//! Operations on one key, as functions from its value and expiry time to a reply and a write.

mod batch;
mod collection;
mod script;
mod string;

pub use batch::{Applied, Member, apply};
pub use collection::{HashOperation, SetOperation};
pub use string::{Set, StringOperation};

use crate::plan::Rules;
use crate::script::{Call, Purpose};
use crate::value::Value;
use crate::{Reason, Reply};
use bytes::Bytes;
use std::sync::Arc;

/// The part of a command that concerns one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Exists,
    Type,
    Delete,
    /// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
    Ttl(TimeFormat),
    Expire(Deadline, ExpireIf),
    Persist,
    Set(Set),
    /// A key of `MGET`, for which another type is no error.
    GetIfString,
    String(StringOperation),
    Hash(HashOperation),
    Members(SetOperation),
    Script(Arc<Call>),
}

/// How an argument or a reply expresses an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeFormat {
    pub(crate) unit_ms: u32,
    pub(crate) is_relative: bool,
}

/// An expiry time in milliseconds. It may be in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    After(i64),
    At(i64),
}

impl Deadline {
    pub fn at_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::After(ms) => now_ms.saturating_add_signed(ms),
            Self::At(ms) => u64::try_from(ms).unwrap_or(0),
        }
    }
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf {
    pub(crate) persistent: bool,
    pub(crate) volatile: bool,
    pub(crate) later: bool,
    pub(crate) earlier: bool,
}

impl ExpireIf {
    fn holds(self, old_ms: Option<u64>, new_ms: u64) -> bool {
        match old_ms {
            None => !self.volatile && !self.later,
            Some(old_ms) if self.later => new_ms > old_ms,
            Some(old_ms) if self.earlier => new_ms < old_ms,
            Some(_) => !self.persistent,
        }
    }
}

/// A live key as the cluster stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub value: Bytes,
    pub expires_at_ms: Option<u64>,
}

/// The inputs of [`apply`] other than the key.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    pub now_ms: u64,
    /// Seeds random choices and hash tables.
    pub seed: u64,
    pub rules: Rules,
    /// Limits a member's replies together, and separately the bytes that it generates or scans.
    pub reply_bytes_max: usize,
}

/// The combined effect of a key's operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Put(Stored),
    /// Only the expiry time has changed.
    Touch(Stored),
    Delete,
}

/// How an operation depends on and changes its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Changes only the expiry time.
    Touch,
    /// Leaves a state that does not depend on the earlier one.
    Overwrite,
    /// Needs an atomic read-modify-write.
    Modify,
}

impl Operation {
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Exists | Self::Type | Self::Ttl(_) | Self::GetIfString => Access::Read,
            Self::Expire(..) | Self::Persist => Access::Touch,
            Self::Delete => Access::Overwrite,
            Self::Set(set) if set.is_plain() => Access::Overwrite,
            Self::Set(_) => Access::Modify,
            Self::String(operation) => operation.access(),
            Self::Hash(operation) => operation.access(),
            Self::Members(operation) => operation.access(),
            Self::Script(call) if call.purpose == Purpose::Run => Access::Modify,
            Self::Script(_) => Access::Read,
        }
    }

    /// Whether it needs more than the key's existence and expiry time.
    pub(crate) fn needs_value(&self) -> bool {
        match self {
            Self::Exists | Self::Delete | Self::Ttl(_) | Self::Expire(..) | Self::Persist => false,
            Self::Set(set) => set.returns == Returns::OldValue,
            Self::Type
            | Self::GetIfString
            | Self::String(_)
            | Self::Hash(_)
            | Self::Members(_)
            | Self::Script(_) => true,
        }
    }
}

/// The reply of a command of the `SET` family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Returns {
    #[default]
    Status,
    Count,
    OldValue,
}

/// A key between two operations.
#[derive(Clone)]
struct Key {
    value: Option<Value>,
    expires_at_ms: Option<u64>,
    is_written: bool,
    is_touched: bool,
    /// Work that neither the request's nor the reply's size reflects.
    work_bytes: usize,
    context: Context,
}

impl Key {
    /// An operation that fails changes nothing.
    fn apply(&mut self, operation: &Operation) -> Result<Reply, Reply> {
        let exists = self.value.is_some();
        Ok(match operation {
            Operation::Exists => Reply::Integer(exists.into()),
            Operation::Type => Reply::Status(match &self.value {
                None => "none",
                Some(Value::String(_)) => "string",
                Some(Value::Collection(collection)) => collection.kind().name(),
            }),
            Operation::Delete => {
                self.delete();
                Reply::Integer(exists.into())
            }
            Operation::Ttl(format) => Reply::Integer(self.ttl(*format)),
            Operation::Expire(deadline, condition) => {
                let at_ms = deadline.at_ms(self.context.now_ms);
                let holds = exists && condition.holds(self.expires_at_ms, at_ms);
                if holds {
                    self.expire(Some(*deadline));
                }
                Reply::Integer(holds.into())
            }
            Operation::Persist => {
                let was_volatile = self.expires_at_ms.is_some();
                self.expire(None);
                Reply::Integer(was_volatile.into())
            }
            Operation::Set(set) => self.set(set)?,
            Operation::GetIfString => self.string().map_or(Reply::Null, nullable),
            Operation::String(operation) => self.apply_to_string(operation)?,
            Operation::Hash(operation) => self.apply_to_hash(operation)?,
            Operation::Members(operation) => self.apply_to_set(operation)?,
            Operation::Script(_) => return Err(Reply::error("ERR scripts cannot be nested")),
        })
    }

    /// Fails if so many bytes are more than a member may produce.
    fn check_output(&self, bytes: usize) -> Result<(), Reply> {
        let limit = self.context.reply_bytes_max;
        if bytes > limit {
            Err(too_large(limit))
        } else {
            Ok(())
        }
    }

    /// A different seed for each random choice.
    fn next_seed(&mut self) -> u64 {
        self.context.seed = self.context.seed.wrapping_add(1);
        self.context.seed
    }

    fn ttl(&self, format: TimeFormat) -> i64 {
        let Some(at_ms) = self.expires_at_ms else {
            return if self.value.is_some() { -1 } else { -2 };
        };
        let origin_ms = if format.is_relative {
            self.context.now_ms
        } else {
            0
        };
        let ms = at_ms.saturating_sub(origin_ms);
        let unit_ms = u64::from(format.unit_ms);
        i64::try_from(ms.saturating_add(unit_ms / 2) / unit_ms).unwrap_or(i64::MAX)
    }

    fn delete(&mut self) {
        self.value = None;
        self.expires_at_ms = None;
        self.is_written = true;
    }

    fn expire(&mut self, deadline: Option<Deadline>) {
        let now_ms = self.context.now_ms;
        let at_ms = deadline.map(|deadline| deadline.at_ms(now_ms));
        self.is_touched |= at_ms.is_some() || self.expires_at_ms.is_some();
        self.expires_at_ms = at_ms;
        if at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.delete();
        }
    }

    fn into_write(self) -> Option<Write> {
        let write = match (self.is_written, self.is_touched) {
            (true, _) => Write::Put,
            (false, true) => Write::Touch,
            (false, false) => return None,
        };
        let stored = self.value.map(|value| Stored {
            value: value.encode(),
            expires_at_ms: self.expires_at_ms,
        });
        Some(stored.map_or(Write::Delete, write))
    }
}

fn nullable(value: Option<&Bytes>) -> Reply {
    value.cloned().map_or(Reply::Null, Reply::Bulk)
}

fn wrong_type() -> Reply {
    Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value")
}

pub(crate) fn check_length(bytes: usize, limit: usize) -> Result<(), Reply> {
    if bytes > limit {
        let why = format!("string exceeds maximum allowed size ({limit} bytes)");
        return Err(Reply::refusal(Reason::Limit, why));
    }
    Ok(())
}

/// The error for a reply over [`Context::reply_bytes_max`].
pub fn too_large(limit: usize) -> Reply {
    let why = format!(
        "the command would produce more than {limit} bytes: split it, or use SCAN instead of KEYS"
    );
    Reply::refusal(Reason::Limit, why)
}

pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const NOT_A_FLOAT: &str = "ERR value is not a valid float";

#[cfg(test)]
mod tests;
