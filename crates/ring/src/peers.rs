//! How nodes exchange control traffic, at a cost per node that does not grow with the cluster.
//!
//! # Layout
//! - [`overlay`]: each node's fixed neighbors
//! - [`heartbeat`]: the peers of each heartbeat round, and which neighbors are silent
//! - [`gossip`]: forwarding new epochs from neighbor to neighbor
//! - [`survey`]: asking many nodes through a tree of requests

pub mod gossip;
pub mod heartbeat;
pub mod overlay;
pub mod survey;
