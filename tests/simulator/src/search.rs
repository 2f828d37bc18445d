//! The exhaustive search that all models use.

use crate::mixed::Mixed;
use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Debug};
use std::hash::Hash;

/// The size of a search that found no counterexample.
#[derive(Clone, Copy, Debug)]
pub struct Explored {
    /// The states, counting those with the same key as one.
    pub states: usize,
    /// The states on the longest trace that the search followed.
    pub depth: usize,
    /// The states that reach the model's goal. Without any, the scenario proves nothing.
    pub goals: usize,
}

/// A trace that violates a property. A breadth-first search finds a shortest one.
#[derive(Clone, Debug)]
pub struct Counterexample<V> {
    pub violation: V,
    /// The steps from the initial state.
    pub trace: Vec<String>,
}

impl<V: fmt::Display> fmt::Display for Counterexample<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  {}", self.violation, self.trace.join("\n  "))
    }
}

/// The steps that are possible in a state, each with the state that follows.
pub(crate) type Successors<S> = Vec<(
    <S as Space>::Step,
    Result<<S as Space>::State, <S as Space>::Violation>,
)>;

/// A state space.
pub(crate) trait Space {
    type State;
    type Step: Debug;
    type Key: Eq + Hash;
    type Violation;

    /// A search that finds more states panics. This also bounds its time and memory.
    const STATES_MAX: usize = 6_000_000;
    const IS_DEPTH_FIRST: bool = false;

    fn successors(&mut self, state: &Self::State, next: &mut Successors<Self>);
    /// Checks a state once, when it is first found.
    fn check(&mut self, _: &Self::State) -> Result<(), Self::Violation> {
        Ok(())
    }
    /// Equal for equivalent states, such as those that differ only by the replicas' names.
    fn key(state: &Self::State) -> Self::Key;
    fn is_goal(&self, _: &Self::State) -> bool {
        true
    }
}

/// Visits every state that is reachable from `first`.
pub(crate) fn explore<S: Space>(
    space: &mut S,
    first: S::State,
) -> Result<Explored, Counterexample<S::Violation>> {
    let mut known = HashSet::<_, Mixed>::from_iter([S::key(&first)]);
    let mut open = VecDeque::from([(first, 0, 1)]);
    let take = if S::IS_DEPTH_FIRST {
        VecDeque::pop_back
    } else {
        VecDeque::pop_front
    };
    let mut origins = Vec::new();
    let mut next = Vec::new();
    let mut depth = 0;
    let mut goals = 0;
    while let Some((state, number, level)) = take(&mut open) {
        depth = depth.max(level);
        space.successors(&state, &mut next);
        for (step, after) in next.drain(..) {
            if matches!(&after, Ok(after) if !known.insert(S::key(after))) {
                continue;
            }
            origins.push((number, step));
            let checked = after.and_then(|after| space.check(&after).map(|()| after));
            let after = checked.map_err(|violation| Counterexample {
                violation,
                trace: trace(&origins),
            })?;
            goals += usize::from(space.is_goal(&after));
            open.push_back((after, origins.len() as u32, level + 1));
        }
        assert!(known.len() <= S::STATES_MAX, "the scenario is too large");
    }
    Ok(Explored {
        states: known.len(),
        depth,
        goals,
    })
}

/// The steps to the newest state. Entry n has the predecessor of state n + 1 and the step from it.
fn trace(origins: &[(u32, impl Debug)]) -> Vec<String> {
    let mut steps = Vec::new();
    let mut number = origins.len();
    while let Some((before, step)) = origins[..number].last() {
        steps.push(format!("{step:?}"));
        number = *before as usize;
    }
    steps.reverse();
    steps
}
