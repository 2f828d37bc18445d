//! What a server decides: the rules of a replica over a [`storage::Store`], and when an answer may be
//! given.
//!
//! Everything here is plain data and synchronous code: no clock, no socket, no randomness. The
//! server runs it over RocksDB, the simulator over [`storage::memory::MemoryStore`].
//!
//! # Layout
//! - [`store`]: what a replica needs of its storage; [`memory`]: the in-memory twin
//! - [`layout`]: keys and values as the store holds them
//! - [`hints`]: records kept for owners that could not be reached, as the store holds them
//! - [`rules`]: what is answered to each operation
//! - [`courier`]: hands kept records over; [`spread`]: sends on what was minted here
//! - [`holdings`]: what views give a server and take from it; [`copy`]: fetches what it is to own
//! - [`sweep`]: finds what is over; [`restore`]: brings back what is damaged; `unreadable`: passes
//!   over what cannot be read
//! - [`acceptor`]: what one of those that agree on a value must remember
//! - [`chain`]: a server's part in the chain of epochs
//! - [`marks`]: by which data each member is known, so that an empty disk is found out
//! - [`gate`]: answers wait until what they rest on is durable
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod acceptor;
pub mod hints;
pub mod metadata;
pub mod rebalance;
pub mod repair;
pub mod rules;
pub mod storage;
#[cfg(test)]
mod testing;
