//! Support code for the system tests of Annulet. The simulator and the model checkers are in the
//! `annulet-simulator` crate.
//!
//! # Layout
//! - `cluster`: clusters of real server processes (feature `cluster`)
//! - `conformance`: the Rust runner of the conformance cases (feature `cluster`)
//! - [`decoders`]: every decoder of untrusted bytes, and the properties that must hold for any
//!   input
// Not `forbid`, because the allocation counter needs `unsafe`.
#![deny(unsafe_code)]

#[cfg(feature = "cluster")]
pub mod cluster;
#[cfg(feature = "cluster")]
pub mod conformance;
pub mod decoders;
