//! Property tests of the ring: partition tables, moves and random sequences of membership changes.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod moves;
mod planner;
mod rebalance;
mod reconcile;
mod scale;
mod space;
mod support;
