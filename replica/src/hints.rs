//! HEADER

pub mod quarantine;
pub mod replay;
pub mod store;
