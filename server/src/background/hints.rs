//! The background tasks of hinted handoff: `replay` delivers hints, and `quarantine` resolves
//! quarantined ones.

pub(crate) mod quarantine;
pub(crate) mod replay;
