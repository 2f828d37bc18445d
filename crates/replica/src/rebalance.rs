//! A node's part in a rebalance: streaming the token ranges that it gains, and draining those that
//! it loses.
//!
//! # Layout
//! - [`ownership`]: the ranges gained and lost between views
//! - [`stream`]: clears a gained range and fetches it from its current replicas
//! - [`page`]: reads one page of a range; [`entry`]: decodes and verifies one entry
//! - [`drain`]: hands a lost range over to its new replicas before it is dropped
//! - [`cleanup`]: confirms that a bucket has drained after its move, and that it is erased
//! - [`rebuild`]: finds the partitions that have lost a replica, which have priority
//! - [`throttle`]: leaves the cores and the disk to clients
//! - [`rate`]: measures the streaming rate

pub mod cleanup;
pub mod drain;
pub mod entry;
pub mod ownership;
pub mod page;
pub mod rate;
pub mod rebuild;
pub mod stream;
pub mod throttle;
