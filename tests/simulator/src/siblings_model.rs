//! Model checker for the concurrent values of one key. It runs the real record
//! ([`Siblings`](annulet_protocol::siblings::Siblings)) on three replicas and a fallback node,
//! under every interleaving of a few operations. The search is breadth-first, so the trace to a
//! violation is a shortest one.
//!
//! | step | meaning |
//! |---|---|
//! | read | a client reads any one or two replicas; with hints, the fallback node can be one |
//! | attempt | an operation reaches any replica at any time, even after it was overwritten |
//! | relay | the record that an attempt produced reaches any node: late, never or many times |
//! | push | a replica sends its record to another; one old record may be delayed |
//! | hint | the fallback node assigns dots, stores hints, delivers them, and becomes a new actor |
//! | crash | a replica loses its unsynced data and becomes a new actor |
//! | floor | a week passes; replicas close, merge each other's records, and raise their floors |
//!
//! The invariants, checked in every state:
//! - A value that reached a replica is still on some replica, unless an operation that reached any
//!   node had seen it.
//! - A value is absent from the merged records of all replicas if an operation that reached a
//!   replica had seen it.
//! - Any two replicas together return every acknowledged value that was not overwritten, and no
//!   value that an acknowledged operation had seen.
//! - Replicas that exchange their records converge, in any order.
//!
//! The values that an operation has seen are taken from read results, never from a record.
//!
//! Two guarantees are weaker by design. After a crash, only acknowledged values must survive. Long
//! after an operation was sent, when nodes have forgotten it, an overwritten value that was
//! assigned two dots may reappear as a sibling.
//!
//! Not modelled: limits, sizes, expiry, rebalancing, and contexts that no node issued.

mod checks;
mod records;
mod state;
mod steps;

use crate::mixed::Mixed;
use crate::search::{Explored, Space, Successors, explore};
use records::{Id, Records};
use state::{ATTEMPTS_MAX, OPS_MAX, State};
use std::collections::HashMap;
use std::ops::Range;
use steps::Step;

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Adds a value.
    Put,
    /// Removes the values that it has seen.
    Delete,
}

/// Where an operation's context comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It has no context.
    Blind,
    /// A read.
    Read,
    /// The acknowledgement of the operation with this index.
    Ack(usize),
}

/// An operation.
#[derive(Clone, Copy, Debug)]
pub struct Act {
    kind: Kind,
    source: Source,
    attempts: usize,
    at_fallback: bool,
}

impl Act {
    /// Adds a value.
    pub fn put(source: Source) -> Self {
        Self {
            kind: Kind::Put,
            source,
            attempts: 1,
            at_fallback: false,
        }
    }

    /// Deletes the values that a read returned.
    pub fn delete() -> Self {
        Self {
            kind: Kind::Delete,
            ..Self::put(Source::Read)
        }
    }

    /// Sets the number of attempts.
    #[must_use]
    pub fn times(self, attempts: usize) -> Self {
        Self { attempts, ..self }
    }

    /// Sends the last attempt to the fallback node.
    #[must_use]
    pub fn at_fallback(self) -> Self {
        Self {
            at_fallback: true,
            ..self
        }
    }
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Once everything that it depends on is synced. Reads may return unsynced data.
    Group,
    /// Immediately. After a crash, a replica counts in reads once it has merged both others' data.
    Async,
}

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// A node that lost the dots that it assigned remains the same actor.
    IncarnationKept,
    /// A fallback node remains the same actor after it has delivered its hint.
    TenureKept,
    /// Only the new value and its writer's context are replicated, not the whole record.
    DottedAlone,
    /// A retry counts as a new operation.
    RetriedAsAnother,
    /// Overwritten operations are forgotten while their attempts are still in flight.
    PastForgotten,
    /// The context of an acknowledgement covers values that the writer has not seen.
    SiblingsHidden,
    /// A duplicate operation is acknowledged before the original is synced.
    KnownUnsynced,
    /// After a crash under [`Durability::Async`], a replica counts in reads immediately.
    NotCompared,
    /// A dot is assigned with a timestamp that may be at or below the base.
    DotBelowFloor,
    /// Floors are raised without proof.
    Unproved,
    /// A replica that has closed accepts old values from non-replicas.
    LateTaken,
    /// A replica merges the records of others that have not closed yet.
    GatheredEarly,
    /// A replica reports that it has merged everything before syncing it.
    GatheredUnsynced,
    /// A fallback node stores old values that it receives as client writes.
    LateKept,
    /// A hint that should be quarantined for its age is merged with later hints.
    QuarantinedMerged,
    /// The base of a record is not replicated with it.
    #[cfg(feature = "faults")]
    BaseIgnored,
    /// An absent record is returned without the floor as its base.
    AbsentUnfloored,
}

/// The operations and events to explore.
#[derive(Clone, Debug, Default)]
pub struct Scenario {
    /// The operations, which run in any order.
    pub acts: Vec<Act>,
    /// Replicas push their records to each other.
    pub pushes: bool,
    /// One old record is delayed.
    pub holds: bool,
    /// The fallback node stores hints.
    pub hints: bool,
    /// One replica may crash.
    pub crash: Option<Durability>,
    /// A week may pass.
    pub later: bool,
    /// Floors are raised after that week.
    pub floors: bool,
}

impl Scenario {
    /// Explores every reachable state.
    ///
    /// # Errors
    /// The steps to a state that breaks a rule.
    pub fn check(&self, broken: Option<Broken>) -> Result<Explored, String> {
        let attempts = self.acts.iter().map(|act| act.attempts).sum::<usize>();
        assert!(
            self.acts.len() <= OPS_MAX && attempts <= ATTEMPTS_MAX,
            "too many operations"
        );
        let mut starts = vec![0];
        for act in &self.acts {
            starts.push(starts[starts.len() - 1] + act.attempts);
        }
        let mut search = Search {
            scenario: self,
            broken,
            records: Records::new(),
            starts,
            judged: HashMap::default(),
        };
        let first = search.first();
        explore(&mut search, first).map_err(|found| found.to_string())
    }
}

/// A search for a broken rule.
struct Search<'a> {
    scenario: &'a Scenario,
    broken: Option<Broken>,
    records: Records,
    /// The index of each operation's first attempt, followed by the total number of attempts.
    starts: Vec<usize>,
    /// Combinations of replica records that passed the checks, each with its merged record.
    judged: HashMap<u128, Id, Mixed>,
}

impl Search<'_> {
    fn attempts(&self, op: usize) -> Range<usize> {
        self.starts[op]..self.starts[op + 1]
    }

    /// The operation that an attempt belongs to.
    fn op_of(&self, attempt: usize) -> usize {
        self.starts.partition_point(|start| *start <= attempt) - 1
    }

    fn first(&self) -> State {
        let mut first = State::default();
        for (op, act) in first.ops.iter_mut().zip(&self.scenario.acts) {
            op.begun = act.source == Source::Blind;
        }
        first
    }
}

impl Space for Search<'_> {
    type State = State;
    type Step = Step;
    type Key = u128;
    type Violation = String;

    const STATES_MAX: usize = 5_000_000;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        let mut steps = Vec::new();
        self.steps(state, &mut steps);
        for step in steps {
            next.extend(self.apply(state, step).map(|after| (step, Ok(after))));
        }
    }

    fn check(&mut self, state: &State) -> Result<(), Self::Violation> {
        self.check(state)
    }

    fn key(state: &State) -> u128 {
        state.key()
    }

    /// Every operation was acknowledged.
    fn is_goal(&self, state: &State) -> bool {
        let ops = &state.ops[..self.scenario.acts.len()];
        ops.iter().all(|op| op.acked)
    }
}
