//! The network layer: connections to nodes, and the batching of messages over them.
//!
//! # Layout
//! - [`pool`]: the channels to all nodes, with a limit on open connections
//! - [`channel`]: the messages of one class to one node, batched while they wait; `queue`: which
//!   messages may share a request; `under_way`: requests in flight, for cancellation
//! - `link`: the connection of a channel, and its backoff; [`transport`]: either kind of connection
//! - `framed`: one connection that was upgraded to frames
//! - [`connection`]: one HTTP/2 connection to a node; `socket`: a socket that does not raise
//!   SIGPIPE; `silence`: detection of dead connections
//! - [`dialer`]: opens connections, with the address map; [`tls`]: the client's credentials
//! - [`views`]: fetching and caching the cluster view
//! - [`host`], [`target`]: the traits through which this layer calls the client and its operations

pub(crate) mod channel;
pub(crate) mod connection;
pub(crate) mod dialer;
mod framed;
pub(crate) mod host;
mod link;
pub(crate) mod pool;
mod queue;
mod silence;
mod socket;
pub(crate) mod target;
pub(crate) mod tls;
pub(crate) mod transport;
mod under_way;
pub(crate) mod view_cache;
pub(crate) mod views;
