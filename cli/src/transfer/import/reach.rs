//! Detects that the cluster is unreachable, so that an import stops early.
//!
//! One failed chunk proves little: a large value fills a chunk alone, and the next key may have
//! other replicas. The import stops only after several keys have failed in a row.

use super::rows::Row;
use super::store::Outcome;
use crate::retry::PAUSES;
use bytes::Bytes;
use std::collections::HashSet;
use std::time::Duration;

/// The recent failures of an import.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The keys that have failed since the last successful write, except for invalid input.
    failed_keys: HashSet<Bytes>,
}

impl Reach {
    /// Records the outcomes of a chunk.
    pub(super) fn record(&mut self, rows: &[Row], outcomes: &[Outcome]) {
        if outcomes.contains(&Outcome::Stored) {
            self.failed_keys.clear();
            return;
        }
        let tried = rows.iter().zip(outcomes);
        let failed = tried.filter(|(_, outcome)| outcome.may_affect_other_rows());
        self.failed_keys
            .extend(failed.map(|(row, _)| row.key.clone()));
    }

    /// Whether the import should give up.
    pub(super) fn is_lost(&self) -> bool {
        self.failed_keys.len() >= FAILED_KEYS_MAX
    }

    /// The backoff for the next chunk. Once retries have failed, there are none until a write
    /// succeeds.
    pub(super) fn pauses(&self) -> &'static [Duration] {
        if self.failed_keys.is_empty() {
            &PAUSES
        } else {
            &[]
        }
    }
}

/// This many failures in a row are unlikely while three quarters of the keys are writable.
const FAILED_KEYS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::import::rows::{Lifetime, Position};
    use annulet::{Error, ErrorKind};

    fn record(reach: &mut Reach, key: &str, outcome: Outcome) {
        let row = Row {
            position: Position::Line(1),
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: "v".into(),
            lifetime: Lifetime::Unspecified,
        };
        reach.record(&[row], &[outcome]);
    }

    fn failed(kind: ErrorKind) -> Outcome {
        Outcome::Failed(Error::new(kind, ""))
    }

    #[test]
    fn one_unavailable_key_does_not_abort_an_import() {
        let mut reach = Reach::default();
        for _ in 0..2 * FAILED_KEYS_MAX {
            record(&mut reach, "k", failed(ErrorKind::Unavailable));
            assert!(!reach.is_lost());
            assert!(reach.pauses().is_empty(), "paused again for the same key");
        }
        record(&mut reach, "other", Outcome::Stored);
        assert_eq!(reach.pauses(), PAUSES);
    }

    #[test]
    fn import_aborts_after_too_many_distinct_keys_fail() {
        let mut reach = Reach::default();
        for number in 1..=FAILED_KEYS_MAX {
            assert!(!reach.is_lost());
            let key = format!("k{number}");
            record(&mut reach, &key, failed(ErrorKind::Timeout));
            // Invalid and expired rows are no evidence that the nodes are reachable.
            record(&mut reach, "long", failed(ErrorKind::InvalidInput));
            record(&mut reach, "old", Outcome::Expired);
        }
        assert!(reach.is_lost());
    }
}
