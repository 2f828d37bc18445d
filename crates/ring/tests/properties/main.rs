//! What holds of every ring: tables, moves and courses of members drawn at random.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod course;
mod moves;
mod planner;
mod rebalance;
mod scale;
mod support;
