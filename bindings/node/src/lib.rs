//! The native module of the Node package. It translates between JavaScript and the client's facade,
//! and contains no client logic.
//!
//! Results cross to JavaScript as batches of bytes, which the package decodes, because creating
//! objects and properties from native code is slow.
//!
//! # Layout
//! - [`client`], [`bucket`], [`lock`], [`watch`]: handles, whose methods start operations
//! - [`merges`]: counters and sets for the built-in merges
//! - [`port`]: tracks running operations, and delivers their results to the event loop in batches
//! - [`request`]: converts the arguments of calls that cross by name
//! - [`values`]: encodes results into a [`result_buffer`]

/// For Rust's allocations only; the JavaScript engine keeps its own allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod bucket;
mod client;
mod lock;
mod merges;
mod port;
mod request;
mod result_buffer;
mod values;
mod watch;
