//! Placement, quorums and cluster metadata: which nodes hold a key, how many of them must answer,
//! and how that assignment changes.
//!
//! This crate is plain data and synchronous code, with no clock, sockets or unseeded randomness.
//!
//! # Layout
//! - [`placement`]: the replicas of a key, the planner that builds the partition table, and the
//!   data at risk when nodes are lost
//! - [`quorum`]: how many replicas of each preference list a consistency level needs
//! - [`metadata`]: the rules of the metadata log, and how the next epoch is decided
//! - [`rebalance`]: moving partitions, dry-run plans, and whether a node is safe to stop
//! - [`peers`]: heartbeats, gossip and surveys
//! - [`health`]: the findings that a node reports about itself
//! - [`cluster`]: building a first view from a list of nodes and buckets
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod cluster;
pub mod health;
pub mod metadata;
pub mod peers;
pub mod placement;
pub mod quorum;
pub mod rebalance;
