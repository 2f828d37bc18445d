//! The rule for time: no single clock decides anything.
//!
//! *Cluster time* is the time that most clocks agree on. It stamps writes and judges expiry. A
//! process keeps its estimate until most of the clocks that it hears disagree with it, and bridges
//! a step of its own wall clock with the monotonic clock.
//!
//! *Safe time* is a time that has certainly passed. Nodes use it for everything that cannot be
//! undone. It advances with the monotonic clock, so it does not follow a jump of all wall clocks.
//!
//! # Layout
//! - this file: what both sides share
//! - [`client`]: a client's cluster time; [`node`]: a node's cluster time and safe time

pub mod client;
pub mod node;
#[cfg(test)]
mod tests;

use crate::limits::SKEW_MS_MAX;

/// Two clocks agree if they differ by at most this many milliseconds.
pub const AGREE_MS: u64 = SKEW_MS_MAX / 2;

/// The current time on the monotonic clock and on the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds of a clock that never jumps: deadlines and waits.
    pub mono_ms: u64,
    /// Milliseconds since the Unix epoch by the machine's clock.
    pub wall_ms: u64,
    /// The microseconds since the start of that millisecond. Only timestamps use them.
    pub fraction_us: u16,
}

impl Now {
    /// The start of a millisecond.
    pub const fn new(mono_ms: u64, wall_ms: u64) -> Self {
        Self {
            mono_ms,
            wall_ms,
            fraction_us: 0,
        }
    }

    /// The wall clock minus the monotonic clock. It changes when the wall clock is set, and when
    /// the machine is suspended.
    fn base_ms(self) -> i64 {
        difference(self.wall_ms, self.mono_ms)
    }
}

/// Another machine's clock, read during a round trip that has just ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The reading, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The length of the round trip, in milliseconds.
    pub took_ms: u64,
}

impl Sample {
    /// How far that clock is provably ahead of `own_ms`. A slow reply proves little.
    fn ahead_of(self, own_ms: u64) -> i64 {
        let latest_ms = self.time_ms.saturating_add(self.took_ms);
        difference(own_ms.clamp(self.time_ms, latest_ms), own_ms)
    }
}

/// The median of other clocks' offsets from this one, which breaks a tie. `None` for fewer than
/// two: of two clocks that differ, neither can tell which is wrong.
fn median(offsets: &mut [i64]) -> Option<i64> {
    offsets.sort_unstable();
    let count = offsets.len();
    (count >= 2).then(|| 0.clamp(offsets[(count - 1) / 2], offsets[count / 2]))
}

/// `a - b`. Times come from the network, so they are capped to keep later sums from overflowing.
fn difference(a_ms: u64, b_ms: u64) -> i64 {
    const TIME_MS_MAX: u64 = 1 << 48;
    a_ms.min(TIME_MS_MAX) as i64 - b_ms.min(TIME_MS_MAX) as i64
}
