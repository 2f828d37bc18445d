//! The native library of the Swift package. It translates between Swift and the client's facade,
//! and contains no client logic.
//!
//! UniFFI generates the Swift module `AnnuletCore` from these exports, and `Sources/Annulet` wraps
//! it in the public API. UniFFI does not propagate the cancellation of a Swift task, so each
//! operation takes a [`token::Token`] for that.
//!
//! # Layout
//! - [`client`], [`bucket`], [`lock`], [`watch`]: handles, whose methods start operations
//! - [`merges`]: counters and sets for the built-in merges
//! - [`steps`]: multi-step operations
//! - [`log`]: the core's events
//! - [`token`][]: cancellation
//! - [`request`], [`options`], [`values`]: conversion of options and results

// UniFFI passes an error by value, and cannot export a box.
#![allow(clippy::result_large_err)]

uniffi::setup_scaffolding!("annulet");

/// For Rust's allocations only; the host program keeps its own allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod bucket;
mod client;
mod lock;
mod log;
mod merges;
mod options;
mod request;
mod steps;
mod token;
mod values;
mod watch;
