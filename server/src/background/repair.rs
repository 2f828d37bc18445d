//! The background repair tasks: `corruption` restores corrupt records from other replicas, and
//! `siblings` replicates the `siblings` writes that this node coordinated.

pub(crate) mod corruption;
pub(crate) mod siblings;
