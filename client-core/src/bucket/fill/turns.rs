//! Queues one client's misses of a key. Each finds the value that the calls before it have left.

use crate::bucket::Bucket;
use crate::bucket::route::lock;
use crate::options::Entry;
use annulet_coordinator::lww::fill::FreshAt;
use annulet_protocol::level::Level;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// The shortest time between two warnings. In an outage, every call would log one.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// A bucket, a key and a level.
type QueueId = (Arc<str>, Bytes, Option<Level>);
type Latest = Option<(Entry, FreshAt)>;
type Queue = Arc<tokio::sync::Mutex<Latest>>;

/// The fills of one client.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    /// Each with the number of its calls.
    queues: Mutex<HashMap<QueueId, (Queue, usize)>>,
    next_warning_ms: AtomicU64,
}

/// A call's place in a queue.
#[derive(Debug)]
pub(super) struct Turn {
    fills: Arc<Fills>,
    id: QueueId,
    queue: Queue,
    held: Option<OwnedMutexGuard<Latest>>,
}

impl Fills {
    pub(super) fn may_warn(&self, now_ms: u64) -> bool {
        let next = |due_ms| (due_ms <= now_ms).then_some(now_ms + WARNING_INTERVAL_MS);
        self.next_warning_ms
            .fetch_update(Relaxed, Relaxed, next)
            .is_ok()
    }
}

impl Turn {
    pub(super) fn new(bucket: &Bucket, key: &Bytes, level: Option<Level>) -> Self {
        let fills = bucket.client.fills();
        let id = (Arc::clone(&bucket.name), key.clone(), level);
        let mut queues = lock(&fills.queues);
        let (queue, calls) = queues.entry(id.clone()).or_default();
        *calls += 1;
        Self {
            fills: Arc::clone(fills),
            id,
            queue: Arc::clone(queue),
            held: None,
        }
    }

    /// Waits for the earlier calls, and returns their latest value. After `wait`, it leaves the
    /// queue instead.
    pub(super) async fn take(&mut self, wait: Duration) -> Option<&(Entry, FreshAt)> {
        let front = Arc::clone(&self.queue).lock_owned();
        self.held = tokio::time::timeout(wait, front).await.ok();
        self.held.as_deref()?.as_ref()
    }

    pub(super) fn share(&mut self, entry: &Entry, fresh_at: FreshAt) {
        if let Some(latest) = self.held.as_deref_mut() {
            *latest = Some((entry.clone(), fresh_at));
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = lock(&self.fills.queues);
        match queues.get_mut(&self.id) {
            Some((_, calls)) if *calls > 1 => *calls -= 1,
            _ => drop(queues.remove(&self.id)),
        }
    }
}
