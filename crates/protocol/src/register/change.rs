//! The changes that a round can apply to a register. The set is fixed, so that nodes never run
//! application code.

use super::{Entry, Fate, Register};
use crate::ballot::Ballot;
use crate::ids::OpId;
use crate::record::Kind;
use bytes::Bytes;

/// The precondition of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    Always,
    /// If the key has a value of this version.
    Version(Ballot),
    /// If the key has a value of this version and expiry time. A touch changes only the latter.
    VersionAndExpiry(Ballot, Option<u64>),
    /// If the key has no value.
    Absent,
}

/// The change that a round applies to a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Set a value.
    Set {
        /// The value.
        value: Bytes,
        /// When it expires, in milliseconds since the Unix epoch.
        expires_at_ms: Option<u64>,
        /// The precondition.
        condition: Condition,
    },
    /// Replace the value with a tombstone.
    Delete {
        /// The precondition.
        condition: Condition,
    },
    /// Replace the value with a tombstone. Fails if there is no value.
    Remove,
    /// A write that fails, unless an earlier round has applied it.
    Decline,
    /// Set the value's expiry and keep its version. Fails if there is no value.
    Touch {
        /// Milliseconds since the Unix epoch; `None`: never.
        expires_at_ms: Option<u64>,
    },
    /// Change nothing, and only commit the current state.
    Identity,
    /// Log the operation as refused, unless its outcome is already known.
    Resolve,
}

/// One attempt at a change.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The round.
    pub ballot: Ballot,
    /// The operation. For [`Change::Resolve`], the one to resolve.
    pub op: OpId,
    /// The first round in which the change may have been accepted, if any.
    pub since: Option<Ballot>,
    /// The time by which expiry is judged, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The outcome of a round, which holds only once the round has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This round or an earlier one applied the change. The ballot is the version that it wrote, or
    /// for a touch the version that it found.
    Applied(Ballot),
    /// The condition does not hold, and the change was not made.
    Failed,
    /// The operation is permanently refused.
    Refused,
    /// The outcome is unknown, because later operations have pushed it out of the log. The change
    /// was not applied again.
    Forgotten,
    /// No change was requested.
    Settled,
}

/// Where the value of a changed register comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewValue {
    /// The previous register's value.
    Kept,
    /// This value, which is empty for a tombstone.
    Is(Bytes),
}

/// A register after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The register to be accepted.
    pub register: Register,
    /// Its value.
    pub value: NewValue,
    /// The operation's outcome.
    pub verdict: Verdict,
}

impl Change {
    /// Whether this is anything but [`Change::Identity`].
    pub fn is_write(&self) -> bool {
        *self != Self::Identity
    }
}

impl Register {
    /// Applies a change at most once. The log is checked **before** the condition, because an
    /// earlier attempt may have been accepted and so made the condition false.
    pub fn change(&self, bucket_key: (u32, &[u8]), turn: &Turn, change: &Change) -> Changed {
        let (bucket, key) = bucket_key;
        let known = self.log.find(&turn.op).filter(|_| change.is_write());
        let verdict = match known.map(|entry| (entry.fate, entry.at)) {
            Some((Fate::Applied, _)) if matches!(change, Change::Touch { .. }) => {
                Some(Verdict::Applied(self.head.version))
            }
            Some((Fate::Applied, at)) => Some(Verdict::Applied(at)),
            Some((Fate::Refused, _)) => Some(Verdict::Refused),
            None => {
                let proved = |since| self.log.is_complete_since(since);
                let open = turn.since.is_some_and(|since| !proved(since));
                (open && change.is_write()).then_some(Verdict::Forgotten)
            }
        };
        match verdict {
            Some(verdict) => self.settled(verdict),
            None => self.first_time((bucket, key), turn, change),
        }
    }

    /// The same as [`Register::change`] for an operation that has not been applied.
    pub fn first_time(&self, at: (u32, &[u8]), turn: &Turn, change: &Change) -> Changed {
        let live = self.head.is_live(turn.now_ms);
        let holds = |condition: &Condition| match condition {
            Condition::Always => true,
            Condition::Version(version) => live && self.head.version == *version,
            Condition::VersionAndExpiry(version, expires_at_ms) => {
                live && self.head.version == *version && self.head.expires_at_ms == *expires_at_ms
            }
            Condition::Absent => !live,
        };
        let (bucket, key) = at;
        match change {
            Change::Set {
                value,
                expires_at_ms,
                condition,
            } if holds(condition) => {
                self.overwritten(at, turn, Some((value, *expires_at_ms)), true)
            }
            Change::Delete { condition } if holds(condition) => {
                self.overwritten(at, turn, None, true)
            }
            Change::Remove if live => self.overwritten(at, turn, None, true),
            Change::Touch { expires_at_ms } if live => {
                let mut register = self.clone();
                register.head.expires_at_ms = *expires_at_ms;
                register.log_outcome(bucket, key, turn, Fate::Applied);
                Changed {
                    register,
                    value: NewValue::Kept,
                    verdict: Verdict::Applied(self.head.version),
                }
            }
            Change::Resolve => {
                let mut register = self.clone();
                register.log_outcome(bucket, key, turn, Fate::Refused);
                Changed {
                    register,
                    value: NewValue::Kept,
                    verdict: Verdict::Refused,
                }
            }
            Change::Identity => self.unchanged(at, turn, Verdict::Settled),
            Change::Set { .. }
            | Change::Delete { .. }
            | Change::Remove
            | Change::Decline
            | Change::Touch { .. } => self.unchanged(at, turn, Verdict::Failed),
        }
    }

    /// Keeps the current state, except that an expired value becomes a tombstone, so that no later
    /// reader can see it.
    fn unchanged(&self, at: (u32, &[u8]), turn: &Turn, verdict: Verdict) -> Changed {
        let changed = if self.head.is_expired(turn.now_ms) {
            self.overwritten(at, turn, None, false)
        } else {
            self.settled(verdict)
        };
        Changed { verdict, ..changed }
    }

    fn settled(&self, verdict: Verdict) -> Changed {
        Changed {
            register: self.clone(),
            value: NewValue::Kept,
            verdict,
        }
    }

    /// Replaces the value, or writes a tombstone. `logged` is set if the operation asked for that.
    fn overwritten(
        &self,
        bucket_key: (u32, &[u8]),
        turn: &Turn,
        value: Option<(&Bytes, Option<u64>)>,
        logged: bool,
    ) -> Changed {
        let (bucket, key) = bucket_key;
        let kind = match value {
            Some(_) => Kind::Value,
            None => Kind::Tombstone,
        };
        let mut register = Self {
            log: self.log.clone(),
            ..Self::bare(kind, turn.ballot, turn.op)
        };
        let (value, expires_at_ms) = value.map(|(v, at)| (v.clone(), at)).unwrap_or_default();
        register.head.expires_at_ms = expires_at_ms;
        // Values have at most 64 MiB.
        register.head.length = u32::try_from(value.len()).unwrap_or(u32::MAX);
        register.head.checksum = register.head.checksum_over(bucket, key, &value);
        if logged {
            register.log_outcome(bucket, key, turn, Fate::Applied)
        } else {
            register.seal(bucket, key)
        }
        Changed {
            register,
            value: NewValue::Is(value),
            verdict: Verdict::Applied(turn.ballot),
        }
    }

    /// Appends the operation to the log, and recomputes the checksums.
    fn log_outcome(&mut self, bucket: u32, key: &[u8], turn: &Turn, fate: Fate) {
        let op = turn.op;
        let at = turn.ballot;
        self.log.push(Entry { op, at, fate });
        self.seal(bucket, key);
    }
}
