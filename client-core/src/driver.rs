//! Runs the coordinators of `annulet_coordinator` on tokio: sends their messages through
//! [`net`](crate::net), and passes responses, views and timer events back to them.
//!
//! # Layout
//! - [`bootstrap`]: fetches the first view
//! - [`breaker`]: probes unresponsive nodes for the circuit breaker
//! - [`run`]: drives one operation
//! - [`pacer`]: makes the calls of a burst wait their turn
//! - [`shared`]: the state and background tasks shared by all operations of a client
//! - [`key_lock`]: serialises one client's writes to a key of a strong bucket

pub(crate) mod bootstrap;
pub(crate) mod breaker;
pub(crate) mod key_lock;
pub(crate) mod pacer;
pub(crate) mod rediscovery;
pub(crate) mod run;
pub(crate) mod shared;
pub(crate) mod time;
