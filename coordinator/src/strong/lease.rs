//! The timing of a lock: when to try again, when to renew, and until when it is held.
//!
//! A lock is a key of a strong bucket whose value names its holder and has a TTL. All times here
//! are by the monotonic clock.

use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::policy::retry::backoff_ms;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use std::ops::RangeInclusive;

/// The TTLs that a lock may have, in milliseconds.
pub const LOCK_TTL_MS: RangeInclusive<u64> = 100..=86_400_000;
/// Waits between attempts stop doubling after this many, at 80 ms.
const DOUBLINGS: u32 = 5;

/// Checks the TTL of a lock.
///
/// # Errors
/// `InvalidInput` if it is outside [`LOCK_TTL_MS`].
pub fn check_ttl(ttl_ms: u64) -> Result<()> {
    if LOCK_TTL_MS.contains(&ttl_ms) {
        return Ok(());
    }
    let why = format!("invalid lock TTL of {ttl_ms} ms: it must be 100 ms to 24 hours");
    Err(Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied))
}

/// How long to wait after `tries` failed attempts to acquire or renew a lock.
pub fn retry_ms(holder: &OpId, tries: u32) -> u64 {
    let op = OpId {
        sequence: holder.sequence ^ u64::from(tries) << 32,
        ..*holder
    };
    backoff_ms(&op, tries.min(DOUBLINGS), None)
}

/// One grant or renewal of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The version of the lock's key.
    pub version: Ballot,
    /// When the key expires.
    pub until_ms: u64,
}

impl Lease {
    /// Whether the lease has not run out.
    pub fn is_held(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }

    /// How long to wait before renewing. Two thirds of the TTL remain for retries.
    pub fn renew_in_ms(&self, ttl_ms: u64, now_ms: u64) -> u64 {
        self.until_ms.saturating_sub(now_ms + ttl_ms * 2 / 3)
    }
}
