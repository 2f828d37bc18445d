//! Placement: which nodes hold which partitions.
//!
//! # Layout
//! - [`replicas`]: looks up the replicas of a key in the view's partition table
//! - [`layout`]: the part of the preference lists that a bucket uses
//! - [`planner`]: builds a balanced partition table for a set of nodes
//! - [`loss`]: finds the partitions that lose data when nodes are permanently lost

pub mod layout;
pub mod loss;
pub mod planner;
pub mod replicas;
