//! Human-readable reports of failed checks.

use crate::operation::{Operation, Short};
use bytes::Bytes;
use std::fmt;

/// The reason why a history fails. An inconclusive check is a failure too.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// No correct store could have given these results.
    #[error("{0}")]
    Violation(Evidence),
    /// The check is inconclusive: it reached its step limit, or the history is ambiguous.
    #[error("not decided, {0}")]
    Undecided(Evidence),
}

/// The details of a failure on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The key.
    pub key: Bytes,
    /// What is wrong.
    pub why: String,
    /// The longest valid order that the search found. Empty if no search ran.
    pub prefix: Vec<Operation>,
    /// The operations that could not follow `prefix`, or that contradict each other.
    pub unplaced: Vec<Operation>,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}: {}", Short(&self.key), self.why)?;
        if !self.prefix.is_empty() {
            let count = self.prefix.len();
            write!(f, "\n  {count} operations can be ordered, ending with:")?;
            let skipped = count.saturating_sub(PRINTED_MAX);
            list(f, self.prefix.iter().skip(skipped))?;
            f.write_str("\n  but not all of these can follow:")?;
        }
        list(f, self.unplaced.iter().take(PRINTED_MAX))?;
        match self.unplaced.len().saturating_sub(PRINTED_MAX) {
            0 => Ok(()),
            more => write!(f, "\n    and {more} more"),
        }
    }
}

fn list<'a>(
    f: &mut fmt::Formatter<'_>,
    operations: impl Iterator<Item = &'a Operation>,
) -> fmt::Result {
    for operation in operations {
        write!(f, "\n    {operation}")?;
    }
    Ok(())
}

/// Most operations printed per list.
const PRINTED_MAX: usize = 20;
