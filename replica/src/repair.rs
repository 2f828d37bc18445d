//! Background repair and cleanup of a node's data.
//!
//! # Layout
//! - [`siblings`]: replicates the `siblings` writes that this node coordinated
//! - [`corruption`]: restores corrupt records from the other replicas
//! - [`sweep`]: finds expired values, records of deleted buckets, and old hints
//! - `unreadable`: reads past unreadable parts of the store

pub mod corruption;
pub mod siblings;
pub mod sweep;
pub(crate) mod unreadable;
