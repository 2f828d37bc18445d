//! The steps by which a holder keeps its lock. A lease that has run out stays lost.

use super::claim::Claim;
use super::{Holder, Lease, is_transient, retry_ms};
use crate::error::{ErrorKind, Result};
use annulet_protocol::ballot::Ballot;

/// The next step of a [`Renewal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Wait for this many milliseconds, and call [`Renewal::handle_timer`].
    Wait(u64),
    /// Write the claim if the key has this version.
    Write(Ballot),
    /// Read the key.
    Read,
    /// The lock is lost.
    Lost,
}

/// The renewals of one claim.
#[derive(Debug)]
pub struct Renewal {
    claim: Claim,
    lease: Lease,
    failures: u32,
    was_contended: bool,
}

impl Renewal {
    /// Starts to renew a lease that has just been granted.
    pub fn start(claim: Claim, lease: Lease, now_ms: u64) -> (Self, Step) {
        let renewal = Self {
            claim,
            lease,
            failures: 0,
            was_contended: false,
        };
        (renewal, Step::Wait(lease.renew_in_ms(claim.ttl_ms, now_ms)))
    }

    /// Continues after [`Step::Wait`].
    pub fn handle_timer(&self) -> Step {
        Step::Write(self.lease.version)
    }

    /// Takes the result of [`Step::Write`].
    pub fn handle_write(&mut self, result: Result<Lease>, now_ms: u64) -> Step {
        match result {
            // The conflict may be with an earlier renewal whose outcome was unknown.
            Err(error) if error.kind() == ErrorKind::Conflict => Step::Read,
            result => self.handle_read(result.map(Holder::This), now_ms),
        }
    }

    /// Takes the result of [`Step::Read`].
    pub fn handle_read(&mut self, result: Result<Holder>, now_ms: u64) -> Step {
        match result {
            _ if !self.lease.is_held(now_ms) => Step::Lost,
            Ok(Holder::This(renewed)) => {
                self.was_contended |= self.lease.was_contended(renewed.version);
                self.lease = renewed;
                self.failures = 0;
                Step::Wait(renewed.renew_in_ms(self.claim.ttl_ms, now_ms))
            }
            Err(error) if is_transient(&error) => {
                self.failures = self.failures.saturating_add(1);
                Step::Wait(retry_ms(&self.claim.id, self.failures))
            }
            Ok(Holder::None | Holder::Another(_)) | Err(_) => Step::Lost,
        }
    }

    /// The latest lease.
    pub fn lease(&self) -> Lease {
        self.lease
    }

    /// Whether another client has tried to take the lock; see [`Lease::was_contended`].
    pub fn was_contended(&self) -> bool {
        self.was_contended
    }
}
