//! Converts the arguments and the result of a call that crosses by name.

use crate::lock::Lock;
use crate::steps::{Merging, Update};
use crate::values::{BucketMoveStatus, BucketPolicy, Resolved, Written};
use annulet::facade::{self, Field, Fields};
use annulet::{Error, ErrorKind};
use std::collections::HashMap;
use std::sync::Arc;

/// An argument that is set. Durations and times are numbers of milliseconds.
#[derive(uniffi::Enum)]
pub(crate) enum Argument {
    Bytes(Vec<u8>),
    Text(String),
    Texts(Vec<String>),
    Pairs(HashMap<String, String>),
    Number(f64),
    Integer(i64),
    Flag(bool),
}

/// Arguments by name.
pub(crate) type Named = HashMap<String, Argument>;

pub(crate) fn filled<T: Fields>(arguments: Named) -> annulet::Result<T> {
    use Argument::{Bytes, Flag, Integer, Number, Pairs, Text, Texts};
    let mut filled = T::default();
    for (name, argument) in arguments {
        match (filled.field(&name)?, argument) {
            (Field::Key(field) | Field::Value(field) | Field::Binary(field), Bytes(bytes)) => {
                *field = Some(bytes.into());
            }
            (Field::Text(field) | Field::Credential(field), Text(text)) => *field = Some(text),
            (Field::Path(field), Text(text)) => *field = Some(text.into()),
            (Field::Texts(field), Texts(texts)) => *field = Some(texts),
            (Field::Pairs(field), Pairs(pairs)) => *field = Some(Vec::from_iter(pairs)),
            (Field::Duration(field) | Field::Time(field) | Field::Size(field), Number(number)) => {
                *field = Some(number);
            }
            (Field::Size(field), Integer(bytes)) => *field = Some(bytes as f64),
            (Field::Integer(field) | Field::Amount(field), Integer(value)) => *field = Some(value),
            (Field::Flag(field), Flag(flag)) => *field = flag,
            (Field::OptionalFlag(field), Flag(flag)) => *field = Some(flag),
            _ => {
                let why = format!("the package passed `{name}` with the wrong type");
                return Err(Error::new(ErrorKind::Internal, why));
            }
        }
    }
    Ok(filled)
}

/// See [`facade::Reply`].
#[derive(uniffi::Enum)]
pub(crate) enum Reply {
    Nothing,
    Flag(bool),
    Integer(i64),
    Count(i64, Option<u64>),
    Written(Option<Written>),
    Resolved(Resolved),
    Merging(Arc<Merging>),
    Update(Arc<Update>),
    Lock(Arc<Lock>),
    Policy(BucketPolicy),
    Policies(Vec<BucketPolicy>),
    MoveStatus(BucketMoveStatus),
}

impl From<facade::Reply> for Reply {
    fn from(reply: facade::Reply) -> Self {
        use facade::Reply as Core;
        match reply {
            Core::Nothing => Self::Nothing,
            Core::Flag(flag) => Self::Flag(flag),
            Core::Deleted(count) => Self::Integer(count.cast_signed()),
            Core::Integer(value) => Self::Integer(value),
            Core::Count(count) => Self::Count(count.value, count.expires_at_ms),
            Core::Written(written) => Self::Written(Some(written.into())),
            Core::Touched(written) => Self::Written(written.map(Into::into)),
            Core::Resolved(resolved) => Self::Resolved(resolved.into()),
            Core::Merging(merging) => Self::Merging(Merging::new(merging)),
            Core::Update(update) => Self::Update(Update::new(update)),
            Core::Lock(lock) => Self::Lock(Arc::new(Lock(lock))),
            Core::Policy(policy) => Self::Policy(policy.into()),
            Core::Policies(all) => Self::Policies(all.into_iter().map(Into::into).collect()),
            Core::MoveStatus(status) => Self::MoveStatus(status.into()),
        }
    }
}
