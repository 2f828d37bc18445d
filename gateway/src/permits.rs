//! A limit on concurrent work that no single bucket can exhaust.
//!
//! A bucket with a backlog, or with unreachable replicas, may hold all shared permits. The others
//! then use a reserve, of which each bucket gets only a part.

use annulet_protocol::sync::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A bucket's part of the reserve is the number of shared permits divided by this.
const PART_DIVISOR: usize = 8;
/// The reserve has room for this many parts.
const PARTS: usize = 4;

pub(crate) struct Permits {
    shared: Semaphore,
    reserve: Semaphore,
    part: usize,
    /// The part of each bucket that waits, or uses the reserve.
    parts: Mutex<HashMap<String, Weak<Semaphore>>>,
}

pub(crate) type Permit<'a> = (SemaphorePermit<'a>, Option<OwnedSemaphorePermit>);

impl Permits {
    pub(crate) fn new(shared: usize) -> Self {
        let part = shared.div_ceil(PART_DIVISOR);
        Self {
            shared: Semaphore::new(shared),
            reserve: Semaphore::new(part * PARTS),
            part,
            parts: Mutex::default(),
        }
    }

    pub(crate) fn try_acquire(&self, count: u32) -> Option<Permit<'_>> {
        Some((self.shared.try_acquire_many(count).ok()?, None))
    }

    /// Waits for shared or reserved permits, whichever are free first.
    pub(crate) async fn acquire(&self, bucket: &str, count: u32) -> Permit<'_> {
        let reserved = async {
            let part = self.part_of(bucket).acquire_many_owned(count).await.ok()?;
            Some((self.reserve.acquire_many(count).await.ok()?, Some(part)))
        };
        // The semaphores are never closed, so one branch always matches.
        tokio::select! {
            biased;
            Ok(permit) = self.shared.acquire_many(count) => (permit, None),
            Some(permit) = reserved => permit,
        }
    }

    fn part_of(&self, bucket: &str) -> Arc<Semaphore> {
        let mut parts = self.parts.lock();
        parts
            .get(bucket)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                parts.retain(|_, part| part.strong_count() > 0);
                let part = Arc::new(Semaphore::new(self.part));
                parts.insert(bucket.into(), Arc::downgrade(&part));
                part
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn take_all<'a>(permits: &'a Permits, bucket: &str) -> Vec<Permit<'a>> {
        std::iter::from_fn(|| permits.acquire(bucket, 1).now_or_never()).collect()
    }

    #[test]
    fn a_backlog_leaves_permits_for_another_bucket() {
        let permits = Permits::new(64);
        let mut held = take_all(&permits, "stuck");
        let mut waiting = Box::pin(permits.acquire("stuck", 1));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(take_all(&permits, "logins").len(), 8);
        held.pop();
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn many_buckets_stay_within_the_total_and_are_forgotten() {
        let permits = Permits::new(64);
        let names = (0..1_000).map(|number| number.to_string());
        let held: Vec<_> = names.flat_map(|name| take_all(&permits, &name)).collect();
        assert_eq!(held.len(), 96);
        assert!(permits.parts.lock().len() <= PARTS + 1);
    }
}
