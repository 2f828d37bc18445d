//! Functions that encode and decode the values of buckets with a built-in merge.

use crate::bucket::unpacked;
use crate::values::encoded;
use annulet::facade;
use napi::bindgen_prelude::*;
use napi_derive::napi;

#[napi]
pub(crate) fn counter_total<'env>(
    env: &'env Env,
    value: Option<&[u8]>,
) -> Result<Vec<Unknown<'env>>> {
    encoded(env, facade::counter_total(value))
}

#[napi]
pub(crate) fn counter_add<'env>(
    env: &'env Env,
    value: Option<&[u8]>,
    amount: i64,
) -> Result<Vec<Unknown<'env>>> {
    encoded(env, facade::counter_add(value, amount))
}

#[napi]
pub(crate) fn set_elements<'env>(
    env: &'env Env,
    value: Option<&[u8]>,
) -> Result<Vec<Unknown<'env>>> {
    encoded(env, facade::set_elements(value))
}

#[napi]
pub(crate) fn set_of<'env>(env: &'env Env, elements: &[u8]) -> Result<Vec<Unknown<'env>>> {
    encoded(env, facade::set_of(unpacked(elements)))
}
