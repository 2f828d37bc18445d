//! Background repair and cleanup of a node's data.
//!
//! # Layout
//! - [`siblings`]: replicates the `siblings` writes that this node coordinated
//! - [`corruption`]: restores corrupt records from the other replicas
//! - [`sweep`]: finds expired values, corrupt records and old hints
//! - [`deleted`]: removes the records of deleted buckets
//! - `unreadable`: reads past unreadable parts of the store

pub mod corruption;
pub mod deleted;
pub mod siblings;
pub mod sweep;
pub(crate) mod unreadable;
