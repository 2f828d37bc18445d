//! The search for a linearization of each key's operations.
//!
//! The algorithm is Wing and Gong's ("Testing and verifying concurrent objects", 1993). Among the
//! unplaced operations that were called before the first pending return, it places one whose result
//! fits the current state, and backtracks at a dead end. Following Lowe ("Testing for
//! linearizability", 2016), calls and returns form a linked list from which placed operations are
//! removed, and no configuration (the placed operations and the state) is expanded twice.
//! Operations of unknown outcome have no return, and need not be placed.
//!
//! Each value identifies its write (see [`register`]), which allows this pruning:
//! - An operation that changes nothing is placed as early as possible. Moving it forward in a valid
//!   order does not affect the states that the others see.
//! - An overwritten value never returns. A state is therefore left only after all required
//!   operations that need it are placed. The write that leaves it may be the last of those.
//! - Of candidate writes with the same guard and effect, only the one that returns first is tried.
//!   In an order that starts with another, the two can be swapped: the operations between them were
//!   called before the earlier return, and so also before the later one.
//! - A write of unknown outcome is placed only if it enables the next operation. This holds in the
//!   shortest valid order: the write could be omitted before an unconditional write or at the end,
//!   and enabled operations that change nothing are already placed. The same applies to a run of
//!   such writes, so some required operation must be blocked before them. A write that explains no
//!   result is never placed.
//! - A configuration is skipped if one was seen that differs only in having placed a subset of its
//!   writes of unknown outcome. Any continuation of this one also continues that one.
//!
//! The order of candidates affects only speed. The write whose value is needed first, by the return
//! times of its readers, is tried first.

mod list;
mod longest;
mod placed;

use crate::failure::{Evidence, Failure};
use crate::operation::Operation;
use crate::register::{self, Flaw, Guard, Move, State};
use bytes::Bytes;
use list::{Calls, Event};
use longest::Longest;
use placed::{Placed, Seen};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

/// A step limit that suffices for a valid history of many thousand operations on one key, from tens
/// of processes. Each step uses about 100 bytes.
pub const STEPS_MAX: usize = 1_000_000;

/// Checks that each key's operations are linearizable, trying at most `steps_max` writes per key.
///
/// # Errors
/// A violation, if any key has one. Otherwise, a key for which the check was inconclusive.
pub fn check(history: &[Operation], steps_max: usize) -> Result<(), Failure> {
    let mut undecided = None;
    for (key, operations) in by_key(history) {
        match check_key(key, &operations, steps_max) {
            Ok(()) => {}
            Err(failure @ Failure::Violation(_)) => return Err(failure),
            Err(failure @ Failure::Undecided(_)) => undecided = undecided.or(Some(failure)),
        }
    }
    undecided.map_or(Ok(()), Err)
}

/// The operations on each key, in the order of the keys.
pub(crate) fn by_key(history: &[Operation]) -> BTreeMap<&Bytes, Vec<&Operation>> {
    let mut keys: BTreeMap<&Bytes, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys
}

fn check_key(key: &Bytes, operations: &[&Operation], steps_max: usize) -> Result<(), Failure> {
    let moves = register::moves(operations).map_err(|flaw| failure(key, operations, flaw))?;
    let mut search = Search::new(&moves, steps_max);
    let clone = |a_move: usize| operations[moves[a_move].operation].clone();
    let (is_violation, why) = match search.run() {
        End::Found => return Ok(()),
        End::Exhausted => {
            let why = "no order of the operations explains their results";
            (true, why.to_owned())
        }
        End::StepLimit => (false, format!("no order was found in {steps_max} steps")),
    };
    let evidence = Evidence {
        key: key.clone(),
        why,
        prefix: search.longest.order.into_iter().map(clone).collect(),
        unplaced: search.longest.stuck.into_iter().map(clone).collect(),
    };
    Err(if is_violation {
        Failure::Violation(evidence)
    } else {
        Failure::Undecided(evidence)
    })
}

/// Converts a flaw into a failure with its evidence.
pub(crate) fn failure(key: &Bytes, operations: &[&Operation], flaw: Flaw) -> Failure {
    let evidence = |why, unplaced: &[usize]| Evidence {
        key: key.clone(),
        why,
        prefix: Vec::new(),
        unplaced: unplaced.iter().map(|i| operations[*i].clone()).collect(),
    };
    match flaw {
        Flaw::Contradiction { why, operations } => Failure::Violation(evidence(why, &operations)),
        Flaw::RepeatedValue(one, other) => {
            let why = "two operations write the same value, so a read of it is ambiguous";
            Failure::Undecided(evidence(why.to_owned(), &[one, other]))
        }
    }
}

/// How a search ends.
enum End {
    Found,
    Exhausted,
    StepLimit,
}

/// The state of a search. Moves are identified by their index.
struct Search<'a> {
    moves: &'a [Move],
    steps_left: usize,
    /// The required moves that are not placed yet.
    calls: Calls,
    /// The moves of unknown outcome, in call order.
    optional: Vec<Optional>,
    /// For each move, the time by which its value must have been written.
    deadlines: Vec<u64>,
    state: State,
    order: Vec<usize>,
    placed: Placed,
    /// For each state, the number of unplaced required moves that need it.
    waiting: HashMap<State, usize>,
    seen: Seen,
    longest: Longest,
}

/// A move of unknown outcome.
struct Optional {
    index: usize,
    /// Whether it can enable another optional move.
    enables_optional: bool,
}

/// A configuration to which the search can backtrack.
struct Branch {
    state: State,
    /// The number of placed moves.
    length: usize,
    /// Moves still to try, the best last.
    candidates: Vec<usize>,
}

impl<'a> Search<'a> {
    fn new(moves: &'a [Move], steps_max: usize) -> Self {
        let mut waiting = HashMap::new();
        let mut needed_by: HashMap<State, u64> = HashMap::new();
        for a_move in moves.iter().filter(|a_move| a_move.is_required) {
            if let Guard::Is(state @ State::Value { .. }) = a_move.guard {
                *waiting.entry(state).or_default() += 1;
                let by = needed_by.entry(state).or_insert(u64::MAX);
                *by = a_move.end_ns.min(*by);
            }
        }
        let deadline = |a_move: &Move| {
            let needed_by = a_move.makes.and_then(|made| needed_by.get(&made));
            needed_by.map_or(a_move.end_ns, |by| a_move.end_ns.min(*by))
        };
        Self {
            moves,
            steps_left: steps_max,
            calls: Calls::of(moves),
            optional: Optional::of(moves),
            deadlines: moves.iter().map(deadline).collect(),
            state: State::Absent,
            order: Vec::new(),
            placed: Placed::none_of(moves),
            waiting,
            seen: Seen::default(),
            longest: Longest::default(),
        }
    }

    fn run(&mut self) -> End {
        self.observe();
        let mut branches = vec![self.branch()];
        while !self.calls.is_empty() {
            let Some(branch) = branches.last_mut() else {
                self.record_longest();
                return End::Exhausted;
            };
            let Some(next) = branch.candidates.pop() else {
                branches.pop();
                continue;
            };
            let state = branch.state;
            let length = branch.length;
            if self.steps_left == 0 {
                self.record_longest();
                return End::StepLimit;
            }
            self.steps_left -= 1;
            self.go_back(state, length);
            self.place(next);
            self.observe();
            if self.seen.insert(self.state, &self.placed) {
                branches.push(self.branch());
            }
        }
        End::Found
    }

    /// Places every enabled move that changes nothing.
    fn observe(&mut self) {
        let mut event = self.calls.first();
        while let Event::Call(next) = event {
            let a_move = &self.moves[next];
            if a_move.makes.is_none() && a_move.guard.holds(self.state) {
                self.place(next);
            }
            event = self.calls.after(next);
        }
    }

    /// Collects the candidates for the next move.
    fn branch(&self) -> Branch {
        let mut candidates = Vec::new();
        let mut blocked = Vec::new();
        let mut event = self.calls.first();
        while let Event::Call(next) = event {
            let a_move = &self.moves[next];
            if !a_move.guard.holds(self.state) {
                blocked.push(a_move.guard);
            } else if self.can_change(a_move) {
                candidates.push(next);
            }
            event = self.calls.after(next);
        }
        if let Event::Return(first) = event
            && !blocked.is_empty()
        {
            self.add_optional(self.moves[first].end_ns, &blocked, &mut candidates);
        }
        self.dedup_equivalent(&mut candidates);
        candidates.sort_by_key(|next| Reverse(self.deadlines[*next]));
        Branch {
            state: self.state,
            length: self.order.len(),
            candidates,
        }
    }

    /// Adds the writes of unknown outcome that were called by the first pending return, and that
    /// may enable a blocked move.
    fn add_optional(&self, first_return_ns: u64, blocked: &[Guard], candidates: &mut Vec<usize>) {
        for optional in &self.optional {
            let a_move = &self.moves[optional.index];
            if a_move.start_ns > first_return_ns {
                break;
            }
            let Some(made) = a_move.makes.filter(|made| *made != self.state) else {
                continue;
            };
            if !self.placed.has(optional.index)
                && (optional.enables_optional || blocked.iter().any(|guard| guard.holds(made)))
                && self.can_change(a_move)
            {
                candidates.push(optional.index);
            }
        }
    }

    /// Keeps, of candidates with the same guard and effect, the one that returns first.
    fn dedup_equivalent(&self, candidates: &mut Vec<usize>) {
        let kind = |index: &usize| (self.moves[*index].guard, self.moves[*index].makes);
        candidates.sort_by_key(|index| (kind(index), self.moves[*index].end_ns, *index));
        candidates.dedup_by_key(|index| kind(index));
    }

    /// Whether a move can leave the current state: its guard holds, and no other move needs it.
    fn can_change(&self, a_move: &Move) -> bool {
        let waits_itself = a_move.is_required && a_move.guard == Guard::Is(self.state);
        let waiting = self.waiting.get(&self.state).copied().unwrap_or(0);
        a_move.guard.holds(self.state) && waiting <= usize::from(waits_itself)
    }

    fn place(&mut self, next: usize) {
        let a_move = &self.moves[next];
        if a_move.is_required {
            self.calls.take_out(next);
            if let Guard::Is(state) = a_move.guard
                && let Some(waiting) = self.waiting.get_mut(&state)
            {
                *waiting -= 1;
            }
        }
        self.placed.insert(next);
        self.order.push(next);
        self.state = a_move.makes.unwrap_or(self.state);
    }

    fn go_back(&mut self, state: State, length: usize) {
        if self.order.len() > length {
            self.record_longest();
        }
        self.longest.go_back(length);
        for last in self.order.drain(length..).rev() {
            let a_move = &self.moves[last];
            self.placed.remove(last);
            if a_move.is_required {
                self.calls.put_back(last);
                if let Guard::Is(state) = a_move.guard
                    && let Some(waiting) = self.waiting.get_mut(&state)
                {
                    *waiting += 1;
                }
            }
        }
        self.state = state;
    }

    fn record_longest(&mut self) {
        if !self.longest.is_exceeded_by(self.order.len()) {
            return;
        }
        let mut stuck = Vec::new();
        let mut event = self.calls.first();
        while let Event::Call(next) = event {
            stuck.push(next);
            event = self.calls.after(next);
        }
        self.longest.record(&self.order, stuck);
    }
}

impl Optional {
    fn of(moves: &[Move]) -> Vec<Self> {
        let optional = || moves.iter().enumerate().filter(|(_, m)| !m.is_required);
        let guards: HashSet<Guard> = optional().map(|(_, m)| m.guard).collect();
        let enables_optional = |made: State| {
            let mut guards = guards.iter().filter(|guard| **guard != Guard::Any);
            guards.any(|guard| guard.holds(made))
        };
        let optional = optional().map(|(index, a_move)| Self {
            index,
            enables_optional: a_move.makes.is_some_and(enables_optional),
        });
        optional.collect()
    }
}

#[cfg(test)]
mod tests;
