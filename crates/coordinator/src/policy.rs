//! Self-contained client policies. Each is a small piece of state with functions over it.
//!
//! - [`peers`]: the latency and state of each node, which rank the replicas
//! - [`hedge`]: the hedging budget
//! - [`retry`]: the retry budget and backoff
//! - [`admission`], [`throttle`]: load shedding when nodes are overloaded
//! - [`breaker`]: failing fast while nodes are down
//! - [`reconnect`]: when to replace connections that may be dead
//! - [`refounding`]: when to follow a cluster that was founded again
//! - [`pacing`]: how much of a burst is in flight at a time
//! - [`batch_backoff`]: when to stop batching for a while
//! - [`unknown_buckets`]: a negative cache of bucket lookups
//! - [`view_checks`]: how often errors make the client look for a newer view

pub mod admission;
pub mod batch_backoff;
pub mod breaker;
pub mod hedge;
pub mod pacing;
pub mod peers;
pub mod reconnect;
pub mod refounding;
pub mod retry;
pub mod throttle;
pub mod unknown_buckets;
pub mod view_checks;
