//! How many threads of a pool should run, given how long its reads wait.
//!
//! By Little's law, keeping one core busy takes `1 + blocked / cpu` threads. Reads from the page
//! cache do not block, and more threads than cores would only add context switches. Waiting for a
//! core does not count, or each added thread would seem to call for more.

use crate::scheduling::Spent;
use std::time::Duration;

/// Requests arrive in batches, so the threads for the average rate are not enough.
const HEADROOM: f64 = 1.5;
/// The weight of the earlier samples when one is added.
const DECAY: f64 = 0.9;
/// A task is measured after this many reads, or after this much time in all threads together.
const READS_PER_SAMPLE: usize = 256;
const TIME_PER_SAMPLE: Duration = Duration::from_millis(20);
/// The fewest reads from the page cache that are worth waking another thread for.
const CHUNK_MIN: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Width {
    min: usize,
    max: usize,
    /// Decaying sums over the samples, in seconds per read.
    took: f64,
    cpu: f64,
    blocked: f64,
    /// What is left until the next sample.
    reads_left: usize,
    time_left: Duration,
}

impl Width {
    pub(super) fn new(min: usize, max: usize) -> Self {
        Self {
            min,
            max: max.max(min),
            ..Self::default()
        }
    }

    /// Whether to measure the task that starts now.
    pub(super) fn starts_sample(&mut self) -> bool {
        let is_due = self.reads_left == 0 || self.time_left.is_zero();
        if is_due {
            self.reads_left = READS_PER_SAMPLE;
            self.time_left = TIME_PER_SAMPLE;
        }
        is_due
    }

    /// Takes a finished task, and returns how long it is estimated to have blocked.
    pub(super) fn record(
        &mut self,
        reads: usize,
        took: Duration,
        sample: Option<Spent>,
    ) -> Duration {
        self.reads_left = self.reads_left.saturating_sub(reads);
        self.time_left = self.time_left.saturating_sub(took);
        if let Some(sample) = sample.filter(|_| reads > 0) {
            let add = |sum: f64, time: Duration| sum * DECAY + time.as_secs_f64() / reads as f64;
            self.took = add(self.took, took);
            self.cpu = add(self.cpu, sample.cpu);
            self.blocked = add(self.blocked, sample.blocked);
        }
        took.mul_f64(self.blocked / self.took.max(1e-9))
    }

    /// Whether reads block for a good part of their time.
    pub(super) fn is_waiting(&self) -> bool {
        self.blocked > self.cpu / 2.0
    }

    pub(super) fn threads(&self) -> usize {
        let more = self.min as f64 * HEADROOM * self.blocked / self.cpu.max(1e-9);
        self.min.saturating_add(more as usize).min(self.max)
    }

    /// How many of a request's reads a thread takes at a time.
    pub(super) fn chunk(&self, reads: usize) -> usize {
        if self.is_waiting() {
            return 1;
        }
        reads
            .div_ceil((reads / CHUNK_MIN).clamp(1, self.threads()))
            .max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_time_blocked_and_not_the_wait_for_a_core() {
        let mut width = Width::new(2, 128);
        let mut after = |blocked_us: u64, runnable_us: u64| {
            let [cpu, blocked, runnable] = [20, blocked_us, runnable_us].map(Duration::from_micros);
            for _ in 0..30_000 {
                let sample = width.starts_sample().then_some(Spent { cpu, blocked });
                width.record(1, cpu + blocked + runnable, sample);
            }
            (width.threads(), width.chunk(100), width.chunk(15))
        };
        assert_eq!(after(0, 5_000), (2, 50, 15));
        assert_eq!(after(102, 0), (17, 1, 1));
        assert_eq!(after(10_000, 0), (128, 1, 1));
        assert_eq!(after(0, 0), (2, 50, 15));
    }
}
