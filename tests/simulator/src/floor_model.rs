//! An exhaustive model of purging in an `lww` bucket: one key on three replicas.
//!
//! The replicas run the shipped code for writes, reads, anti-entropy, the proof, purging and
//! corruption repair. The model chooses the order of these steps:
//!
//! | step | meaning |
//! |---|---|
//! | send | a write arrives from its client, as a hint or as a repair: late, repeatedly or never |
//! | close, pull, poll, purge | the background work of one replica |
//! | corrupt, witness, restore | a record becomes unreadable; each peer is read; it is replaced |
//!
//! A write counts as acknowledged once two replicas have stored or confirmed it or a newer one.
//! That includes the result of a read, which waits for its repair. [`Violation`] lists the
//! properties, which are checked in every state.
//!
//! The model leaves out rebalancing, crashes and the interleavings within one read or one pull.
//! [`handoff`] adds hints and moves, for a write that only one node holds.

pub(crate) mod cluster;
pub mod handoff;
pub(crate) mod replicas;
mod space;

use crate::search::{self, Explored};
use annulet_protocol::bucket::Mode;
use replicas::Replicas;
use std::fmt;

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expires {
    /// At this time in milliseconds, which has passed.
    At(u8),
    /// At a time that has not come.
    Later,
}

/// A write. Its first field is its timestamp in milliseconds, at most 150.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a value.
    Put(u8, Expires),
    /// Deletes the value.
    Delete(u8),
    /// Sets the expiry of the preceding put.
    Touch(u8, Expires),
}

/// The writes and failures to explore.
#[derive(Clone, Debug, Default)]
pub struct Scenario {
    /// At most eight writes, in the order in which they supersede each other.
    pub writes: Vec<Write>,
    /// The times that replicas may close, in milliseconds.
    pub closings_ms: Vec<u8>,
    /// How often a record becomes corrupt. One is corrupt at a time.
    pub corruptions: u8,
    /// Lets a renewal outlive the purge of an earlier touch that had shortened the TTL. A replica
    /// that has yet to merge that touch accepts the renewal, which then wins as the last write.
    pub allows_revival: bool,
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
        let replicas = Replicas::new(Mode::Lww);
        #[cfg(feature = "faults")]
        let replicas = replicas.with_fault(self.fault);
        search::explore(&mut space::Lww::new(self, replicas), Default::default())
    }
}

/// A shortest trace that violates a property.
pub type Counterexample = search::Counterexample<Violation>;

/// A property that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A replica stores a live value, although a record that ended it was purged.
    Resurrected,
    /// A read quorum returns a live value that an acknowledged write has superseded.
    StaleRead,
    /// A live, acknowledged value is missing from a read quorum, or is covered by an absent reply.
    Lost,
    /// A replica rejects a timely renewal of a live record.
    NotRenewed,
    /// A complete round of the proof leaves a dead record, or fails to repair a live one.
    NotConverged,
    /// The results of the calls have no sequential order in which versions rise.
    NotLinearizable,
    /// One write took effect under two ballots.
    AppliedTwice,
    /// A read of a key that no replica stores needs a Paxos round.
    AbsentReadStores,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
