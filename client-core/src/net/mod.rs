//! Connections to servers, and what travels over them.
//!
//! # Layout
//! - [`tls`]: the client's certificates
//! - [`connection`]: one HTTP/2 connection to one server, over a `socket` that raises no signals;
//!   `silence`: when the server has gone without a word
//! - [`channel`]: messages of one class to one server, batched as they wait; `queue`: which of them go
//!   together; `under_way`: those that are on the way, to be given up
//! - [`pool`]: all servers' channels, with a cap on open connections
//! - [`views`]: where views come from

pub(crate) mod channel;
pub(crate) mod connection;
pub(crate) mod host;
pub(crate) mod pool;
mod queue;
mod silence;
mod socket;
pub(crate) mod target;
pub(crate) mod tls;
mod under_way;
pub(crate) mod views;
