//! Strings and counters.

use super::{Access, Deadline, Key, NOT_A_FLOAT, NOT_AN_INTEGER, Returns};
use super::{check_length, nullable, wrong_type};
use crate::Reply;
use crate::number::{Float, integer};
use crate::value::Value;
use bytes::{Bytes, BytesMut};

/// `SET` and its variants, which replace a value of any type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set {
    pub value: Bytes,
    pub deadline: Option<Deadline>,
    pub(crate) keeps_ttl: bool,
    /// `XX` or `NX`.
    pub(crate) if_exists: Option<bool>,
    pub(crate) returns: Returns,
}

impl Set {
    /// The reply, unless the command returns the old value.
    pub fn reply(&self, is_stored: bool) -> Reply {
        match (self.returns == Returns::Count, is_stored) {
            (true, _) => Reply::Integer(is_stored.into()),
            (false, true) => Reply::OK,
            (false, false) => Reply::Null,
        }
    }

    pub(crate) fn is_plain(&self) -> bool {
        !self.keeps_ttl && self.if_exists.is_none() && self.returns != Returns::OldValue
    }
}

/// An operation that fails on other types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StringOperation {
    Get,
    GetDelete,
    /// `None` removes the expiry time.
    GetExpire(Option<Deadline>),
    DeleteIfEqual(Bytes),
    Length,
    GetRange(i64, i64),
    SetRange(usize, Bytes),
    Append(Bytes),
    Increment(i64),
    IncrementFloat(Float),
}

impl StringOperation {
    pub(super) fn access(&self) -> Access {
        match self {
            Self::Get | Self::Length | Self::GetRange(..) => Access::Read,
            Self::GetExpire(_) => Access::Touch,
            Self::GetDelete
            | Self::DeleteIfEqual(_)
            | Self::SetRange(..)
            | Self::Append(_)
            | Self::Increment(_)
            | Self::IncrementFloat(_) => Access::Modify,
        }
    }
}

impl Key {
    pub(super) fn string(&self) -> Result<Option<&Bytes>, Reply> {
        match &self.value {
            None => Ok(None),
            Some(Value::String(string)) => Ok(Some(string)),
            Some(Value::Collection(_)) => Err(wrong_type()),
        }
    }

    pub(super) fn set(&mut self, set: &Set) -> Result<Reply, Reply> {
        let holds = set
            .if_exists
            .is_none_or(|wanted| wanted == self.value.is_some());
        let reply = match set.returns {
            Returns::OldValue => nullable(self.string()?),
            Returns::Status | Returns::Count => set.reply(holds),
        };
        if holds {
            self.store(set.value.clone());
            if !set.keeps_ttl {
                self.expire(set.deadline);
            }
        }
        Ok(reply)
    }

    pub(super) fn apply_to_string(&mut self, operation: &StringOperation) -> Result<Reply, Reply> {
        let old = self.string()?;
        let length = old.map_or(0, Bytes::len);
        Ok(match operation {
            StringOperation::Get => nullable(old),
            StringOperation::GetDelete | StringOperation::GetExpire(_) if old.is_none() => {
                Reply::Null
            }
            StringOperation::GetDelete => {
                let reply = nullable(old);
                self.delete();
                reply
            }
            StringOperation::GetExpire(deadline) => {
                let reply = nullable(old);
                self.expire(*deadline);
                reply
            }
            StringOperation::DeleteIfEqual(expected) => {
                let is_equal = old == Some(expected);
                if is_equal {
                    self.delete();
                }
                Reply::Integer(is_equal.into())
            }
            StringOperation::Length => Reply::count(length),
            StringOperation::GetRange(first, last) => {
                let part = old.and_then(|old| range(old, *first, *last));
                Reply::bulk(part.unwrap_or_default().to_vec())
            }
            StringOperation::SetRange(_, part) if part.is_empty() => Reply::count(length),
            StringOperation::SetRange(offset, part) => self.write_at(*offset, part)?,
            StringOperation::Append(part) => self.write_at(length, part)?,
            StringOperation::Increment(by) => {
                let sum = add_integer(old, *by, NOT_AN_INTEGER)?;
                self.store(sum.to_string().into());
                Reply::Integer(sum)
            }
            StringOperation::IncrementFloat(by) => {
                let sum = add_float(old, *by, NOT_A_FLOAT)?;
                self.store(sum.clone());
                Reply::Bulk(sum)
            }
        })
    }

    fn store(&mut self, string: Bytes) {
        self.value = Some(Value::String(string));
        self.is_written = true;
    }

    fn write_at(&mut self, offset: usize, part: &[u8]) -> Result<Reply, Reply> {
        let end = offset.saturating_add(part.len());
        check_length(end, self.context.rules.value_bytes_max)?;
        // Taking the value lets a transaction's appends reuse one buffer.
        let mut string = match self.value.take() {
            Some(Value::String(string)) => BytesMut::from(string),
            Some(Value::Collection(_)) | None => BytesMut::new(),
        };
        let length = end.max(string.len());
        self.work_bytes += length - string.len();
        string.resize(length, 0);
        string[offset..end].copy_from_slice(part);
        self.store(string.freeze());
        Ok(Reply::count(length))
    }
}

/// `invalid` is the error for an old value that is not a number.
pub(super) fn add_integer(old: Option<&Bytes>, by: i64, invalid: &str) -> Result<i64, Reply> {
    let old = old.map_or(Some(0), |old| integer(old));
    let sum = old.ok_or_else(|| Reply::error(invalid))?.checked_add(by);
    sum.ok_or_else(|| Reply::error("ERR increment or decrement would overflow"))
}

pub(super) fn add_float(old: Option<&Bytes>, by: Float, invalid: &str) -> Result<Bytes, Reply> {
    let old = old.map_or(Some(Float::ZERO), |old| Float::parse(old));
    let sum = old.ok_or_else(|| Reply::error(invalid))?.sum(by);
    let sum = sum.ok_or_else(|| Reply::error("ERR increment would produce NaN or Infinity"))?;
    Ok(sum.into())
}

/// Negative indexes count from the end.
fn range(string: &[u8], first: i64, last: i64) -> Option<&[u8]> {
    if first < 0 && first > last {
        return None;
    }
    let length = string.len() as i64;
    let index = |at: i64| {
        if at < 0 {
            (length + at).max(0)
        } else {
            at.min(length)
        }
    };
    string.get(index(first) as usize..(index(last) + 1).min(length) as usize)
}
