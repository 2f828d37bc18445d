//! HEADER

pub mod corruption;
pub mod siblings;
pub mod sweep;
pub(crate) mod unreadable;
