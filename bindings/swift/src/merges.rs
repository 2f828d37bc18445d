//! Functions that encode and decode the values of buckets with a built-in merge.

use crate::values::Failure;
use annulet::facade;
use bytes::Bytes;

#[uniffi::export]
fn counter_total(value: Option<Vec<u8>>) -> Result<i64, Failure> {
    Ok(facade::counter_total(value.as_deref())?)
}

#[uniffi::export]
fn counter_add(value: Option<Vec<u8>>, amount: i64) -> Result<Vec<u8>, Failure> {
    Ok(facade::counter_add(value.as_deref(), amount)?.into())
}

#[uniffi::export]
fn set_elements(value: Option<Vec<u8>>) -> Result<Vec<Vec<u8>>, Failure> {
    let elements = facade::set_elements(value.as_deref())?;
    Ok(elements.into_iter().map(Into::into).collect())
}

#[uniffi::export]
fn set_of(elements: Vec<Vec<u8>>) -> Result<Vec<u8>, Failure> {
    let elements = elements.into_iter().map(Bytes::from);
    Ok(facade::set_of(elements.collect())?.into())
}
