//! Hinted handoff: storing writes for unreachable replicas, and delivering them later.
//!
//! # Layout
//! - [`store`]: the storage format of hints
//! - [`replay`]: delivers hints to their targets
//! - [`forward`]: hints that carry writes to other regions
//! - [`quarantine`]: resolves hints that are not safe to replay
//!
//! The rules for accepting a hint are in `rules::hints`.

pub mod forward;
pub mod quarantine;
pub mod replay;
pub mod store;
