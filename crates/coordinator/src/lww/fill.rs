//! Stores a computed value so that a put or delete made during the computation wins.
//!
//! A fill gets its timestamp before it computes, and is never stamped again, so a later tombstone
//! does the work of a lease in memcached. The timestamp is as low as possible, which tolerates
//! writers whose clocks are behind. Once that tombstone may have been purged, replicas refuse the
//! fill as too old.

use super::write::WriteDone;
use crate::client::{Core, Now};
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::time::client::CLOSE_MS;
use annulet_protocol::timestamp::Stamp;

/// How long a computation may take by default, before one of its waiters computes the value too.
pub const WAIT_MS: u64 = 10_000;
/// After this many turns in a row have ended without a value, their waiters compute for themselves.
/// One is not enough, because a single cancelled request must not cause a stampede.
pub const EMPTY_TURNS_MAX: u8 = 2;
/// The longest pause before a computation.
const PAUSE_MS_MAX: u64 = 4 * CLOSE_MS;

/// How to fill a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The timestamp of the value.
    pub stamp: Stamp,
    /// The time to wait before computing, until every writer's clock has passed that timestamp.
    pub pause_ms: u64,
}

impl Plan {
    /// `seen` is the timestamp of the tombstone or expired value that the miss found. If it is in
    /// the future, a later delete could lose to any fill above it, so there is no plan.
    pub fn after_miss(core: &Core, now: Now, seen: Option<Stamp>) -> Option<Self> {
        let now_ms = core.clock.corrected_ms(now);
        let oldest = Stamp::at(now_ms.saturating_sub(SKEW_MS_MAX));
        let stamp = seen.unwrap_or_default().next().max(oldest);
        let pause_ms = (stamp.millis() + CLOSE_MS + 1).saturating_sub(now_ms);
        (pause_ms <= PAUSE_MS_MAX).then_some(Self { stamp, pause_ms })
    }
}

/// A monotonic time: a value reflects every write that was acknowledged before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FreshAt(pub u64);

impl FreshAt {
    /// For a value whose computation and write began at these times. A write that finds no higher
    /// version at its quorum is as good as a read.
    pub fn of_fill(computed: u64, written: u64, done: Option<&WriteDone>) -> Self {
        match done {
            Some(done) if done.superseded.is_none() => Self(written),
            Some(_) | None => Self(computed),
        }
    }

    /// Whether a call that began at this time may return the value. If not, it may return the next
    /// one, so no call waits for more than two successful computations.
    pub fn serves(self, called: u64) -> bool {
        called < self.0
    }
}
