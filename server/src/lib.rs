//! One node of an Annulet cluster: the I/O shell around the replica's rules. It stores records in
//! RocksDB, serves HTTPS and reads the clock.
//!
//! Every queue and message is bounded. A request over a limit is refused with a suggested retry
//! delay. After a failed write or sync the node acknowledges nothing more, and [`Server::run`]
//! returns.
//!
//! # Layout
//! A module imports none from an earlier group, which `make tidy` checks.
//!
//! 1. [`server`]: the lifecycle, from a configuration to shutdown
//! 2. `http`: connections and endpoints
//! 3. The subsystems around `state`, which may call each other:
//!    - `metadata`: the first view and the metadata log
//!    - `peers`: heartbeats, connections and requests between nodes
//!    - `background`: the driver of the workers, such as hinted handoff, rebalancing and repair
//!    - `delegate`: read repair and Paxos rounds for read-only clients
//! 4. `pipeline`: executes operations under the view in effect; `meters`: size limits of requests
//! 5. The foundations:
//!    - [`storage`]: the data on disk and its identity; `disk`: free space
//!    - [`config`]; [`cluster_file`]: a cluster's first view; [`error`]: startup and fatal errors
//!    - `tls`: certificates and their roles; [`access`]: scopes, and roles for other certificates
//!    - `metrics`; [`log`]: the queue in front of standard error; `budget`: work in flight
//!    - [`memory`], `clock`, `random`, `net`, `descriptors`, `scheduling`: the operating system
// Only `scheduling`, `pipeline::reply` and a test in `net` are exempt.
#![deny(unsafe_code)]
#![warn(missing_docs)]

// Unit tests share their support code with the integration tests, which use the crate's name.
#[cfg(test)]
extern crate self as annulet_server;
#[cfg(test)]
#[path = "../tests/server/support/mod.rs"]
#[allow(clippy::unwrap_used, dead_code)] // The tests outside use all of it.
mod support;

pub mod access;
mod background;
mod budget;
mod clock;
pub mod cluster_file;
pub mod config;
mod delegate;
mod descriptors;
mod disk;
pub mod error;
mod http;
pub mod log;
pub mod memory;
mod metadata;
mod meters;
mod metrics;
mod net;
mod peers;
mod pipeline;
mod random;
mod scheduling;
pub mod server;
mod state;
pub mod storage;
mod tls;

pub use config::{Config, Limits, TlsFiles};
pub use descriptors::raise_open_files;
pub use error::ServerError;
pub use http::is_in_request;
pub use scheduling::run_soon;
pub use server::Server;
