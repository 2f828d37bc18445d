//! The load generator of `annulet bench`. It is generic over a [`Store`], so that the stores that
//! Annulet is compared with get the same keys, values, pacing and measurement.
//!
//! A closed loop keeps a number of callers busy. An open loop starts calls at a fixed rate, and
//! measures latency from the time at which each call was due.
//!
//! This crate is internal to Annulet, and its API is not stable.
#![forbid(unsafe_code)]

mod clock;
mod run;
mod store;
mod tally;
mod workload;
mod zipfian;

pub use run::{Plan, Values, run};
pub use store::Store;
pub use tally::{Packed, Tally};
pub use workload::{Keys, Workload};
