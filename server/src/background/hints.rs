//! The background tasks of hinted handoff: `replay` delivers hints, `forward` carries writes to
//! other regions, and `quarantine` resolves quarantined hints.

pub(crate) mod forward;
pub(crate) mod quarantine;
