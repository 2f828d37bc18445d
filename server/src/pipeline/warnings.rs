//! Rate-limits the warnings about each bucket, so that clients cannot fill the disk with logs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

/// The shortest time between two warnings about one bucket.
const PAUSE: Duration = Duration::from_mins(1);

/// The time of each bucket's last recent warning.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    last: BTreeMap<u32, Instant>,
}

impl Warnings {
    /// Returns the buckets whose warning is due, each once, and records the time.
    pub(super) fn due(&mut self, buckets: &[u32], now: Instant) -> Vec<u32> {
        let recent = |last: &Instant| now.saturating_duration_since(*last) < PAUSE;
        self.last.retain(|_, last| recent(last));
        let mut due = Vec::new();
        for bucket in buckets {
            if let Entry::Vacant(new) = self.last.entry(*bucket) {
                new.insert(now);
                due.push(*bucket);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn warnings_are_rate_limited_per_bucket() {
        let mut warnings = Warnings::default();
        let start = clock::now();
        assert_eq!(warnings.due(&[7, 7, 8], start), [7, 8]);
        let soon = start + PAUSE / 2;
        assert_eq!(warnings.due(&[7, 9], soon), [9]);
        let later = start + PAUSE;
        assert_eq!(warnings.due(&[9, 7, 7], later), [7]);
        assert_eq!(warnings.last.len(), 2, "expired entries must be dropped");
    }
}
