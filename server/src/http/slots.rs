//! Enforces the connection limit by evicting idle connections.
//!
//! Idle connections must never lock out new ones. When all slots are taken, unauthenticated
//! connections are evicted first, and within each class the least recently used. A connection with
//! a request in flight is never evicted. One that is still in its handshake counts as idle.

use crate::clock;
use crate::metrics::{ClosedLabels, Metrics};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// How long a new connection waits for a slot before it tries another eviction.
const EVICT_RETRY: Duration = Duration::from_millis(20);
/// The most connections examined per eviction. Busy ones move to the back of their class.
const EXAMINED_MAX: usize = 1024;

/// All connections of a node.
#[derive(Debug)]
pub(super) struct Slots {
    free: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    started: Instant,
    listed: Mutex<Listed>,
}

/// Connections in eviction order. An entry's priority may be stale, and is then too low. It is
/// refreshed when it reaches the front, so that requests take no lock.
#[derive(Debug, Default)]
struct Listed {
    order: BTreeMap<Priority, Arc<Activity>>,
    /// Each connection's key in `order`.
    priorities: HashMap<u64, Priority>,
    last: u64,
}

/// A connection's priority. The lowest is evicted first, and it never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    known: bool,
    used_ms: u64,
    number: u64,
}

/// The activity of one connection.
#[derive(Debug)]
struct Activity {
    number: u64,
    started: Instant,
    /// Whether the client presented a certificate of the cluster.
    known: AtomicBool,
    /// Requests in flight, including long replies that are being sent.
    requests: AtomicUsize,
    /// When the last request finished, or else when the connection was accepted.
    used_ms: AtomicU64,
    leave: Notify,
}

/// Why the node closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    /// It had no request for too long.
    Idle,
    /// It was evicted for a new connection.
    Slots,
    /// The client did not read a reply in time.
    Stalled,
    /// Its certificate was revoked.
    Revoked,
}

impl Closing {
    fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Slots => "room",
            Self::Stalled => "stalled",
            Self::Revoked => "revoked",
        }
    }
}

impl Slots {
    pub(super) fn new(most: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(most)),
            metrics,
            started: clock::now(),
            listed: Mutex::default(),
        })
    }

    /// Waits for a slot, evicting an idle connection if necessary.
    pub(super) async fn slot(self: &Arc<Self>) -> Slot {
        loop {
            if let Ok(free) = self.free.clone().try_acquire_owned() {
                return self.admit(free);
            }
            self.evict_idle();
            let free = timeout(EVICT_RETRY, self.free.clone().acquire_owned()).await;
            if let Ok(Ok(free)) = free {
                return self.admit(free);
            }
        }
    }

    fn admit(self: &Arc<Self>, free: OwnedSemaphorePermit) -> Slot {
        let mut listed = self.lock();
        listed.last += 1;
        let activity = Arc::new(Activity::new(listed.last, self.started));
        listed.list(activity.clone());
        drop(listed);
        self.metrics.connections.inc();
        Slot {
            slots: self.clone(),
            activity,
            _free: free,
        }
    }

    /// Evicts the idle connection with the lowest priority. Returns whether it found one.
    fn evict_idle(&self) -> bool {
        let mut listed = self.lock();
        let mut busy = Vec::new();
        let mut notified = false;
        // Two visits each, so that an entry can be evicted after its priority is refreshed.
        for _ in 0..EXAMINED_MAX.min(2 * listed.order.len()) {
            let Some((priority, activity)) = listed.order.pop_first() else {
                break;
            };
            if !activity.is_idle() {
                busy.push(activity);
            } else if activity.priority() == priority {
                listed.priorities.remove(&activity.number);
                activity.leave.notify_one();
                notified = true;
                break;
            } else {
                listed.list(activity);
            }
        }
        for activity in busy {
            listed.list(activity);
        }
        notified
    }

    /// A panic cannot leave the list inconsistent, so a poisoned lock is still usable.
    fn lock(&self) -> MutexGuard<'_, Listed> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listed {
    fn list(&mut self, activity: Arc<Activity>) {
        let priority = activity.priority();
        self.priorities.insert(activity.number, priority);
        self.order.insert(priority, activity);
    }

    fn remove(&mut self, activity: &Activity) {
        if let Some(priority) = self.priorities.remove(&activity.number) {
            self.order.remove(&priority);
        }
    }
}

impl Activity {
    fn new(number: u64, started: Instant) -> Self {
        let activity = Self {
            number,
            started,
            known: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            used_ms: AtomicU64::new(0),
            leave: Notify::new(),
        };
        activity.record_used();
        activity
    }

    fn now_ms(&self) -> u64 {
        clock::since(self.started).as_millis() as u64
    }

    fn record_used(&self) {
        self.used_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    fn is_idle(&self) -> bool {
        self.requests.load(Ordering::Acquire) == 0
    }

    fn priority(&self) -> Priority {
        let used_ms = if self.is_idle() {
            self.used_ms.load(Ordering::Relaxed)
        } else {
            self.now_ms()
        };
        Priority {
            known: self.known.load(Ordering::Relaxed),
            used_ms,
            number: self.number,
        }
    }
}

/// A connection's slot, released when dropped.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Arc<Slots>,
    activity: Arc<Activity>,
    _free: OwnedSemaphorePermit,
}

impl Slot {
    /// Marks the connection as authenticated.
    pub(super) fn mark_authenticated(&self) {
        self.activity.known.store(true, Ordering::Relaxed);
    }

    pub(super) fn requests(&self) -> Requests {
        Requests(self.activity.clone())
    }

    /// Waits until the connection is evicted or has had no request for `idle`.
    pub(super) async fn closing(&self, idle: Duration) -> Closing {
        loop {
            tokio::select! {
                () = self.unused(idle) => return Closing::Idle,
                () = self.activity.leave.notified() => {}
            }
            if self.activity.is_idle() {
                return Closing::Slots;
            }
            // A request has arrived since, so another connection must be evicted.
            self.slots.lock().list(self.activity.clone());
        }
    }

    /// Waits until the connection has had no request for `limit`.
    async fn unused(&self, limit: Duration) {
        loop {
            let activity = &self.activity;
            let left = if activity.is_idle() {
                let used_ms = activity.used_ms.load(Ordering::Relaxed);
                let unused_ms = activity.now_ms().saturating_sub(used_ms);
                limit.saturating_sub(Duration::from_millis(unused_ms))
            } else {
                // The idle time starts only when the requests in flight finish.
                limit
            };
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }

    /// Counts the close in the metrics.
    pub(super) fn count(&self, why: Closing) {
        let labels = ClosedLabels { why: why.name() };
        self.slots.metrics.closed.get_or_create(&labels).inc();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.lock().remove(&self.activity);
        self.slots.metrics.connections.dec();
    }
}

/// Tracks the requests of one connection.
#[derive(Clone, Debug)]
pub(super) struct Requests(Arc<Activity>);

impl Requests {
    /// Counts a request as in flight until the guard is dropped.
    pub(super) fn begin(&self) -> UnderWay {
        self.0.requests.fetch_add(1, Ordering::AcqRel);
        UnderWay(self.0.clone())
    }
}

/// The guard of a request in flight. A long reply holds it until it is sent.
#[derive(Debug)]
pub(super) struct UnderWay(Arc<Activity>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.record_used();
        self.0.requests.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
