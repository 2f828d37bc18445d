//! A linearizability checker for histories of single-key operations.
//!
//! A history is linearizable if each operation can take effect at one instant between its call and
//! its return, such that every response matches that of a register used by a single process in that
//! order. Keys are independent, so each key is checked separately.
//!
//! # Layout
//! - [`operation`]: a request and its outcome; [`lines`]: the JSON Lines format of a history
//! - [`mod@check`]: the search for a valid order; `register`: the constraints that each operation
//!   puts on that order
//! - [`versions`]: the check that versions increase; [`failure`]: the human-readable report
//!
//! This crate neither runs operations nor reads clocks. The simulator and `annulet check` do that.

pub mod check;
pub mod failure;
pub mod lines;
pub mod operation;
mod register;
#[cfg(test)]
mod sample;
pub mod versions;

pub use check::{STEPS_MAX, check};
pub use failure::{Evidence, Failure};
pub use operation::{Answer, Condition, Op, Operation, Outcome};
pub use versions::check_versions;
