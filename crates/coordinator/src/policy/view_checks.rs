//! When a client asks whether its view is current before it returns an error that the view may
//! have caused. A program that fails in a loop must not load the nodes with these checks.

/// A token bucket of checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct ViewChecks {
    /// When the last check started, in monotonic microseconds.
    started_us: u64,
    /// When the bucket is full again.
    full_us: u64,
}

impl ViewChecks {
    /// Whether to start a check for a call that began at `called_us`. A check that started after
    /// the call serves it too.
    pub fn start(&mut self, called_us: u64, now_us: u64) -> bool {
        if self.started_us > called_us || self.full_us > now_us + (BURST - 1) * INTERVAL_US {
            return false;
        }
        self.started_us = now_us;
        self.full_us = self.full_us.max(now_us) + INTERVAL_US;
        true
    }

    /// Pauses the checks after one that no node answered, because each delays an error.
    pub fn record_failure(&mut self, now_us: u64) {
        self.full_us = now_us + (BURST - 1) * INTERVAL_US + PAUSE_US;
    }
}

const BURST: u64 = 16;
const INTERVAL_US: u64 = 250_000;
const PAUSE_US: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_fails_in_a_loop_checks_four_times_a_second() {
        let mut checks = ViewChecks::default();
        let calls = (0..10_000_000).step_by(1_000);
        let started = calls.filter(|now_us| checks.start(*now_us, *now_us));
        assert_eq!(started.count() as u64, BURST + 39);
    }

    #[test]
    fn a_check_serves_the_calls_that_began_before_it() {
        let mut checks = ViewChecks::default();
        assert!(checks.start(1, 5) && !checks.start(4, 6) && checks.start(6, 7));
        checks.record_failure(10);
        assert!(!checks.start(20, PAUSE_US) && checks.start(20, 10 + PAUSE_US));
    }
}
