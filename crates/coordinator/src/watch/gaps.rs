//! Decides when near caches are outdated as a whole, because change notices were missed.
//!
//! The first gap takes effect at once. While gaps continue, the pauses grow, so that a bucket that
//! is too busy for its notices keeps its hits. The last gap always takes effect.

#[derive(Debug, Default)]
pub(super) struct Gaps {
    is_pending: bool,
    /// The earliest time of the next invalidation, and the pause before it.
    next_ms: u64,
    pause_ms: u64,
}

impl Gaps {
    pub(super) fn record(&mut self) {
        self.is_pending = true;
    }

    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.is_pending.then_some(self.next_ms)
    }

    /// Whether to invalidate the caches now.
    pub(super) fn take(&mut self, now_ms: u64) -> bool {
        if !self.is_pending || now_ms < self.next_ms {
            return false;
        }
        let has_continued = now_ms < self.next_ms + PAUSE_MS_MIN;
        let doubled_ms = if has_continued { 2 * self.pause_ms } else { 0 };
        self.pause_ms = doubled_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        (self.is_pending, self.next_ms) = (false, now_ms + self.pause_ms);
        true
    }
}

const PAUSE_MS_MIN: u64 = 500;
const PAUSE_MS_MAX: u64 = 16_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuous_gaps_invalidate_ever_less_often_and_the_last_one_counts() {
        let mut gaps = Gaps::default();
        let mut step = |now_ms: &u64| {
            if *now_ms <= 40_000 || *now_ms == 70_000 {
                gaps.record();
            }
            gaps.take(*now_ms)
        };
        let times: Vec<_> = (0..99_000).step_by(100).filter(&mut step).collect();
        let expected = [0, 500, 1_500, 3_500, 7_500, 15_500, 31_500, 47_500, 70_000];
        assert_eq!(times, expected);
        assert_eq!(gaps.pause_ms, PAUSE_MS_MIN);
    }
}
