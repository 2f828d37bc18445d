//! Background repair and cleanup of a node's data.
//!
//! # Layout
//! - [`anti_entropy`]: compares ranges with the other replicas, and recovers them after a crash
//! - [`fingerprints`]: the incremental summaries that it compares; [`digest`]: one record's part
//! - [`marks`]: the bounds of purging; [`proof`]: raises them; [`inheritance`]: passes them on
//! - [`former`]: the former replicas that purging waits for
//! - [`maintenance`]: applies marks, and scans ranges to purge and index them
//! - [`corruption`]: restores corrupt records from the other replicas
//! - [`sweep`]: finds long-expired values and corrupt records
//! - [`budget`]: paces it and purging; `backlog`: speeds removal up as writes require
//! - [`deleted`]: removes the records of deleted buckets
//! - `unreadable`: reads past unreadable parts of the store

pub mod anti_entropy;
pub(crate) mod backlog;
pub mod budget;
pub mod corruption;
pub mod deleted;
pub mod digest;
pub mod fingerprints;
pub mod former;
pub mod inheritance;
pub mod maintenance;
pub mod marks;
pub mod proof;
pub mod sweep;
pub(crate) mod unreadable;
