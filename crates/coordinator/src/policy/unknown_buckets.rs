//! A negative cache of bucket lookups. A caller that keeps using an unknown bucket name does not
//! trigger a lookup on every call.

use crate::error::Result;
use std::collections::HashMap;

/// The initial pause between lookups of one name.
const AGAIN_MS: u64 = 1_000;
/// The longest pause. It doubles with each miss, because a whole fleet of clients may keep using a
/// wrong name.
const AGAIN_MS_MAX: u64 = 8_000;
/// The most names in the cache.
const NAMES_MAX: usize = 1_024;

/// Bucket names that a recent lookup did not find.
#[derive(Clone, Debug, Default)]
pub struct UnknownBuckets {
    names: HashMap<String, Lookup>,
}

/// The latest lookup of one bucket name.
#[derive(Clone, Debug)]
struct Lookup {
    /// When the next lookup may start.
    again_ms: u64,
    /// The number of lookups that confirmed its absence.
    misses: u32,
    /// `Ok` if enough nodes confirmed its absence, and otherwise the lookup's error.
    result: Result<()>,
}

impl UnknownBuckets {
    /// The cached result of a recent lookup; `None`: a new lookup is due.
    pub fn result(&self, name: &str, now_ms: u64) -> Option<Result<()>> {
        let lookup = self.names.get(name)?;
        (now_ms < lookup.again_ms).then(|| lookup.result.clone())
    }

    /// Removes a name from the cache.
    pub fn forget(&mut self, name: &str) {
        self.names.remove(name);
    }

    /// Notes that a bucket was not found.
    pub fn record(&mut self, name: String, result: Result<()>, now_ms: u64) {
        // Keep expired entries for their miss counts, unless the cache is full.
        let kept_ms = if self.names.len() < NAMES_MAX {
            AGAIN_MS_MAX
        } else {
            0
        };
        self.names
            .retain(|_, lookup| now_ms < lookup.again_ms + kept_ms);
        let before = self.names.get(&name).map_or(0, |lookup| lookup.misses);
        let (misses, pause_ms) = match &result {
            Ok(()) => (before + 1, (AGAIN_MS << before.min(5)).min(AGAIN_MS_MAX)),
            // An unanswered lookup does not increase the pause.
            Err(_) => (before, AGAIN_MS),
        };
        if self.names.len() < NAMES_MAX {
            let again_ms = now_ms + pause_ms;
            let lookup = Lookup {
                again_ms,
                misses,
                result,
            };
            self.names.insert(name, lookup);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Error, ErrorKind};

    #[test]
    fn unknown_name_is_cached_for_one_second() {
        let mut missed = UnknownBuckets::default();
        assert_eq!(missed.result("a", 0), None);
        let untold = Error::new(ErrorKind::Unavailable, "nobody answers");
        missed.record("a".into(), Ok(()), 0);
        missed.record("b".into(), Err(untold.clone()), 400);
        assert_eq!(missed.result("a", AGAIN_MS - 1), Some(Ok(())));
        assert_eq!(missed.result("b", AGAIN_MS), Some(Err(untold)));
        assert_eq!(
            missed.result("a", AGAIN_MS),
            None,
            "the bucket may exist by now"
        );
        assert_eq!(
            missed.result("c", 400),
            None,
            "the name was never looked up"
        );
    }

    #[test]
    fn lookups_of_a_name_that_stays_unknown_back_off() {
        let mut missed = UnknownBuckets::default();
        let mut looks = Vec::new();
        // The application uses the name constantly.
        for now_ms in (0..300_000).step_by(100) {
            if missed.result("a", now_ms).is_none() {
                missed.record("a".into(), Ok(()), now_ms);
                looks.push(now_ms);
            }
        }
        assert_eq!(looks[..3], [0, 1_000, 3_000]);
        assert!(looks[9] > 50_000, "{looks:?}");
        let is_in_time = |pair: &[u64]| pair[1] - pair[0] <= AGAIN_MS_MAX;
        assert!(looks.windows(2).all(is_in_time), "{looks:?}");
        let untold = Error::new(ErrorKind::Unavailable, "nobody answers");
        missed.record("a".into(), Err(untold), 300_000);
        let again_ms = 300_000 + AGAIN_MS;
        assert_eq!(
            missed.result("a", again_ms),
            None,
            "a failed lookup must be retried soon"
        );
    }

    #[test]
    fn cache_of_unknown_names_is_bounded() {
        let mut missed = UnknownBuckets::default();
        for number in 0..2 * NAMES_MAX {
            missed.record(number.to_string(), Ok(()), 0);
        }
        assert_eq!(missed.names.len(), NAMES_MAX);
        missed.record("late".into(), Ok(()), AGAIN_MS);
        assert_eq!(missed.names.len(), 1);
    }
}
