//! HEADER

pub mod drain;
pub mod entry;
pub(crate) mod faults;
pub mod ownership;
pub mod page;
pub mod rate;
pub mod stream;
pub mod throttle;
