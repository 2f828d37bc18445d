//! Hedged reads: when to ask another replica although the first may still respond.
//!
//! This follows Dean and Barroso, "The Tail at Scale" (2013). Once a response takes longer than the
//! 95th percentile, another replica is asked and the first response wins. That cuts tail latency
//! for a few percent of extra load. The extra load is bounded: at most one read in twenty is
//! hedged, and none while a node reports overload.

/// The latency percentile after which a read is hedged.
const PERCENTILE: u64 = 95;
/// The samples needed before any read is hedged.
const SAMPLES_MIN: u32 = 64;
/// At this many samples, all counts are halved.
const SAMPLES_MAX: u32 = 4_096;
/// Hundredths of a hedge that one read earns.
const EARNED: u32 = 5;
/// Hundredths of a hedge that one hedge costs.
const COST: u32 = 100;
/// The budget's capacity, in hundredths of a hedge.
const SAVED_MAX: u32 = 1_000;
/// How long hedging stops after a node reports overload.
const QUIET_MS: u64 = 1_000;
/// The shortest hedging delay. Less is not worth a second message.
const DELAY_MS_MIN: u64 = 2;
/// The longest wait before a node is suspected to be down, however busy or distant it is.
const SUSPECT_AFTER_MS_MAX: u64 = 500;

/// The number of distance classes: the client's zone, its region, and elsewhere.
pub const CLASSES: usize = 3;

/// Recent read latencies and the remaining hedging budget of one client.
#[derive(Clone, Debug, Default)]
pub struct Hedging {
    classes: [Times; CLASSES],
    saved: u32,
    quiet_until_ms: u64,
}

impl Hedging {
    /// Records the latency of a read from a node in this distance class.
    pub fn record_answer(&mut self, class: u8, took_us: u64) {
        if let Some(times) = self.classes.get_mut(usize::from(class)) {
            times.record(took_us);
        }
    }

    /// Suspends hedging, because a node reported overload.
    pub fn record_overload(&mut self, now_ms: u64) {
        self.quiet_until_ms = now_ms + QUIET_MS;
    }

    /// Credits the budget for one read.
    pub fn earn(&mut self) {
        self.saved = (self.saved + EARNED).min(SAVED_MAX);
    }

    /// The hedging delay for this distance class. `None` if there are too few samples, or the delay
    /// would reach `most`.
    pub fn delay_ms(&self, class: u8, most: u64) -> Option<u64> {
        let ms = self.usual_ms(class)?;
        (ms < most).then(|| ms.max(DELAY_MS_MIN))
    }

    /// How long to wait before suspecting that a node in this distance class is down: twice the
    /// usual latency, which allows for distant nodes, and at least `least`.
    pub fn suspect_after_ms(&self, class: u8, least: u64) -> u64 {
        let twice = self.usual_ms(class).map_or(0, |ms| 2 * ms);
        twice.min(SUSPECT_AFTER_MS_MAX).max(least)
    }

    fn usual_ms(&self, class: u8) -> Option<u64> {
        let us = self.classes.get(usize::from(class))?.percentile_us()?;
        // Rounded up, so that it is not sooner than the percentile.
        Some(us / 1_000 + 1)
    }

    /// Whether the budget has a hedge, and no node has recently reported overload.
    pub fn may_spend(&self, now_ms: u64) -> bool {
        now_ms >= self.quiet_until_ms && self.saved >= COST
    }

    /// Takes one hedge out of the budget, if it [may](Self::may_spend).
    pub fn spend(&mut self, now_ms: u64) -> bool {
        let may = self.may_spend(now_ms);
        self.saved -= COST * u32::from(may);
        may
    }
}

/// Histogram buckets per doubling.
const STEPS: u32 = 4;
/// Doublings from one microsecond, which cover a few minutes.
const OCTAVES: u32 = 28;
const BUCKETS: usize = (STEPS * OCTAVES) as usize;

/// A latency histogram in which each bucket is a fifth larger than the previous one.
#[derive(Clone, Debug)]
struct Times {
    counts: [u32; BUCKETS],
    total: u32,
    /// The cached percentile, recomputed periodically.
    percentile_us: u64,
}

impl Default for Times {
    fn default() -> Self {
        Self {
            counts: [0; BUCKETS],
            total: 0,
            percentile_us: 0,
        }
    }
}

impl Times {
    fn record(&mut self, us: u64) {
        self.counts[bucket(us)] += 1;
        self.total += 1;
        if self.total >= SAMPLES_MAX {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.total = self.counts.iter().sum();
        }
        if self.total.is_multiple_of(SAMPLES_MIN / 2) {
            self.percentile_us = self.find();
        }
    }

    fn percentile_us(&self) -> Option<u64> {
        (self.total >= SAMPLES_MIN).then_some(self.percentile_us)
    }

    fn find(&self) -> u64 {
        let wanted = u64::from(self.total) * PERCENTILE / 100;
        let mut sum = 0;
        for (at, count) in self.counts.iter().enumerate() {
            sum += u64::from(*count);
            if sum > wanted {
                return upper_us(at);
            }
        }
        upper_us(BUCKETS - 1)
    }
}

/// The histogram bucket of a latency.
fn bucket(us: u64) -> usize {
    let us = us.max(1);
    let octave = us.ilog2();
    let within = (us << 2 >> octave) as u32 - STEPS;
    ((octave * STEPS + within) as usize).min(BUCKETS - 1)
}

/// The upper bound of a histogram bucket.
fn upper_us(bucket: usize) -> u64 {
    let octave = bucket as u32 / STEPS;
    let within = bucket as u32 % STEPS;
    (u64::from(STEPS + within + 1) << octave >> 2).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn with_samples(times_us: impl IntoIterator<Item = u64>) -> Hedging {
        let mut hedging = Hedging::default();
        times_us
            .into_iter()
            .for_each(|us| hedging.record_answer(0, us));
        hedging
    }

    #[test]
    fn hedge_delay_is_the_95th_percentile() {
        let hedging = with_samples((0..1_000).map(|n| if n % 25 == 0 { 80_000 } else { 5_000 }));
        let delay_ms = hedging.delay_ms(0, 100);
        assert!(
            delay_ms.is_some_and(|ms| (5..8).contains(&ms)),
            "{delay_ms:?}"
        );
        assert_eq!(
            hedging.delay_ms(1, 100),
            None,
            "the other distance has no samples"
        );
        let quick = with_samples((0..1_000).map(|_| 200));
        assert_eq!(quick.delay_ms(0, 100), Some(DELAY_MS_MIN));
        let slow = with_samples((0..1_000).map(|_| 150_000));
        assert_eq!(slow.delay_ms(0, 100), None, "the hedge would be too late");
        assert_eq!(
            with_samples([1; 20]).delay_ms(0, 100),
            None,
            "too few samples"
        );
    }

    #[test]
    fn stall_timeout_grows_with_latency_up_to_a_cap() {
        for (took_us, expected) in [
            (5_000, 100..=100),
            (150_000, 300..=400),
            (2_000_000, 500..=500),
        ] {
            let hedging = with_samples((0..100).map(|_| took_us));
            let suspect_after_ms = hedging.suspect_after_ms(0, 100);
            assert!(expected.contains(&suspect_after_ms), "{suspect_after_ms}");
            assert_eq!(hedging.suspect_after_ms(1, 100), 100, "no samples");
        }
    }

    #[test]
    fn old_latency_samples_decay() {
        let mut hedging = with_samples((0..50_000).map(|_| 60_000));
        (0..50_000).for_each(|_| hedging.record_answer(0, 1_000));
        assert_eq!(hedging.delay_ms(0, 100), Some(2));
    }

    #[test]
    fn one_read_in_twenty_is_hedged_and_none_under_overload() {
        let mut hedging = Hedging::default();
        let hedges = (0..10_000).filter(|_| {
            hedging.earn();
            hedging.spend(5)
        });
        assert_eq!(hedges.count(), 500);
        (0..1_000).for_each(|_| hedging.earn());
        hedging.record_overload(5);
        assert!(!hedging.spend(5 + QUIET_MS - 1));
        assert!(hedging.spend(5 + QUIET_MS));
    }

    proptest! {
        #[test]
        fn histogram_bucket_bounds_contain_their_samples(us in 1u64..1 << 40) {
            let at = bucket(us);
            if at < BUCKETS - 1 {
                prop_assert!(us <= upper_us(at), "{us} in {at}");
                prop_assert!(at == 0 || us > upper_us(at - 1), "{us} in {at}");
            }
        }
    }
}
