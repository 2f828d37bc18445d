//! Enforces the connection limit by evicting idle connections.
//!
//! A sixteenth of the slots is reserved, so that new connections can always authenticate.
//! Anonymous connections may use any free slot, but beyond that share they only evict each other,
//! the oldest first. A connection that authenticates while the other slots are taken evicts the
//! least recently used one without a request in flight. If there is none, a client is refused,
//! while peers and operators stay in the reserve.

use crate::clock;
use crate::metrics::{ClosedLabels, Metrics};
use annulet_protocol::sync::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// How long a new connection waits for a slot before it tries another eviction.
const EVICT_RETRY: Duration = Duration::from_millis(20);
/// The most connections examined per eviction. Busy ones move to the back.
const EXAMINED_MAX: usize = 1024;
/// The time that a connection gets for its handshake, and then for its first request, before it can
/// be evicted. Without it, connections that arrive together would all close each other.
const GRACE_MS: u64 = 250;
/// One in this many slots is reserved.
const RESERVED_SHARE: usize = 16;

/// All connections of a node.
#[derive(Debug)]
pub(super) struct Slots {
    most: usize,
    free: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    started: Instant,
    listed: Mutex<Listed>,
}

/// The connections that have not been asked to close, in eviction order.
#[derive(Debug, Default)]
struct Listed {
    /// By number.
    anonymous: BTreeMap<u64, Arc<Activity>>,
    /// The authenticated ones. An entry's priority may be stale, and is then too low. It is
    /// refreshed when it reaches the front, so that requests take no lock.
    order: BTreeMap<Priority, Arc<Activity>>,
    /// Each connection's key in `order`.
    priorities: HashMap<u64, Priority>,
    last: u64,
}

/// A connection's priority. The lowest is evicted first, and it never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    used_ms: u64,
    number: u64,
}

/// The activity of one connection.
#[derive(Debug)]
struct Activity {
    number: u64,
    started: Instant,
    /// Whether it has authenticated, and has not been refused.
    known: AtomicBool,
    /// Until then, or until a request of a known connection finishes, it is not evicted.
    spared_until_ms: AtomicU64,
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
    /// It was refused, because no other connection was idle.
    Limit,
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
            Self::Limit => "limit",
            Self::Stalled => "stalled",
            Self::Revoked => "revoked",
        }
    }
}

impl Slots {
    pub(super) fn new(most: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            most,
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
            self.make_room();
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
        listed.anonymous.insert(activity.number, activity.clone());
        drop(listed);
        self.metrics.connections.inc();
        Slot {
            slots: self.clone(),
            activity,
            _free: free,
        }
    }

    fn make_room(&self) {
        let mut listed = self.lock();
        let has_share = listed.anonymous.len() >= (self.most / RESERVED_SHARE).max(1);
        if has_share || !listed.evict_idle() {
            listed.evict_anonymous();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Listed> {
        self.listed.lock()
    }
}

impl Listed {
    /// Evicts the oldest anonymous connection, even a busy one, unless it has only just arrived.
    fn evict_anonymous(&mut self) {
        if let Some(oldest) = self.anonymous.first_entry()
            && !oldest.get().is_spared()
        {
            oldest.remove().leave.notify_one();
        }
    }

    /// Evicts the idle authenticated connection with the lowest priority. Returns whether it found
    /// one.
    fn evict_idle(&mut self) -> bool {
        let mut busy = Vec::new();
        let mut notified = false;
        // Two visits each, so that an entry can be evicted after its priority is refreshed.
        for _ in 0..EXAMINED_MAX.min(2 * self.order.len()) {
            let Some((priority, activity)) = self.order.pop_first() else {
                break;
            };
            if !activity.is_idle() || activity.is_spared() {
                busy.push(activity);
            } else if activity.priority() == priority {
                self.priorities.remove(&activity.number);
                activity.leave.notify_one();
                notified = true;
                break;
            } else {
                self.list(activity);
            }
        }
        for activity in busy {
            self.list(activity);
        }
        notified
    }

    fn list(&mut self, activity: Arc<Activity>) {
        let priority = activity.priority();
        self.priorities.insert(activity.number, priority);
        self.order.insert(priority, activity);
    }

    fn remove(&mut self, activity: &Activity) {
        self.anonymous.remove(&activity.number);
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
            spared_until_ms: AtomicU64::new(0),
            requests: AtomicUsize::new(0),
            used_ms: AtomicU64::new(0),
            leave: Notify::new(),
        };
        activity.record_used();
        activity.spare();
        activity
    }

    fn now_ms(&self) -> u64 {
        clock::since(self.started).as_millis() as u64
    }

    fn record_used(&self) {
        self.used_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    fn spare(&self) {
        let until_ms = self.now_ms() + GRACE_MS;
        self.spared_until_ms.store(until_ms, Ordering::Relaxed);
    }

    fn is_spared(&self) -> bool {
        self.now_ms() < self.spared_until_ms.load(Ordering::Relaxed)
    }

    fn is_known(&self) -> bool {
        self.known.load(Ordering::Relaxed)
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
    /// Moves an authenticated connection out of the reserve, or lets it stay if it `may_stay`.
    ///
    /// # Errors
    /// The limit, if it is refused. It then still counts as anonymous.
    pub(super) fn authenticate(&self, may_stay: bool) -> Result<(), usize> {
        let most = self.slots.most;
        let mut listed = self.slots.lock();
        let is_full = |listed: &Listed| listed.order.len() >= most - most / RESERVED_SHARE;
        while is_full(&listed) && listed.evict_idle() {}
        if is_full(&listed) && !may_stay {
            return Err(most);
        }
        // It is not listed if it was evicted a moment ago.
        if let Some(activity) = listed.anonymous.remove(&self.activity.number) {
            activity.known.store(true, Ordering::Relaxed);
            activity.spare();
            listed.list(activity);
        }
        Ok(())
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
            if self.activity.is_idle() || !self.activity.is_known() {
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
        if self.0.is_known() {
            self.0.spared_until_ms.store(0, Ordering::Relaxed);
        }
        self.0.requests.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
