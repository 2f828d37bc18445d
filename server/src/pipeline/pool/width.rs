//! How many threads of a pool should run, given how long its reads wait.
//!
//! By Little's law, keeping one core busy takes `1 + wait / cpu` threads. Reads from the page cache
//! do not wait, and more threads than cores would only add context switches.

use std::time::Duration;

/// Requests arrive in batches, so the threads for the average rate are not enough.
const HEADROOM: f64 = 2.0;
/// The weight of the earlier samples when one is added.
const DECAY: f64 = 0.98;
/// The fewest reads from the page cache that are worth waking another thread for.
const CHUNK_MIN: usize = 8;

#[derive(Debug)]
pub(super) struct Width {
    min: usize,
    max: usize,
    /// Decaying sums over the recent tasks, in seconds.
    cpu: f64,
    wait: f64,
}

impl Width {
    pub(super) fn new(min: usize, max: usize) -> Self {
        Self {
            min,
            max: max.max(min),
            cpu: 0.0,
            wait: 0.0,
        }
    }

    pub(super) fn record(&mut self, cpu: Duration, wait: Duration) {
        self.cpu = self.cpu * DECAY + cpu.as_secs_f64().max(1e-6);
        self.wait = self.wait * DECAY + wait.as_secs_f64();
    }

    /// Whether reads spend more time waiting than computing.
    pub(super) fn is_waiting(&self) -> bool {
        self.wait > self.cpu
    }

    pub(super) fn threads(&self) -> usize {
        let more = self.min as f64 * HEADROOM * self.wait / self.cpu.max(1e-6);
        self.min.saturating_add(more as usize).min(self.max)
    }

    /// How many of a request's reads one thread takes.
    pub(super) fn chunk(&self, reads: usize) -> usize {
        let parts = if self.is_waiting() {
            reads
        } else {
            reads / CHUNK_MIN
        };
        reads.div_ceil(parts.clamp(1, self.threads())).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_wait_in_both_directions() {
        let mut width = Width::new(2, 128);
        let mut after = |wait_us| {
            for _ in 0..1_000 {
                width.record(Duration::from_micros(20), Duration::from_micros(wait_us));
            }
            (width.threads(), width.chunk(100), width.chunk(15))
        };
        assert_eq!(after(0), (2, 50, 15));
        assert_eq!(after(102), (22, 5, 1));
        assert_eq!(after(10_000), (128, 1, 1));
        assert_eq!(after(0), (2, 50, 15));
    }
}
