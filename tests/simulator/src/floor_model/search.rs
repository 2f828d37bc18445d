//! The breadth-first search that both models of purging use.

use crate::mixed::Mixed;
use crate::origins::Origins;
use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Debug};
use std::hash::Hash;

/// A search that finds more states fails. This also bounds its time and memory.
const STATES_MAX: usize = 6_000_000;

/// The size of a search that found no counterexample.
#[derive(Clone, Copy, Debug, Default)]
pub struct Explored {
    /// The states, counting those that differ only by the replicas' names as one.
    pub states: usize,
    /// The states in which some replica has raised its floor.
    pub with_floor: usize,
}

/// A shortest trace that violates a property.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The violation.
    pub violation: Violation,
    /// The steps from the initial state.
    pub trace: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} after {} steps:", self.violation, self.trace.len())?;
        let mut steps = self.trace.iter();
        steps.try_for_each(|step| write!(f, "\n  {step}"))
    }
}

/// A property that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A replica stores a live value, although a record that ended it was purged.
    Resurrected,
    /// A read quorum shows a live value that an acknowledged write has superseded.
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

/// The steps that are possible in a state, each with the state that follows.
pub(crate) type Successors<S> = Vec<(<S as Space>::Step, Result<<S as Space>::State, Violation>)>;

/// A state space.
pub(crate) trait Space {
    type State: Copy + Eq + Hash;
    type Step: Debug;

    fn steps(&mut self, state: &Self::State, next: &mut Successors<Self>);
    fn check(&mut self, state: &Self::State) -> Result<(), Violation>;
    /// The representative of all states that differ from this one only by the replicas' names.
    fn canonical(state: &Self::State) -> Self::State;
    fn has_floor(&self, state: &Self::State) -> bool;
}

/// Visits every state that is reachable from `first`.
///
/// # Panics
/// If there are more than [`STATES_MAX`].
pub(crate) fn explore<S: Space>(
    space: &mut S,
    first: S::State,
) -> Result<Explored, Counterexample> {
    let mut known = HashSet::<_, Mixed>::from_iter([S::canonical(&first)]);
    let mut open = VecDeque::from([(first, 0)]);
    let (mut origins, mut next, mut with_floor) = (Origins::new(), Vec::new(), 0);
    while let Some((state, number)) = open.pop_front() {
        with_floor += usize::from(space.has_floor(&state));
        space.steps(&state, &mut next);
        for (step, after) in next.drain(..) {
            if after.is_ok_and(|after| after == state || !known.insert(S::canonical(&after))) {
                continue;
            }
            let number = origins.note(number, step);
            match after.and_then(|after| space.check(&after).map(|()| after)) {
                Ok(after) => open.push_back((after, number)),
                Err(violation) => {
                    let trace = origins.course(number);
                    return Err(Counterexample { violation, trace });
                }
            }
        }
        assert!(known.len() <= STATES_MAX, "the scenario is too large");
    }
    let states = known.len();
    Ok(Explored { states, with_floor })
}
