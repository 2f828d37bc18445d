//! Annulet's gateway: stateless HTTP and Redis APIs in front of the client. See docs/gateway.md.
//!
//! This crate is a part of the `annulet` binary, and has no stable API.
//!
//! # Layout
//! - `start`: binds the listeners and serves them; `credentials`: TLS files and tokens
//! - `access`: who may send a request; `url`, `conditions`: what a request asks for
//! - `api`: the HTTP operations; `metrics`, `readiness`: monitoring
//! - `budget`: the memory for values; `reads`: reads within it. Neither depends on HTTP.
//! - `redis`: the Redis listener
//! - [`connections`], [`headers`], [`query`], [`reply`]: an HTTP server that the dashboard shares
#![forbid(unsafe_code)]

mod access;
mod api;
mod budget;
mod clock;
mod conditions;
pub mod connections;
mod credentials;
mod error;
pub mod headers;
mod metrics;
mod permits;
pub mod query;
mod readiness;
mod reads;
mod redis;
pub mod reply;
mod start;
pub mod text;
mod url;

pub use self::access::Rights;
pub use self::credentials::Sources;
pub use self::error::StartError;
pub use self::redis::{Database, LocalRedis, RedisOptions};
pub use self::start::{Bound, Gateway, Options};
