//! Throttles rebalance streaming to protect the latency of client requests.

use crate::clock;
use crate::config::Limits;
use annulet_replica::rebalance::throttle::{Kind, Permit, Priority, Throttle};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{timeout, timeout_at};

/// Clients count as active for this long after their last request.
const CLIENTS_ACTIVE_US: u64 = 1_000_000;

/// The throttle shared by all pages that this node sends or receives.
#[derive(Debug)]
pub(crate) struct StreamThrottle {
    began: Instant,
    throttle: Mutex<Throttle>,
    /// Callers of each priority take turns. Otherwise retries against a dead node, which fail at
    /// once, would starve anti-entropy and crash recovery.
    queues: [tokio::sync::Mutex<()>; 2],
    /// Admitted pages have ended, which may shorten the wait.
    refunded: Notify,
    /// The time until which streaming counts as active. Later requests skip the throttle's lock.
    active_until_us: AtomicU64,
    /// The client requests in flight.
    under_way: AtomicUsize,
    /// When the last client request finished.
    ended_us: AtomicU64,
}

/// Times a client request until it finishes.
#[derive(Debug)]
pub(crate) struct Timed<'a> {
    throttle: &'a StreamThrottle,
    kind: Option<Kind>,
    began: Instant,
}

/// Pages that the throttle has admitted and whose size is not known yet. Pages that never arrive
/// count as empty.
#[derive(Debug)]
pub(crate) struct Passed<'a> {
    throttle: &'a StreamThrottle,
    most: usize,
    priority: Priority,
    bytes: usize,
}

impl StreamThrottle {
    /// A throttle with the configured minimum rates.
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            began: clock::now(),
            throttle: Mutex::new(Throttle::new(
                limits.copy_bytes_per_second_min,
                limits.rebuild_bytes_per_second_min,
            )),
            queues: Default::default(),
            refunded: Notify::new(),
            active_until_us: AtomicU64::new(0),
            under_way: AtomicUsize::new(0),
            ended_us: AtomicU64::new(0),
        }
    }

    /// Starts timing a client request.
    pub(crate) fn times(&self, kind: Kind) -> Timed<'_> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        Timed {
            throttle: self,
            kind: Some(kind),
            began: clock::now(),
        }
    }

    /// Whether a client request is in flight or has finished recently.
    pub(crate) fn has_clients(&self) -> bool {
        let ended_us = self.ended_us.load(Ordering::Relaxed);
        self.under_way.load(Ordering::Relaxed) > 0 || self.now_us() < ended_us + CLIENTS_ACTIVE_US
    }

    /// Waits until `most` bytes of pages may be transferred, which for 0 is at once. Returns `None`
    /// if that would be after `deadline`.
    pub(crate) async fn pass(
        &self,
        most: usize,
        priority: Priority,
        deadline: Instant,
    ) -> Option<Passed<'_>> {
        if most > 0 {
            self.wait(most, priority, deadline).await?;
        }
        Some(Passed {
            throttle: self,
            most,
            priority,
            bytes: 0,
        })
    }

    async fn wait(&self, most: usize, priority: Priority, deadline: Instant) -> Option<()> {
        let queue = &self.queues[priority as usize];
        let _first = timeout_at(deadline.into(), queue.lock()).await.ok()?;
        loop {
            let refunded = self.refunded.notified();
            let Permit::Wait(us) = self.turn(most, priority) else {
                return Some(());
            };
            let wait = Duration::from_micros(us);
            if clock::now() + wait > deadline {
                return None;
            }
            drop(timeout(wait, refunded).await);
        }
    }

    fn turn(&self, most: usize, priority: Priority) -> Permit {
        let waiting = self.under_way.load(Ordering::Relaxed) > 0;
        let mut throttle = self.lock();
        let turn = throttle.turn(most, priority, waiting, self.now_us());
        let until_us = throttle.active_until_us();
        self.active_until_us.store(until_us, Ordering::Relaxed);
        turn
    }

    fn now_us(&self) -> u64 {
        clock::since(self.began).as_micros() as u64
    }

    /// It affects only the rate, so a poisoned lock is still usable.
    fn lock(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Timed<'_> {
    /// Discards the sample, because the latency of a refused request is meaningless.
    pub(crate) fn forget(mut self) {
        self.kind = None;
    }
}

impl Drop for Timed<'_> {
    /// A cancelled request records a lower bound of its latency.
    fn drop(&mut self) {
        self.throttle.under_way.fetch_sub(1, Ordering::Relaxed);
        let now_us = self.throttle.now_us();
        self.throttle.ended_us.store(now_us, Ordering::Relaxed);
        let Some(kind) = self.kind else { return };
        if now_us < self.throttle.active_until_us.load(Ordering::Relaxed) {
            let took_us = clock::since(self.began).as_micros() as u64;
            self.throttle.lock().observe(kind, took_us, now_us);
        }
    }
}

impl Passed<'_> {
    /// Reports the actual size of the pages.
    pub(crate) fn had(mut self, bytes: usize) {
        self.bytes = bytes;
    }
}

impl Drop for Passed<'_> {
    fn drop(&mut self) {
        if self.most > 0 {
            let now_us = self.throttle.now_us();
            let mut throttle = self.throttle.lock();
            throttle.moved(self.priority, self.most, self.bytes, now_us);
            self.throttle.refunded.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn a_refund_goes_to_the_caller_that_has_waited_longest() {
        let gate = StreamThrottle::new(&Limits::default());
        let deadline = clock::now() + Duration::from_secs(3_600);
        let failed = gate.pass(256 << 20, Priority::Normal, deadline).await;
        let mut first = pin!(gate.pass(1, Priority::Normal, deadline));
        assert!(first.as_mut().now_or_never().is_none());
        drop(failed);
        tokio::select! {
            biased;
            _ = gate.pass(1, Priority::Normal, deadline) => panic!("a later caller went first"),
            passed = first => assert!(passed.is_some()),
        }
    }
}
