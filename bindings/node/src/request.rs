//! Converts the arguments and the result of a call that crosses by name.

use crate::bucket::{bytes_of, copied};
use crate::result_buffer::ResultBuffer;
use crate::values::Encode;
use annulet::facade::{Field, Fields, Reply};
use napi::bindgen_prelude::*;

/// Converts names and values in turn, whose types `given.cjs` has checked.
pub(crate) fn filled<T: Fields>(given: Array<'_>) -> Result<T> {
    let mut filled = T::default();
    for at in (1..given.len()).step_by(2) {
        let name: String = given.get(at - 1)?.unwrap_or_default();
        let field = filled.field(&name);
        match field.map_err(|error| Error::from_reason(error.message()))? {
            Field::Key(field) => *field = given.get(at)?.map(bytes_of),
            Field::Value(field) | Field::Binary(field) => *field = given.get(at)?.map(copied),
            Field::Text(field) | Field::Credential(field) => *field = given.get(at)?,
            Field::Texts(field) => *field = given.get(at)?,
            Field::Pairs(field) => *field = given.get(at)?,
            Field::Path(field) => *field = given.get::<String>(at)?.map(Into::into),
            Field::Duration(field) | Field::Time(field) | Field::Size(field) => {
                *field = given.get(at)?;
            }
            Field::Integer(field) => *field = given.get(at)?,
            Field::Amount(field) => *field = given.get::<BigInt>(at)?.map(|by| by.get_i64().0),
            Field::Flag(field) => *field = given.get(at)? == Some(true),
            Field::OptionalFlag(field) => *field = given.get(at)?,
        }
    }
    Ok(filled)
}

impl Encode for Reply {
    /// The caller knows which kind of result its call has.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        match self {
            Self::Nothing => {}
            Self::Flag(flag) => flag.encode_into(buffer),
            Self::Deleted(count) => count.encode_into(buffer),
            Self::Integer(value) => value.encode_into(buffer),
            Self::Count(count) => count.encode_into(buffer),
            Self::Written(written) => written.encode_into(buffer),
            Self::Touched(written) => written.encode_into(buffer),
            Self::Resolved(resolved) => resolved.encode_into(buffer),
            Self::Merging(merging) => merging.encode_into(buffer),
            Self::Update(update) => update.encode_into(buffer),
            Self::Lock(lock) => lock.encode_into(buffer),
            Self::Policy(policy) => policy.encode_into(buffer),
            Self::Policies(policies) => policies.encode_into(buffer),
            Self::MoveStatus(status) => status.encode_into(buffer),
        }
    }
}
