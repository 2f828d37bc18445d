//! Atomic increments. A counter is a value of decimal text.
//!
//! The promises of a round carry the current value, so an increment needs no read first. A client
//! combines its queued increments of one key into one operation with one log entry, whose members
//! never change once it has started. Each round may find another value, so the results are kept by
//! ballot: the log says which round was applied.

use super::round::Basis;
use crate::error::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::{Change, Condition};
use std::collections::VecDeque;

/// The length of the longest counter, `i64::MIN`.
pub(super) const COUNTER_BYTES_MAX: u32 = 20;
/// The most increments in one operation.
pub const COMBINED_MAX: usize = 4_096;

/// One caller's increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Increment {
    /// The amount to add.
    pub by: i64,
    /// The expiry time of a counter that this increment creates.
    pub expires_at_ms: Option<u64>,
    /// Fail if the key has no value.
    pub must_exist: bool,
}

/// A counter after an increment, as returned by `Bucket::increment_detailed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Count {
    /// The new value.
    pub value: i64,
    /// When the counter expires, in milliseconds since the Unix epoch. `None`: never.
    pub expires_at_ms: Option<u64>,
}

/// Reads a counter: an optional minus sign and decimal digits, without leading zeros.
pub fn parse_counter(value: &[u8]) -> Option<i64> {
    let short = Some(value).filter(|value| value.len() <= COUNTER_BYTES_MAX as usize)?;
    let number: i64 = std::str::from_utf8(short).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}

/// The state of a key, as an increment sees it.
#[derive(Clone, Copy, Debug)]
enum CounterState {
    Absent,
    Counter(Count),
    NotANumber,
}

impl Increment {
    fn apply(self, state: CounterState) -> Result<Count> {
        let refused = |kind, why| Err(Error::new(kind, why).with_outcome(Outcome::NotApplied));
        let before = match state {
            CounterState::Counter(count) => count,
            CounterState::Absent if self.must_exist => {
                let why = "cannot increment: the key has no value";
                return refused(ErrorKind::Conflict, why.to_owned());
            }
            CounterState::Absent => Count {
                value: 0,
                expires_at_ms: self.expires_at_ms,
            },
            CounterState::NotANumber => {
                let why = "cannot increment: the value is not a 64-bit integer in decimal text";
                return refused(ErrorKind::InvalidInput, why.to_owned());
            }
        };
        match before.value.checked_add(self.by) {
            Some(value) => Ok(Count { value, ..before }),
            None => refused(
                ErrorKind::InvalidInput,
                format!(
                    "cannot increment {} by {}: the result would overflow a signed 64-bit integer",
                    before.value, self.by
                ),
            ),
        }
    }
}

/// The members of a combined increment, and what each of its rounds started from.
#[derive(Clone, Debug)]
pub(super) struct Combined {
    members: Vec<Increment>,
    rounds: Vec<(Ballot, CounterState)>,
}

impl Combined {
    pub(super) fn new(members: Vec<Increment>) -> Self {
        let rounds = Vec::new();
        Self { members, rounds }
    }

    /// The change that the round of `ballot` makes of `basis`.
    pub(super) fn plan(&mut self, ballot: Ballot, basis: &Basis, now_ms: u64) -> Change {
        let head = &basis.register.head;
        let state = match (head.is_live(now_ms), basis.counter()) {
            (false, _) => CounterState::Absent,
            (true, None) => CounterState::NotANumber,
            (true, Some(value)) => CounterState::Counter(Count {
                value,
                expires_at_ms: head.expires_at_ms,
            }),
        };
        self.rounds.push((ballot, state));
        match self.apply(state).flatten().last() {
            Some(count) => Change::Set {
                value: count.value.to_string().into(),
                expires_at_ms: count.expires_at_ms,
                condition: Condition::Always,
            },
            None => Change::Decline,
        }
    }

    /// The result of each member, if the round of `ballot` decided the operation.
    pub(super) fn results(&self, ballot: Ballot) -> Option<Vec<Result<Count>>> {
        let (_, state) = self.rounds.iter().find(|(round, _)| *round == ballot)?;
        Some(self.apply(*state).collect())
    }

    fn apply(&self, mut state: CounterState) -> impl Iterator<Item = Result<Count>> {
        self.members.iter().map(move |member| {
            let result = member.apply(state);
            result.inspect(|count| state = CounterState::Counter(*count))
        })
    }
}

/// Takes the members of the next operation from a key's queue, oldest first. Returns those that
/// have waited too long, and those that run.
///
/// `time` gives a member's timeout and deadline. An operation ends at its first member's deadline,
/// so a member with less than a quarter of its time left would endanger all the others.
pub fn take_members<T>(
    queue: &mut VecDeque<T>,
    now_ms: u64,
    time: impl Fn(&T) -> (u64, u64),
) -> (Vec<T>, Vec<T>) {
    let is_late = |member: &&T| {
        let (timeout_ms, deadline_ms) = time(member);
        deadline_ms.saturating_sub(now_ms) < timeout_ms / 4
    };
    let late = queue.iter().take_while(is_late).count();
    let late = queue.drain(..late).collect();
    (late, queue.drain(..queue.len().min(COMBINED_MAX)).collect())
}
