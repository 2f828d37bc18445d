//! One node of an Annulet cluster: the I/O shell around the replica's rules. It stores records in
//! RocksDB, serves HTTPS and reads the clock.
//!
//! Every queue and message is bounded. A request over a limit is refused with a suggested retry
//! delay. After a failed write or sync the node acknowledges nothing more, and [`Server::run`]
//! returns.
//!
//! # Layout
//! - [`server`]: the lifecycle, from a [`config`] to shutdown; [`error`]: startup and fatal errors
//! - [`cluster_file`]: the file that describes a cluster's first view
//! - [`storage`]: the data on disk and its identity; `disk`: free space
//! - `pipeline`: executes operations; `budget`: limits on work in flight
//! - `http`: connections and endpoints; `state`: the state that they share with background tasks
//! - `metadata`: the first view, the metadata log, and the view in effect
//! - `tls`: certificates and their roles; [`access`]: scopes, and roles for other certificates
//! - `peers`: heartbeats and connections between nodes
//! - `background`: hinted handoff, rebalancing, repair and the sweep
//! - `metrics`: counters, gauges and histograms; [`log`]: the queue in front of standard error
//! - [`memory`], `clock`, `random`, `net`, `descriptors`, `scheduling`: access to the operating
//!   system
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
mod descriptors;
mod disk;
pub mod error;
mod http;
pub mod log;
pub mod memory;
mod metadata;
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
