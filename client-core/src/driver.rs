//! HEADER

pub(crate) mod key_lock;
pub(crate) mod run;
pub(crate) mod shared;
