//! Simulates clients that put, delete and get one key of an `lww` bucket at `quorum`, with the real
//! coordinators and replica rules. Their clocks differ by up to 24 ms, and some messages are late.
//! In half of the runs, some writes are cancelled.
//!
//! # Layout
//! - this file: the scenarios, and the oracles
//! - `cluster`: the nodes; `clients`: the calls and their messages
//!
//! | oracle | rule |
//! |---|---|
//! | `linearizable` | the history is linearizable, unless a replica fails during it |
//! | `lost` | no read returns a write that had finished before another finished write began |
//! | `own-order` | no later, finished write of its client has followed the last value |
//! | `available` | no call fails |

mod clients;
mod cluster;

use annulet_history::{Answer, Op, Operation, Outcome, STEPS_MAX};
use clients::World;

/// The name of the oracle that failed, and the details.
pub type Violation = (&'static str, String);

/// What happens to the last replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Nothing.
    Healthy,
    /// Its requests or its replies always take longer, as the clients know.
    Lagging,
    /// It refuses connections from the start.
    Killed,
    /// It is silent from the start.
    Frozen,
    /// Its partition begins to move to another node.
    Moving,
    /// It falls silent during the run.
    Dying,
    /// The first client cannot reach it.
    Cut,
}

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A replica denies having stored a version that it has replaced.
    ReplacedForgotten,
    /// A write succeeds although no majority has stored it.
    UnstoredSucceeds,
    /// A read returns a version that no majority has stored.
    UnstoredReturned,
}

/// Runs one seed with 2, 3, 5 or 6 replicas. Returns how many writes were stamped again.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, scenario: Scenario, fault: Option<Fault>) -> Result<usize, Violation> {
    let replicas = match (seed % 6, scenario) {
        (0, Scenario::Healthy | Scenario::Lagging | Scenario::Moving) => 2,
        (1, _) => 5,
        (2, _) => 6,
        _ => 3,
    };
    let mut world = World::new(seed, replicas, scenario, fault);
    world.run()?;
    check_order(&world.history)?;
    if !matches!(scenario, Scenario::Dying | Scenario::Cut) {
        let checked = annulet_history::check(&world.history, STEPS_MAX);
        checked.map_err(|failure| ("linearizable", failure.to_string()))?;
    }
    Ok(world.restamped)
}

/// The calls of a history are in the order in which they began, and the last one is a read.
fn check_order(history: &[Operation]) -> Result<(), Violation> {
    let precedes =
        |one: &Operation, other: &Operation| one.end_ns.is_some_and(|end| end < other.start_ns);
    let writes = || history.iter().filter(|call| call.op != Op::Get);
    for (at, read) in history
        .iter()
        .enumerate()
        .filter(|(_, call)| call.op == Op::Get)
    {
        let shown = writes().position(|write| match (&write.op, &read.outcome) {
            (Op::Put { value }, Outcome::Ok(Answer::Found { value: found, .. })) => value == found,
            _ => false,
        });
        let source = shown.and_then(|at| writes().nth(at));
        let is_later = |write| source.is_none_or(|source| precedes(source, write));
        if let Some(lost) = writes().find(|write| is_later(write) && precedes(write, read)) {
            return Err(("lost", format!("{read} does not show {lost}")));
        }
        let mut following = writes().skip(shown.map_or(0, |at| at + 1));
        let is_own = |write: &Operation| source.is_some_and(|one| one.process == write.process);
        let own = following.find(|write| is_own(write) && write.end_ns.is_some());
        if let Some(own) = own.filter(|_| at + 1 == history.len()) {
            return Err(("own-order", format!("{read} does not show {own}")));
        }
    }
    Ok(())
}
