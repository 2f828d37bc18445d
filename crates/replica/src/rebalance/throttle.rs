//! Limits streaming to the highest rate that barely affects clients.
//!
//! The throttle compares the latency of client requests with and without streaming. To measure the
//! baseline, streaming pauses briefly before it starts and every few seconds after that. The result
//! is independent of the machine's speed and load. The rate rises while both latencies are similar,
//! and falls by a fraction when requests take much longer, as in congestion control (Chiu and Jain
//! 1989). Yielding to other traffic follows LEDBAT (RFC 6817).
//!
//! Streaming always gets a minimum rate, averaged over the pauses, because a cluster that is always
//! busy must still finish rebalancing. The operator sets that rate.
//!
//! One throttle governs all the pages that a node sends and receives. While some of them belong to
//! a [rebuild](super::rebuild), the minimum is higher, clients may be slowed more, and the other
//! pages get only a small share.

#[cfg(test)]
mod tests;

/// The initial rate, in bytes per second.
const INITIAL_RATE: f64 = 32e6;
/// The default minimum rate.
pub const BYTES_PER_SECOND_MIN: u64 = 4_000_000;
/// The default minimum rate during a rebuild.
pub const REBUILD_BYTES_PER_SECOND_MIN: u64 = 16_000_000;
/// A rebuild counts as running for this long after it last asked for a page.
const REBUILD_LASTS_US: u64 = 3_000_000;
/// The share of the rate that other pages may take during a rebuild.
const SHARE_DURING_REBUILD: f64 = 0.125;
/// Replaces [`SLOWDOWN_MAX`] during a rebuild.
const REBUILD_SLOWDOWN_MAX: f64 = 2.5;
/// The multiple of the minimum rate at which streaming catches up after falling behind it.
const CATCH_UP_FACTOR: f64 = 2.0;
/// Caps the backlog to catch up on, because there may have been nothing to stream.
const BACKLOG_MAX_US: f64 = 2e6;
/// A rate that no machine reaches.
const RATE_MAX: f64 = 20e9;
/// Pages are admitted this much early, so that timer granularity does not lower the rate.
const AHEAD_US: u64 = 5_000;
/// The longest that an oversized page can delay the following pages.
const DEBT_MAX_US: f64 = 2e6;
/// A page costs at least its maximum size divided by this, because even a matching page was read.
const MIN_COST_DIVISOR: usize = 8;
/// The minimum length of a measurement window.
const WINDOW_US: u64 = 200_000;
/// The maximum length of a window, reached when requests are few.
const WINDOW_MAX_US: u64 = 2_000_000;
/// The maximum length of a pause. Later pauses supply any missing samples.
const PAUSE_MAX_US: u64 = 800_000;
/// The retry delay for a page while a pause runs past its minimum length.
const PAUSE_RETRY_US: u64 = 50_000;
/// The minimum number of samples for a percentile.
const SAMPLES_MIN: usize = 30;
/// Maximum samples per window and request kind.
const SAMPLES_MAX: usize = 8_192;
/// Time between two pauses.
const BETWEEN_PAUSES_US: u64 = 6_000_000;
/// The time at the start of a pause for pages in flight to finish.
const SETTLING_US: u64 = 100_000;
/// Measurements are discarded after this long without a page.
const IDLE_RESET_US: u64 = 10_000_000;
/// The tail fraction: latencies are compared at the 95th percentile.
const TAIL_FRACTION: f64 = 0.05;
/// The allowed latency, as a multiple of the baseline.
const SLOWDOWN_MAX: f64 = 1.5;
/// Additional allowed latency, too small to notice.
const LATENCY_SLACK_US: f64 = 1_000.0;
/// The largest factor by which the baseline rises per pause. The after-effects of streaming last
/// into a pause, and must not inflate the baseline.
const BASE_RISE: f64 = 1.5;
/// The rate's growth factor per window without client requests.
const GROWTH_IDLE: f64 = 2.0;
/// The maximum growth factor before the first slow window.
const GROWTH_FIRST: f64 = 1.25;
/// The maximum growth factor after it.
const GROWTH: f64 = 1.1;
/// The minimum factor, which limits how fast the rate falls.
const FACTOR_MIN: f64 = 0.7;
/// The exponent that damps each adjustment. Windows are noisy, and one that is slow by chance must
/// weigh no more than one that is fast by chance.
const GAIN: f64 = 0.25;
/// Consecutive slow windows after which the baseline is measured again, because streaming may not
/// be the cause.
const SLOW_MAX: u32 = 4;

/// A class of client requests. Each class has its own typical latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A write, which waits for the disk.
    Write,
    /// A read.
    Read,
}

/// The urgency of a page, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Its partition has lost a replica, or has one that is recovering from a crash.
    Rebuild,
    /// Any other streaming or repair.
    Normal,
}

/// Request latencies in microseconds, indexed by [`Kind`].
type Latencies = [Vec<u32>; 2];

/// An adaptive limit on a node's streaming rate. All times are in microseconds on a monotonic
/// clock.
#[derive(Clone, Debug)]
pub struct Throttle {
    rate: f64,
    /// The minimum rate in effect. `behind` is the shortfall against it, in bytes.
    least: f64,
    behind: f64,
    /// The configured minimum rates.
    normal_min: u64,
    rebuild_min: u64,
    /// Until when a rebuild counts as running, and when it next lets another page through.
    rebuild_until_us: u64,
    normal_free_us: u64,
    /// When the admitted pages will have been paid for.
    free_us: u64,
    /// When a page last asked for a permit.
    last_us: Option<u64>,
    phase: Phase,
    /// The start of the window. `bytes` counts the pages admitted in it.
    began_us: u64,
    bytes: f64,
    /// Samples taken while streaming. They carry over to the next window if there are too few.
    moving: Latencies,
    /// Samples taken during pauses, carried over likewise.
    paused: Latencies,
    /// When the last request of each kind finished.
    observed_us: [u64; 2],
    /// The baseline latency of each request kind.
    base: [Option<f64>; 2],
    /// A window has been slow since the baseline last rose sharply.
    was_slow: bool,
    /// Consecutive slow windows.
    slow: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No page is admitted.
    Paused,
    /// Pages are admitted until the next pause.
    Moving { until_us: u64 },
}

/// The outcome of a measurement window.
#[derive(Clone, Copy, Debug, PartialEq)]
enum WindowOutcome {
    /// There were no client requests.
    Idle,
    /// Requests are in flight, but none finished.
    Stuck,
    /// The tail latency of each request kind that has enough samples.
    Some([Option<f64>; 2]),
}

/// The throttle's decision for one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    /// The page may proceed. [`Throttle::moved`] must follow.
    Go,
    /// Ask again after this many microseconds.
    Wait(u64),
}

impl Throttle {
    /// A throttle with these minimum rates, in bytes a second. A rebuild gets the higher one.
    pub fn new(normal_min: u64, rebuild_min: u64) -> Self {
        let least = (normal_min as f64).clamp(1.0, RATE_MAX);
        Self {
            rate: INITIAL_RATE.max(least),
            least,
            behind: 0.0,
            normal_min,
            rebuild_min: rebuild_min.max(normal_min),
            rebuild_until_us: 0,
            normal_free_us: 0,
            free_us: 0,
            last_us: None,
            phase: Phase::Paused,
            began_us: 0,
            bytes: 0.0,
            moving: Latencies::default(),
            paused: Latencies::default(),
            observed_us: [0; 2],
            base: [None; 2],
            was_slow: false,
            slow: 0,
        }
    }

    /// The time until which latencies need observing, if no more pages come.
    pub fn active_until_us(&self) -> u64 {
        self.last_us.map_or(0, |last| last + IDLE_RESET_US)
    }

    /// The current rate limit, in bytes per second.
    pub fn rate(&self) -> f64 {
        self.rate
    }

    /// Records the latency of a client request that finished or was abandoned.
    pub fn observe(&mut self, kind: Kind, took_us: u64, now_us: u64) {
        self.observed_us[kind as usize] = now_us;
        let took = match self.phase {
            // A request that began while pages were in flight would distort the baseline.
            Phase::Paused if now_us < took_us + self.began_us + SETTLING_US => return,
            Phase::Paused => &mut self.paused[kind as usize],
            Phase::Moving { .. } => &mut self.moving[kind as usize],
        };
        if took.len() < SAMPLES_MAX {
            took.push(u32::try_from(took_us).unwrap_or(u32::MAX));
        }
    }

    /// Asks to transfer a page of at most `bytes`. `waiting` is whether client requests are in
    /// flight.
    pub fn turn(&mut self, bytes: usize, priority: Priority, waiting: bool, now_us: u64) -> Permit {
        if now_us >= self.active_until_us() {
            *self = Self::new(self.normal_min, self.rebuild_min);
            self.began_us = now_us;
        }
        if priority == Priority::Rebuild {
            self.rebuild_until_us = now_us + REBUILD_LASTS_US;
        }
        let is_rebuilding = now_us < self.rebuild_until_us;
        let least = if is_rebuilding {
            self.rebuild_min
        } else {
            self.normal_min
        };
        self.least = (least as f64).clamp(1.0, RATE_MAX);
        self.rate = self.rate.max(self.least);
        let last_us = self.last_us.replace(now_us).unwrap_or(now_us);
        let behind = self.behind + self.least * now_us.saturating_sub(last_us) as f64 / 1e6;
        self.behind = behind.min(self.least * BACKLOG_MAX_US / 1e6);
        self.drop_stale_samples(now_us);
        self.end_window_if_due(waiting, now_us);
        if self.phase == Phase::Paused {
            let over_us = self.began_us + self.window_bounds_us().0;
            return Permit::Wait(over_us.saturating_sub(now_us).max(PAUSE_RETRY_US));
        }
        // Other pages have their own schedule, so that a rebuild cannot starve them.
        let yields = is_rebuilding && priority == Priority::Normal;
        let free_us = if yields {
            self.normal_free_us
        } else {
            self.free_us
        };
        if free_us > now_us + AHEAD_US {
            return Permit::Wait(free_us - now_us - AHEAD_US);
        }
        let cost_us = bytes as f64 / self.pace() * 1e6;
        if yields {
            self.normal_free_us = free_us.max(now_us) + (cost_us / SHARE_DURING_REBUILD) as u64;
        }
        self.free_us = self.free_us.max(now_us) + cost_us as u64;
        self.bytes += bytes as f64;
        Permit::Go
    }

    /// Records the actual size of a page that was admitted for `most` bytes. It may be larger,
    /// because records are never split.
    pub fn moved(&mut self, priority: Priority, most: usize, bytes: usize, now_us: u64) {
        let more = bytes.max(most / MIN_COST_DIVISOR) as f64 - most as f64;
        let more_us = more / self.pace() * 1e6;
        let settled = |free_us: u64, more_us: f64| {
            (free_us as f64 + more_us).clamp(0.0, now_us as f64 + DEBT_MAX_US) as u64
        };
        self.free_us = settled(self.free_us, more_us);
        if priority == Priority::Normal && now_us < self.rebuild_until_us {
            self.normal_free_us = settled(self.normal_free_us, more_us / SHARE_DURING_REBUILD);
        }
        self.bytes += more;
        self.behind = (self.behind - most as f64 - more).max(0.0);
    }

    /// Whether streaming is more than one window behind the minimum rate.
    fn is_behind(&self) -> bool {
        self.behind > self.least * WINDOW_US as f64 / 1e6
    }

    /// The effective rate, including any catching up.
    fn pace(&self) -> f64 {
        if self.is_behind() {
            self.rate.max(CATCH_UP_FACTOR * self.least)
        } else {
            self.rate
        }
    }

    /// The minimum and maximum length of the current window.
    fn window_bounds_us(&self) -> (u64, u64) {
        match self.phase {
            Phase::Moving { .. } => (WINDOW_US, WINDOW_MAX_US),
            Phase::Paused => {
                // Long enough for most requests that begin in the pause to finish in it.
                let base = self.base.iter().flatten().fold(0.0, |a: f64, b| a.max(*b));
                let least_us = SETTLING_US + WINDOW_US.max(2 * base as u64);
                (least_us.min(PAUSE_MAX_US), PAUSE_MAX_US)
            }
        }
    }

    /// Drops the samples of a request kind that has stopped. Too few for a percentile would
    /// otherwise carry over forever, and hold the rate of an idle node.
    fn drop_stale_samples(&mut self, now_us: u64) {
        for (kind, observed_us) in self.observed_us.iter().enumerate() {
            if now_us > observed_us + WINDOW_MAX_US {
                self.moving[kind].clear();
                self.paused[kind].clear();
            }
        }
    }

    /// Ends the current window if it is due, and updates the baseline or the rate.
    fn end_window_if_due(&mut self, waiting: bool, now_us: u64) {
        let lasted_us = now_us.saturating_sub(self.began_us);
        let took = match self.phase {
            Phase::Paused => &self.paused,
            Phase::Moving { .. } => &self.moving,
        };
        let none = took.iter().all(Vec::is_empty);
        let few = took.iter().any(|t| (1..SAMPLES_MIN).contains(&t.len())) || none && waiting;
        let (least_us, most_us) = self.window_bounds_us();
        if lasted_us < least_us || few && lasted_us < most_us {
            return;
        }
        let took = match self.phase {
            Phase::Paused => &mut self.paused,
            Phase::Moving { .. } => &mut self.moving,
        };
        let outcome = match (none, waiting) {
            (true, false) => WindowOutcome::Idle,
            (true, true) => WindowOutcome::Stuck,
            (false, _) => WindowOutcome::Some([0, 1].map(|kind| slowest(&took[kind]))),
        };
        // Too few samples carry over to the next window.
        took.iter_mut()
            .filter(|t| t.len() >= SAMPLES_MIN)
            .for_each(Vec::clear);
        let used = self.bytes / (lasted_us as f64 / 1e6);
        self.began_us = now_us;
        self.bytes = 0.0;
        match self.phase {
            Phase::Paused => {
                if let WindowOutcome::Some(slowest) = outcome {
                    self.rebase(slowest);
                }
                self.slow = 0;
                let until_us = now_us + BETWEEN_PAUSES_US;
                self.phase = Phase::Moving { until_us };
            }
            Phase::Moving { until_us } => {
                self.adapt(outcome, used, now_us);
                let due = now_us >= until_us && outcome != WindowOutcome::Idle;
                if (due || self.slow >= SLOW_MAX) && !self.is_behind() {
                    self.phase = Phase::Paused;
                }
            }
        }
    }

    /// Updates the baseline from the tail latencies of a pause.
    fn rebase(&mut self, slowest: [Option<f64>; 2]) {
        for (base, now) in self.base.iter_mut().zip(slowest) {
            let Some(now) = now else { continue };
            let before = base.unwrap_or(now);
            // If the baseline rose sharply, streaming was not the cause, so allow fast growth
            // again.
            self.was_slow &= now <= before * SLOWDOWN_MAX;
            *base = Some(now.min(before * BASE_RISE));
        }
    }

    fn adapt(&mut self, outcome: WindowOutcome, used: f64, now_us: u64) {
        let slower = if now_us < self.rebuild_until_us {
            REBUILD_SLOWDOWN_MAX
        } else {
            SLOWDOWN_MAX
        };
        let ratio = |(now, base): (&Option<f64>, &Option<f64>)| {
            let now = (*now)?;
            let base = (*base)?;
            Some(now / (base * slower + LATENCY_SLACK_US))
        };
        let worst = match outcome {
            WindowOutcome::Idle => None,
            WindowOutcome::Stuck => Some(f64::INFINITY),
            WindowOutcome::Some(slowest) => {
                let ratios = slowest.iter().zip(&self.base).filter_map(ratio);
                ratios.reduce(f64::max)
            }
        };
        let is_slow = worst.is_some_and(|worst| worst > 1.0);
        self.was_slow |= is_slow;
        self.slow = if is_slow { self.slow + 1 } else { 0 };
        let factor = match (outcome, worst) {
            (WindowOutcome::Idle, _) => GROWTH_IDLE,
            // Hold the rate until there is a latency to compare.
            (_, None) => 1.0,
            (_, Some(worst)) => {
                let most = if self.was_slow { GROWTH } else { GROWTH_FIRST };
                worst
                    .max(f64::MIN_POSITIVE)
                    .powf(-GAIN)
                    .clamp(FACTOR_MIN, most)
            }
        };
        // Raise the rate only if it is being used.
        if is_slow || used > self.rate / 2.0 {
            self.rate = (self.rate * factor).clamp(self.least, RATE_MAX);
        }
    }
}

/// The tail latency, or `None` if there are too few samples.
fn slowest(took: &[u32]) -> Option<f64> {
    if took.len() < SAMPLES_MIN {
        return None;
    }
    let mut took = took.to_vec();
    let at = (took.len() as f64 * (1.0 - TAIL_FRACTION)) as usize;
    let at = at.min(took.len() - 1);
    let (_, took, _) = took.select_nth_unstable(at);
    Some(f64::from(*took))
}
