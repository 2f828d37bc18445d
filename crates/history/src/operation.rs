//! The operations of a history, and their outcomes.

use bytes::Bytes;
use std::fmt;

/// An operation that a process called, on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The calling process. It is only for display, since the times determine the order.
    pub process: u64,
    /// The key. Before the first operation of a history it has no value.
    pub key: Bytes,
    /// The request. **No two operations on a key may write the same value**, so that each value
    /// identifies its write.
    pub op: Op,
    /// When it was called, in nanoseconds of a clock that all processes of the history share.
    pub start_ns: u64,
    /// When it returned, by the same clock. An operation precedes another only if it returned
    /// strictly before the other was called.
    pub end_ns: Option<u64>,
    /// The outcome that the process saw.
    pub outcome: Outcome,
}

/// A request on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads the value.
    Get,
    /// Sets the value.
    Put {
        /// The value.
        value: Bytes,
    },
    /// Deletes the value.
    Delete,
    /// A put or a delete, if the condition holds.
    Cas {
        /// The condition.
        condition: Condition,
        /// The value to put, or `None` to delete.
        value: Option<Bytes>,
    },
}

/// When a conditional write takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has a value with this version. The version of a delete never matches.
    Version(String),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It completed. This includes a conditional write whose condition did not hold.
    Ok(Answer),
    /// It failed, and never takes effect.
    NotApplied,
    /// It failed or never returned, and may take effect at any time after its call, or never.
    Unknown,
}

/// The result of a completed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A get found a value.
    Found {
        /// The value.
        value: Bytes,
        /// Its version, if reported: an opaque string that is unique among the key's writes.
        version: Option<String>,
    },
    /// A get found no value.
    Absent,
    /// A write took effect.
    Written {
        /// The version that it created, as in [`Answer::Found`].
        version: Option<String>,
    },
    /// A conditional write changed nothing, because its condition did not hold.
    NotHeld,
}

impl Operation {
    /// Whether the kind of answer matches the kind of request.
    pub fn is_answered_in_kind(&self) -> bool {
        let Outcome::Ok(answer) = &self.outcome else {
            return true;
        };
        match (&self.op, answer) {
            (Op::Get, Answer::Found { .. } | Answer::Absent)
            | (Op::Put { .. } | Op::Delete, Answer::Written { .. })
            | (Op::Cas { .. }, Answer::Written { .. } | Answer::NotHeld) => true,
            (Op::Get, Answer::Written { .. } | Answer::NotHeld)
            | (Op::Put { .. } | Op::Delete, Answer::NotHeld)
            | (
                Op::Put { .. } | Op::Delete | Op::Cas { .. },
                Answer::Found { .. } | Answer::Absent,
            ) => false,
        }
    }

    /// The key's value if the operation takes effect: `Some(None)` for a delete, and `None` if it
    /// changes nothing.
    pub(crate) fn effect(&self) -> Option<Option<&Bytes>> {
        match &self.outcome {
            Outcome::NotApplied | Outcome::Ok(Answer::NotHeld) => None,
            Outcome::Ok(_) | Outcome::Unknown => self.op.effect(),
        }
    }

    /// The version that the write's own answer reports.
    pub(crate) fn reported_version(&self) -> Option<&str> {
        match &self.outcome {
            Outcome::Ok(Answer::Written { version }) => version.as_deref(),
            Outcome::Ok(_) | Outcome::NotApplied | Outcome::Unknown => None,
        }
    }

    /// The version that a successful conditional write replaced.
    pub(crate) fn replaced_version(&self) -> Option<&str> {
        match (&self.op, &self.outcome) {
            (
                Op::Cas {
                    condition: Condition::Version(version),
                    ..
                },
                Outcome::Ok(Answer::Written { .. }),
            ) => Some(version),
            _ => None,
        }
    }
}

impl Op {
    /// What it writes, as [`Operation::effect`].
    pub(crate) fn effect(&self) -> Option<Option<&Bytes>> {
        match self {
            Self::Get => None,
            Self::Put { value } => Some(Some(value)),
            Self::Delete => Some(None),
            Self::Cas { value, .. } => Some(value.as_ref()),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}, {}..", self.process, self.start_ns)?;
        match self.end_ns {
            Some(end_ns) => write!(f, "{end_ns} ns: {}", self.op)?,
            None => write!(f, " ns: {}", self.op)?,
        }
        match &self.outcome {
            Outcome::Ok(answer) => write!(f, " -> {answer}"),
            Outcome::NotApplied => f.write_str(" -> not applied"),
            Outcome::Unknown => f.write_str(" -> unknown"),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => f.write_str("get"),
            Self::Put { value } => write!(f, "put {}", Short(value)),
            Self::Delete => f.write_str("delete"),
            Self::Cas { condition, value } => {
                match value {
                    Some(value) => write!(f, "put {} if ", Short(value))?,
                    None => f.write_str("delete if ")?,
                }
                match condition {
                    Condition::Absent => f.write_str("absent"),
                    Condition::Version(version) => write!(f, "version {version:?}"),
                }
            }
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = match self {
            Self::Found { value, version } => {
                write!(f, "{}", Short(value))?;
                version
            }
            Self::Written { version } => {
                f.write_str("written")?;
                version
            }
            Self::Absent => return f.write_str("absent"),
            Self::NotHeld => return f.write_str("the condition did not hold"),
        };
        match version {
            Some(version) => write!(f, " at version {version:?}"),
            None => Ok(()),
        }
    }
}

/// Displays bytes escaped, and truncated if they are long.
pub(crate) struct Short<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Short<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.get(..SHORT_BYTES_MAX) {
            Some(beginning) => {
                let beginning = beginning.escape_ascii();
                write!(f, "\"{beginning}...\" ({} bytes)", self.0.len())
            }
            None => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}

/// Values of this length or more are truncated for display.
const SHORT_BYTES_MAX: usize = 64;
