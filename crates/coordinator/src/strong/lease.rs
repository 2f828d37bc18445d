//! The decisions of a lock: who may try to take it, when to renew it, and how to free it.
//!
//! A lock is a key of a strong bucket whose value names its holder and has a TTL. All times here
//! are by a monotonic clock that counts suspension.

pub mod acquire;
pub mod claim;
pub mod queue;
pub mod release;
pub mod renew;
#[cfg(test)]
mod tests;

use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::policy::retry::backoff_ms;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use bytes::Bytes;
use std::ops::RangeInclusive;

/// The TTLs that a lock may have, in milliseconds.
pub const LOCK_TTL_MS: RangeInclusive<u64> = 100..=86_400_000;
/// Waits between attempts stop doubling after this many, at [`POLL_MS`].
const DOUBLINGS: u32 = 5;
/// The longest wait between two polls of a busy lock.
const POLL_MS: u64 = 80;

/// Checks the TTL of a lock.
///
/// # Errors
/// `InvalidInput` if it is outside [`LOCK_TTL_MS`].
pub fn check_ttl(ttl_ms: u64) -> Result<()> {
    if LOCK_TTL_MS.contains(&ttl_ms) {
        return Ok(());
    }
    let why = format!("invalid lock TTL of {ttl_ms} ms: it must be 100 ms to 24 hours");
    Err(refusal(ErrorKind::InvalidInput, why))
}

/// How long to wait after `tries` failed attempts to acquire or renew a lock.
pub fn retry_ms(holder: &OpId, tries: u32) -> u64 {
    let op = OpId {
        sequence: holder.sequence ^ u64::from(tries) << 32,
        ..*holder
    };
    backoff_ms(&op, tries.min(DOUBLINGS), None)
}

/// The value of a lock's key while this call holds it.
pub fn value_of(holder: &OpId) -> Bytes {
    format!("{}-{}", holder.client, holder.sequence).into()
}

/// The error of a call that found the lock taken.
pub fn busy() -> Error {
    let why = "the lock is held by another holder: try again later, or increase the timeout";
    refusal(ErrorKind::Conflict, why)
}

/// Unlike [`Error::is_retryable`], this includes unknown outcomes, which the next steps resolve.
pub fn is_transient(error: &Error) -> bool {
    use ErrorKind::{Overloaded, Timeout, Unavailable};
    matches!(error.kind(), Unavailable | Timeout | Overloaded)
}

/// The holder of a lock, as a read found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The lock is free.
    None,
    /// The call that read it.
    This(Lease),
    /// The call with this value.
    Another(Bytes),
}

/// One grant or renewal of a lock. The default has expired, and matches no value's version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

    /// The fencing token, if this is the lease that granted the lock.
    pub fn token(&self) -> u64 {
        self.version.number
    }

    /// Whether another client may have tried to take the lock before the holder's next write, which
    /// made version `written`. A failed attempt is a full Paxos round, so it preempts the ballot
    /// that the holder had reserved for that write.
    pub fn was_contended(&self, written: Ballot) -> bool {
        written != self.version.next(self.version.proposer)
    }

    /// How long to wait before renewing. Two thirds of the TTL remain for retries.
    pub fn renew_in_ms(&self, ttl_ms: u64, now_ms: u64) -> u64 {
        self.until_ms.saturating_sub(now_ms + ttl_ms * 2 / 3)
    }
}

/// The client's part of a [`value_of`].
fn client_of(value: &[u8]) -> Option<&[u8]> {
    value.split(|byte| *byte == b'-').next()
}

fn refusal(kind: ErrorKind, why: impl Into<String>) -> Error {
    Error::new(kind, why).with_outcome(Outcome::NotApplied)
}
