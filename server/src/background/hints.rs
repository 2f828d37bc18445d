//! HEADER

pub(crate) mod quarantine;
pub(crate) mod replay;
