//! Remembers the partitions with an unreachable replica, so that not every chunk waits for it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The time at which a read at level `all` last failed, by partition.
#[derive(Debug, Default)]
pub(super) struct Silent(RefCell<HashMap<u32, Instant>>);

impl Silent {
    /// Records a failed read at level `all`.
    pub(super) fn record(&self, partition: u32, now: Instant) {
        self.0.borrow_mut().insert(partition, now);
    }

    /// Whether such a read has failed recently in this partition.
    pub(super) fn has(&self, partition: u32, now: Instant) -> bool {
        let seen = self.0.borrow();
        seen.get(&partition)
            .is_some_and(|at| now < *at + ASSUMED_DOWN_FOR)
    }
}

/// How long a replica is assumed to stay down. Each new attempt can cost seconds.
const ASSUMED_DOWN_FOR: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn unresponsive_replicas_are_assumed_down_for_a_limited_time() {
        let silent = Silent::default();
        let now = clock::now();
        assert!(!silent.has(7, now));
        silent.record(7, now);
        let soon = now + ASSUMED_DOWN_FOR / 2;
        assert!(silent.has(7, soon));
        assert!(!silent.has(8, soon), "it has other replicas");
        assert!(
            !silent.has(7, now + ASSUMED_DOWN_FOR),
            "the entry should expire"
        );
    }
}
