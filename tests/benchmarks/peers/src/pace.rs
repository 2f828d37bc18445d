//! The schedule of an open loop, kept in the same way as by `annulet bench --rate`.

use crate::clock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Operation n is due at `start + n / rate`. Those due between `from` and `end` are measured.
pub(crate) struct Pace {
    start: Instant,
    from: Instant,
    end: Instant,
    rate: f64,
    /// One permit for each operation that is due and has not begun.
    due: Semaphore,
    begun: AtomicU64,
}

impl Pace {
    pub(crate) fn new(start: Instant, from: Instant, end: Instant, rate: f64) -> Self {
        Self {
            start,
            from,
            end,
            rate,
            due: Semaphore::new(0),
            begun: AtomicU64::new(0),
        }
    }

    /// Releases operations as they become due, until the end. It blocks its thread, because
    /// tokio's timers tick in milliseconds.
    pub(crate) fn release(&self, callers: usize) {
        let mut released = 0;
        loop {
            let now = clock::now();
            let due = self.due_until(now.min(self.end));
            self.due.add_permits((due - released) as usize);
            released = due;
            if now >= self.end {
                // Wakes each caller once more, so that it returns.
                self.due.add_permits(callers);
                return;
            }
            let next = self.time_of(due).min(self.end);
            clock::pause(next.saturating_duration_since(now).max(SHORTEST_PAUSE));
        }
    }

    /// Waits for an operation and returns the time at which it was due, or `None` after the last.
    /// A backlog from the warm-up is skipped.
    pub(crate) async fn next(&self) -> Option<Instant> {
        loop {
            self.due.acquire().await.ok()?.forget();
            let now = clock::now();
            if now >= self.end + CATCH_UP {
                return None;
            }
            let due = self.time_of(self.begun.fetch_add(1, Ordering::Relaxed));
            if due >= self.end {
                return None;
            }
            if due >= self.from || now < self.from {
                return Some(due);
            }
        }
    }

    /// Counts the measured operations that were due and never began.
    pub(crate) fn unstarted(&self) -> u64 {
        let begun = self.begun.load(Ordering::Relaxed);
        let begun = begun.max(self.due_until(self.from));
        self.due_until(self.end).saturating_sub(begun)
    }

    fn time_of(&self, number: u64) -> Instant {
        self.start + Duration::from_secs_f64(number as f64 / self.rate)
    }

    fn due_until(&self, time: Instant) -> u64 {
        let seconds = time.saturating_duration_since(self.start).as_secs_f64();
        (seconds * self.rate).ceil() as u64
    }
}

/// How long callers work off a backlog after the end.
const CATCH_UP: Duration = Duration::from_secs(5);
/// Shorter sleeps only waste CPU time.
const SHORTEST_PAUSE: Duration = Duration::from_micros(50);
