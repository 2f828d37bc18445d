//! Operations in `siblings` buckets, which keep concurrent writes.
//!
//! - [`read`](mod@read): returns all siblings and the context for the next write
//! - [`put`]: one replica assigns the value's dot, and its record is sent to the others
//! - [`reapply`]: writes the values of a quarantined hint again
//! - [`delete`]: every replica removes the siblings that the context covers
//! - [`resolve`]: the application merges the siblings that remain

pub mod delete;
pub mod put;
pub mod read;
pub mod reapply;
pub mod resolve;
#[cfg(test)]
mod tests;
