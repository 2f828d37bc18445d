//! Runs Redis scripts in Luau.
//!
//! A batch with a script runs on a thread of its own, first under tight limits. If a script exceeds
//! those, the batch starts again under the documented ones, which few threads may use at a time.
//! Slow or large scripts therefore do not hold up ordinary ones. Nothing is written before a batch
//! ends, so repeating it is safe.
//!
//! - `threads`: runs batches, and abandons those that cannot be interrupted
//! - `interpreter`: one batch's virtual machine; `prelude.lua`: what a script sees
//! - `convert`: Lua values and replies; `compile`: source to bytecode

mod compile;
mod convert;
mod interpreter;
#[cfg(test)]
mod tests;
mod threads;

pub(super) use self::interpreter::Luau;
pub(super) use self::threads::Threads;
use std::time::Duration;

/// What one run of a script may use.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Processor time, so that a busy machine fails no script.
    time: Duration,
    memory_bytes: usize,
}

const TIGHT: Limits = Limits {
    time: Duration::from_millis(10),
    memory_bytes: 4 << 20,
};
pub(super) const FULL: Limits = Limits {
    time: Duration::from_secs(1),
    memory_bytes: 64 << 20,
};
