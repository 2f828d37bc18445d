//! Lets one of a client's misses of a key compute, while the others wait for its value.

use crate::bucket::route::lock;
use crate::options::Entry;
use annulet_coordinator::lww::fill::{EMPTY_TURNS_MAX, FreshAt};
use annulet_protocol::level::Level;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The shortest time between two warnings. In an outage, every call would log one.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// A bucket, a key and a level.
pub(super) type QueueId = (Arc<str>, Bytes, Option<Level>);

/// The fills of one client.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    /// Each with the number of its calls.
    queues: Mutex<HashMap<QueueId, (watch::Sender<Queue>, usize)>>,
    next_warning_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Queue {
    /// The freshest value that any of the calls has found or computed.
    latest: Option<(Entry, FreshAt)>,
    /// The number of the latest turn.
    turn: u64,
    /// When that turn began, unless it has ended.
    began: Option<Instant>,
    /// The turns in a row that have ended without a value.
    empty_turns: u8,
    /// How often the waiters were released.
    releases: u64,
}

/// A call's place in a queue.
#[derive(Debug)]
pub(super) struct Turn {
    fills: Arc<Fills>,
    id: QueueId,
    queue: watch::Sender<Queue>,
    /// The number of its turn, once it has had one.
    number: Option<u64>,
}

/// How a wait has ended.
#[derive(Debug)]
pub(super) enum Waited {
    Served(Entry),
    Turn,
    /// The call must not wait for anyone else.
    Released,
}

impl Fills {
    pub(super) fn may_warn(&self, now_ms: u64) -> bool {
        let next = |due_ms| (due_ms <= now_ms).then_some(now_ms + WARNING_INTERVAL_MS);
        self.next_warning_ms
            .try_update(Relaxed, Relaxed, next)
            .is_ok()
    }
}

impl Turn {
    pub(super) fn new(fills: &Arc<Fills>, id: QueueId) -> Self {
        let mut queues = lock(&fills.queues);
        let (queue, calls) = queues.entry(id.clone()).or_default();
        *calls += 1;
        Self {
            fills: Arc::clone(fills),
            id,
            queue: queue.clone(),
            number: None,
        }
    }

    /// Waits for a value that serves a call which began at `called`, or for the turn. One waiter
    /// takes over a turn that has lasted for `wait`, in case it hangs, and the others wait again.
    pub(super) async fn take(&mut self, wait: Duration, called: u64) -> Waited {
        let mut changes = self.queue.subscribe();
        let releases = changes.borrow().releases;
        loop {
            let (mut waited, mut pause) = (None, Duration::ZERO);
            self.queue.send_if_modified(|queue| {
                let now = now();
                let left = |since| wait.saturating_sub(now - since);
                let fresh = queue.latest.as_ref().filter(|(_, at)| at.serves(called));
                if let Some((entry, _)) = fresh {
                    waited = Some(Waited::Served(entry.clone()));
                } else if queue.releases != releases || wait.is_zero() {
                    waited = Some(Waited::Released);
                } else if let Some(began) = queue.began.filter(|began| !left(*began).is_zero()) {
                    pause = left(began);
                } else {
                    queue.turn += 1;
                    queue.began = Some(now);
                    self.number = Some(queue.turn);
                    waited = Some(Waited::Turn);
                }
                false
            });
            match waited {
                Some(waited) => return waited,
                None => drop(timeout(pause, changes.changed()).await),
            }
        }
    }

    /// Passes a value on to the waiters, and ends the turn.
    pub(super) fn share(&mut self, entry: &Entry, fresh_at: FreshAt) {
        self.queue.send_modify(|queue| {
            if queue.latest.as_ref().is_none_or(|(_, at)| *at <= fresh_at) {
                queue.latest = Some((entry.clone(), fresh_at));
            }
            queue.empty_turns = 0;
            if self.number.take() == Some(queue.turn) {
                queue.began = None;
            }
        });
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.send_if_modified(|queue| {
            let has_turn = self.number == Some(queue.turn);
            if has_turn {
                queue.began = None;
                queue.empty_turns = (queue.empty_turns + 1) % EMPTY_TURNS_MAX;
                queue.releases += u64::from(queue.empty_turns == 0);
            }
            has_turn
        });
        let mut queues = lock(&self.fills.queues);
        match queues.get_mut(&self.id) {
            Some((_, calls)) if *calls > 1 => *calls -= 1,
            _ => drop(queues.remove(&self.id)),
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it must be the clock of the timers"
)]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests;
