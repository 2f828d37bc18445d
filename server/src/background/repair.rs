//! HEADER

pub(crate) mod corruption;
pub(crate) mod siblings;
