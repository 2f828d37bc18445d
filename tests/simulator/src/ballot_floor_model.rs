//! An exhaustive model of purging in a `strong` bucket: one key on three replicas.
//!
//! The replicas and their background work are those of [`floor_model`](crate::floor_model). Clients
//! decide with the coordinator's `Votes`, `Basis`, `Proposal` and `Tried`. The model chooses the
//! order of these steps:
//!
//! | step | meaning |
//! |---|---|
//! | begin | a call starts, once its client's previous call has ended |
//! | ask | a replica gets the call's read, prepare or accept, and the client gets the answer |
//! | deliver | a replica gets any earlier accept, and the answer is lost |
//! | retry | a call stops waiting for acceptances, and uses its next ballot |
//! | give up | a write that another call will resolve ends with an unknown outcome |
//!
//! The scenario fixes the ballots, because safety must not depend on how clients choose them.
//! [`Violation`] lists the properties. The model leaves out rebalancing, crashes, large values and
//! skewed clocks.

mod history;
mod space;

pub use crate::floor_model::{Counterexample, Violation};

use crate::floor_model::replicas::Replicas;
use crate::search::{self, Explored};
use annulet_protocol::bucket::Mode;

/// When the value of [`Request::Lease`] expires, in milliseconds.
pub const EXPIRY_MS: u8 = 25;
/// In place of a ballot: the one that the client's previous call has reserved.
pub const RESERVED: u8 = 0;
const CALLS_MAX: usize = 5;
const ROUNDS_MAX: usize = 2;

/// The request of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Sets a value.
    Put,
    /// Sets a value if the key has none.
    Create,
    /// Sets a value that expires at [`EXPIRY_MS`].
    Lease,
    /// Removes the expiry of the value, if there is one.
    Renew,
    /// Deletes the value.
    Delete,
    /// Reads the value.
    Read,
    /// Resolves the call with this index, counted across all clients, once it has given up.
    Resolve(usize),
    /// Not a request: the clocks pass [`EXPIRY_MS`]. No replica closes that time before.
    Expire,
}

/// A request, and the ballot of each of its rounds as a time in milliseconds, at most 150.
pub type Call = (Request, &'static [u8]);

/// The scenario to explore.
#[derive(Clone, Debug, Default)]
pub struct Scenario {
    /// The calls of each client: at most five in all, of at most two rounds each.
    pub clients: Vec<Vec<Call>>,
    /// This many calls of the first client have completed at two replicas when the search starts.
    /// Their accepts can still reach the third.
    pub completed: usize,
    /// The times that replicas may close, in milliseconds.
    pub closings_ms: Vec<u8>,
    /// The deliberate bug of all replicas.
    #[cfg(feature = "faults")]
    pub fault: Option<annulet_replica::rules::Fault>,
}

impl Scenario {
    /// Explores every interleaving.
    ///
    /// # Errors
    /// A shortest trace that violates a property.
    ///
    /// # Panics
    /// If the scenario is invalid or too large.
    pub fn check(&self) -> Result<Explored, Counterexample> {
        let replicas = Replicas::new(Mode::Strong);
        #[cfg(feature = "faults")]
        let replicas = replicas.with_fault(self.fault);
        let mut space = space::Strong::new(self, replicas);
        let first = space.first();
        search::explore(&mut space, first)
    }
}
