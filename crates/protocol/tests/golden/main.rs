//! Every message byte by byte: what is written must be read by servers and clients of last year.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod copy;
mod data;
mod epochs;
mod many;
mod members;
mod recovery;
mod repair;
mod session;
mod siblings;
mod size_limit;
mod status;
mod strong;
