//! Models one key as a register: its states, and each operation's constraints on them.
//!
//! No two writes share a value or a version, so either one identifies its write wherever it appears
//! in the history. These references are resolved before the search. A write whose answer was lost
//! gets the version that a get returned with its value, and a condition on a version becomes a
//! condition on its write. A state is then just the write that produced it. A read of a value that
//! was never written is a violation in any order.

use crate::operation::{Answer, Condition, Op, Operation, Outcome};
use bytes::Bytes;
use std::collections::{HashMap, HashSet};

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    /// No value.
    Absent,
    /// A value that is never read or named in a condition. All such values are interchangeable.
    Unnamed {
        /// Whether its version is known.
        is_version_known: bool,
    },
    /// The value of this write. It never comes back once it was replaced.
    Value {
        /// The write's index in the history.
        writer: usize,
        /// Whether its version is known.
        is_version_known: bool,
    },
}

/// The states in which an operation's result is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Guard {
    /// Every state.
    Any,
    /// Only this state.
    Is(State),
    /// Every state but this one.
    IsNot(State),
    /// Any value with an unknown version, for a condition on a version that no known write created.
    /// The checker does not track which of those values had it.
    UnknownVersion,
}

/// An operation's precondition and effect on the register.
#[derive(Clone, Debug)]
pub(crate) struct Move {
    /// The operation's index in the history.
    pub(crate) operation: usize,
    /// When it was called.
    pub(crate) start_ns: u64,
    /// When it returned, or `u64::MAX` if it may take effect at any later time.
    pub(crate) end_ns: u64,
    /// Whether it certainly took effect, and so must be placed.
    pub(crate) is_required: bool,
    /// The states in which it can take effect.
    pub(crate) guard: Guard,
    /// The state after it; `None` if it changes nothing.
    pub(crate) makes: Option<State>,
}

/// A problem with a history that does not depend on the order of its operations.
#[derive(Debug, PartialEq)]
pub(crate) enum Flaw {
    /// Answers that contradict each other.
    Contradiction { why: String, operations: Vec<usize> },
    /// Two writes have the same value, so that reads do not tell them apart.
    RepeatedValue(usize, usize),
}

/// The relations between a key's writes, values and versions, as the answers show them.
pub(crate) struct Facts<'a> {
    operations: &'a [&'a Operation],
    /// The write of each value.
    writers: HashMap<&'a Bytes, usize>,
    /// The version that each operation made, if it is known.
    pub(crate) versions: Vec<Option<&'a str>>,
    /// The write that created each version.
    makers: HashMap<&'a str, usize>,
}

impl State {
    fn has_unknown_version(self) -> bool {
        match self {
            Self::Absent => false,
            Self::Unnamed { is_version_known }
            | Self::Value {
                is_version_known, ..
            } => !is_version_known,
        }
    }
}

impl Guard {
    /// Whether an operation with this guard can come in this state.
    pub(crate) fn holds(self, state: State) -> bool {
        match self {
            Self::Any => true,
            Self::Is(wanted) => wanted == state,
            Self::IsNot(unwanted) => unwanted != state,
            Self::UnknownVersion => state.has_unknown_version(),
        }
    }
}

/// Converts the relevant operations into moves, in call order.
///
/// # Errors
/// If the history has a [`Flaw`].
pub(crate) fn moves(operations: &[&Operation]) -> Result<Vec<Move>, Flaw> {
    let facts = Facts::of(operations)?;
    let named = facts.named();
    // Unless a condition names a version that no known write created, it does not matter whether an
    // unnamed value's version is known.
    let assume_known = !facts.has_foreign_conditions();
    let state = |writer: usize| match operations[writer].effect().flatten() {
        None => State::Absent,
        Some(_) => {
            let is_version_known = facts.versions[writer].is_some();
            if named.contains(&writer) {
                State::Value {
                    writer,
                    is_version_known,
                }
            } else {
                State::Unnamed {
                    is_version_known: is_version_known || assume_known,
                }
            }
        }
    };
    let mut moves = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let Some(guard) = facts.guard(operation, state) else {
            continue;
        };
        let is_required = operation.outcome != Outcome::Unknown;
        moves.push(Move {
            operation: index,
            start_ns: operation.start_ns,
            end_ns: match operation.end_ns {
                Some(end_ns) if is_required => end_ns.max(operation.start_ns),
                Some(_) | None => u64::MAX,
            },
            is_required,
            guard,
            makes: operation.effect().map(|_| state(index)),
        });
    }
    moves.sort_by_key(|a_move| a_move.start_ns);
    Ok(moves)
}

impl<'a> Facts<'a> {
    /// Resolves values and versions to their writes.
    ///
    /// # Errors
    /// As [`moves`].
    pub(crate) fn of(operations: &'a [&'a Operation]) -> Result<Self, Flaw> {
        let mut facts = Self {
            operations,
            writers: HashMap::new(),
            versions: operations.iter().map(|o| o.reported_version()).collect(),
            makers: HashMap::new(),
        };
        for (index, operation) in operations.iter().enumerate() {
            if !operation.is_answered_in_kind() {
                return Err(contradiction(
                    "a result does not match its operation",
                    [index],
                ));
            }
            if let Some(Some(value)) = operation.effect()
                && let Some(other) = facts.writers.insert(value, index)
            {
                return Err(Flaw::RepeatedValue(other, index));
            }
        }
        facts.take_versions_from_gets()?;
        facts.find_makers()?;
        facts.find_lost_updates()?;
        Ok(facts)
    }

    fn take_versions_from_gets(&mut self) -> Result<(), Flaw> {
        let mut shown_by: HashMap<usize, usize> = HashMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            let Outcome::Ok(Answer::Found { value, version }) = &operation.outcome else {
                continue;
            };
            let Some(&writer) = self.writers.get(value) else {
                return Err(self.unwritten(index, value));
            };
            let Some(version) = version.as_deref() else {
                continue;
            };
            match self.versions[writer].replace(version) {
                Some(other) if other != version => {
                    let witness = shown_by.get(&writer).copied().unwrap_or(writer);
                    return Err(contradiction(
                        "one value was returned with two versions",
                        [witness, index],
                    ));
                }
                Some(_) | None => shown_by.insert(writer, index),
            };
        }
        Ok(())
    }

    fn find_makers(&mut self) -> Result<(), Flaw> {
        for (index, version) in self.versions.iter().enumerate() {
            if let Some(version) = version
                && let Some(other) = self.makers.insert(version, index)
            {
                return Err(contradiction(
                    "two writes have the same version",
                    [other, index],
                ));
            }
        }
        Ok(())
    }

    /// At most one conditional write can succeed on a version, and none on that of a delete.
    fn find_lost_updates(&self) -> Result<(), Flaw> {
        let mut replaced_by = HashMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            let Some(version) = operation.replaced_version() else {
                continue;
            };
            if let Some(other) = replaced_by.insert(version, index) {
                return Err(contradiction(
                    "two writes replaced the same version: an update was lost",
                    [other, index],
                ));
            }
            if let Some(&maker) = self.makers.get(version)
                && self.operations[maker].effect() == Some(None)
            {
                return Err(contradiction(
                    "a condition held on the version of a delete",
                    [maker, index],
                ));
            }
        }
        Ok(())
    }

    fn unwritten(&self, index: usize, value: &Bytes) -> Flaw {
        let writes_it = |operation: &&&Operation| operation.op.effect() == Some(Some(value));
        let refused = self.operations.iter().position(|o| writes_it(&o));
        match refused {
            Some(refused) => contradiction(
                "a value was read whose write never took effect",
                [refused, index],
            ),
            None => contradiction("a value was read that was never written", [index]),
        }
    }

    /// Writes whose value is read, or whose version is named in a condition.
    fn named(&self) -> HashSet<usize> {
        let named = self.operations.iter().filter_map(|operation| {
            if let Outcome::Ok(Answer::Found { value, .. }) = &operation.outcome {
                return self.writers.get(value).copied();
            }
            self.makers.get(condition_version(operation)?).copied()
        });
        named.collect()
    }

    fn has_foreign_conditions(&self) -> bool {
        let mut versions = self.operations.iter().filter_map(|o| condition_version(o));
        versions.any(|version| !self.makers.contains_key(version))
    }

    /// An operation's guard, or `None` if it cannot take effect or constrains nothing.
    fn guard(&self, operation: &Operation, state: impl Fn(usize) -> State) -> Option<Guard> {
        let (condition, holds) = match (&operation.op, &operation.outcome) {
            (_, Outcome::NotApplied) | (Op::Get, Outcome::Unknown) => return None,
            (Op::Get, Outcome::Ok(Answer::Found { value, .. })) => {
                // `Facts::of` has already rejected reads of values that were never written.
                return Some(Guard::Is(state(self.writers[value])));
            }
            (Op::Get, Outcome::Ok(_)) => return Some(Guard::Is(State::Absent)),
            (Op::Put { .. } | Op::Delete, _) => return Some(Guard::Any),
            (Op::Cas { condition, .. }, outcome) => {
                (condition, *outcome != Outcome::Ok(Answer::NotHeld))
            }
        };
        let wanted = match condition {
            Condition::Absent => Some(State::Absent),
            Condition::Version(version) => match self.makers.get(version.as_str()) {
                Some(&maker) => match state(maker) {
                    // The version of a delete never matches.
                    State::Absent => return (!holds).then_some(Guard::Any),
                    named => Some(named),
                },
                None => None,
            },
        };
        Some(match (wanted, holds) {
            (Some(state), true) => Guard::Is(state),
            (Some(state), false) => Guard::IsNot(state),
            (None, true) => Guard::UnknownVersion,
            (None, false) => Guard::Any,
        })
    }
}

fn condition_version(operation: &Operation) -> Option<&str> {
    match (&operation.op, &operation.outcome) {
        (_, Outcome::NotApplied) => None,
        (
            Op::Cas {
                condition: Condition::Version(version),
                ..
            },
            _,
        ) => Some(version),
        _ => None,
    }
}

fn contradiction<const N: usize>(why: &str, operations: [usize; N]) -> Flaw {
    Flaw::Contradiction {
        why: why.to_owned(),
        operations: operations.to_vec(),
    }
}
