//! Suspends shared read messages for buckets with large values.
//!
//! Large values gain nothing from a shared message, and make replies that other reads wait behind.
//! Value sizes show only in a reply, so sharing is tried again after a number of batches.

use std::collections::BTreeMap;

/// The number of batches for which sharing is suspended.
const CALLS: u8 = 64;

/// The buckets in which batched gets send one message per key for now.
#[derive(Clone, Debug, Default)]
pub struct BatchBackoff {
    /// The suspended batches that remain, by bucket number.
    left: BTreeMap<u32, u8>,
}

impl BatchBackoff {
    /// Suspends sharing in this bucket.
    pub fn record(&mut self, bucket: u32) {
        self.left.insert(bucket, CALLS);
    }

    /// Counts a batch, and returns whether its keys must be sent separately.
    pub fn take(&mut self, bucket: u32) -> bool {
        let Some(left) = self.left.get_mut(&bucket) else {
            return false;
        };
        *left -= 1;
        if *left == 0 {
            self.left.remove(&bucket);
        }
        true
    }

    /// Drops the entries of deleted buckets.
    pub fn retain(&mut self, is_there: impl Fn(u32) -> bool) {
        self.left.retain(|bucket, _| is_there(*bucket));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_tried_again_after_some_calls_and_other_buckets_are_not_concerned() {
        let mut backoff = BatchBackoff::default();
        backoff.record(1);
        assert!(!backoff.take(2));
        let calls = (0..).take_while(|_| backoff.take(1)).count();
        assert_eq!(calls, usize::from(CALLS));
    }
}
