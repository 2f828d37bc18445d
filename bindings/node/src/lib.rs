//! The native module of the Node package: translates between JavaScript and the façade of the
//! client core, and decides nothing.
//!
//! Results cross over as bytes, many at a time, since each object and each property that is made
//! from here costs: the package around this module makes objects of them.
//!
//! # Layout
//! - [`client`], [`bucket`], [`lock`], [`watch`]: handles, whose calls begin operations
//! - [`merges`]: what is in buckets that merge by themselves
//! - [`port`]: operations that run, and how results reach an event loop, many with one wake-up
//! - [`values`]: what JavaScript gets, written to a [`parcel`]

/// Of Rust's part only: what the engine owns is its own business.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod bucket;
mod client;
mod lock;
mod merges;
mod parcel;
mod port;
mod values;
mod watch;
