//! A node's decisions: the rules of a replica on top of a [`storage::Store`], and when a reply may
//! be sent.
//!
//! This crate is plain data and synchronous code, with no clock, sockets or randomness. The server
//! runs it on RocksDB, and the simulator on [`storage::memory::MemoryStore`].
//!
//! # Layout
//! - [`rules`]: how each operation is answered
//! - [`storage`]: the store interface, its in-memory implementation, the disk format, and the
//!   barrier that holds replies until their data is durable
//! - [`hints`]: storing, delivering and quarantining hints
//! - [`rebalance`]: streaming the token ranges that a node gains, and draining those that it loses
//! - [`repair`]: anti-entropy, corruption repair, and the sweep
//! - [`workers`]: the background workers, which run hints, rebalance, repair and size limits
//! - [`fair`]: the turns of buckets, bulk commands and maintenance
//! - [`transfer`]: flow control between nodes
//! - [`size_limit`]: usage against size limits, eviction, and early removal of expired values
//! - [`metadata`]: a node's copy of the metadata log, and store incarnations
//! - [`acceptor`]: the state of a Paxos acceptor; [`key_queue`]: turns on a hot strong key
//! - [`watch`]: the logs of changed keys that clients poll
//! - [`top`]: a sample of the hottest and largest keys
//! - `faults`: deliberate bugs for tests
#![forbid(unsafe_code)]
#![warn(missing_docs)]

/// Whether a test has injected this deliberate bug. Without the `faults` feature it is
/// `false`, and the compiler removes the broken branch.
macro_rules! fault {
    ($holder:expr, $fault:ident) => {{
        #[cfg(feature = "faults")]
        let is_injected = $holder.fault == Some($crate::faults::Fault::$fault);
        #[cfg(not(feature = "faults"))]
        let is_injected = {
            let _ = &$holder;
            false
        };
        is_injected
    }};
}

/// Asserts a rule in builds with assertions, unless a test has injected a bug, which has to reach
/// its oracle. The rule must hold whatever the network or the disk supplies.
macro_rules! invariant {
    ($holder:expr, $rule:expr, $message:literal) => {{
        #[cfg(feature = "faults")]
        debug_assert!($holder.fault.is_some() || $rule, $message);
        #[cfg(not(feature = "faults"))]
        debug_assert!($rule, $message);
    }};
}

pub mod acceptor;
pub mod fair;
#[cfg(feature = "faults")]
mod faults;
pub mod hints;
pub mod key_queue;
pub mod metadata;
pub mod rebalance;
pub mod repair;
pub mod rules;
pub mod size_limit;
pub mod storage;
#[cfg(test)]
mod testing;
pub mod top;
pub mod transfer;
pub mod watch;
pub mod workers;
