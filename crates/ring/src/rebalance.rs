//! Rebalancing: moving partitions after a change of membership, capacity or zone.
//!
//! # Layout
//! - [`reconcile`]: computes the next automatic change to a view
//! - [`controller`]: decides which node proposes that change, and which nodes it asks first
//! - [`sources`]: which nodes take part in a move, and which replicas they read
//! - `switch`: which partitions of a moving bucket switch next; [`cleanup`]: when the move ends
//! - [`plan`]: a dry run of a rebalance; [`bucket_plan`]: one of a bucket move
//! - [`projection`]: the bytes that a change adds to each disk
//! - [`safe_to_stop`]: whether a node can be stopped without affecting availability
//! - [`auto_remove`]: which dead nodes to decommission without an operator
//! - [`replacement`]: when a node may replace a member by itself, and when it has finished

pub mod auto_remove;
pub mod bucket_plan;
pub mod cleanup;
pub mod controller;
pub mod plan;
pub mod projection;
pub mod reconcile;
pub mod replacement;
pub mod safe_to_stop;
pub mod sources;
mod switch;
