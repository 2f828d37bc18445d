//! Load shedding by a stage's recent latency.
//!
//! An overloaded stage would end up starting every job just after its deadline. So a busy stage
//! refuses a job if the previous one took more than half of the new job's remaining time. An idle
//! stage accepts any job.

use crate::clock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The latency of a stage's last job.
#[derive(Debug, Default)]
pub(super) struct Delay {
    /// Measured from queueing to answer.
    last_us: AtomicU64,
}

impl Delay {
    /// Records the completion of a job that was queued at `queued`.
    pub(super) fn record(&self, queued: Instant) {
        let us = u64::try_from(clock::since(queued).as_micros()).unwrap_or(u64::MAX);
        self.last_us.store(us, Ordering::Relaxed);
    }

    pub(super) fn last(&self) -> Duration {
        Duration::from_micros(self.last_us.load(Ordering::Relaxed))
    }

    /// Whether a job with `left` remaining is likely to finish in time.
    pub(super) fn fits(&self, left: Duration) -> bool {
        self.last() <= left / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_time_may_be_spent_in_the_lane() {
        let delay = Delay::default();
        assert!(delay.fits(Duration::ZERO), "nothing was done yet");
        delay.record(clock::now() - Duration::from_millis(400));
        assert!(delay.fits(Duration::from_millis(1_000)));
        assert!(!delay.fits(Duration::from_millis(700)));
        delay.record(clock::now());
        assert!(delay.fits(Duration::from_millis(700)));
    }
}
