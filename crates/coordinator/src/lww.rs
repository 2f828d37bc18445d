//! Writes in last-write-wins (`lww`) buckets. Reads are in [`read`](mod@crate::read), which also
//! serves `siblings` buckets.
//!
//! - [`write`](mod@write): put and delete, with hinted handoff
//! - [`fill`]: a computed value that loses to every later write
//! - [`touch`]: a new expiry for the current version

pub mod fill;
pub mod touch;
pub mod write;
