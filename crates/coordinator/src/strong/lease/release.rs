//! The steps that free a lock, or a claim on it whose outcome is unknown.
//!
//! A release begins with a conditional delete even if it knows no version. That round completes
//! although its condition fails, so no earlier write of the claim can take effect after it, and the
//! read that follows is conclusive.

use super::{Holder, Lease, is_transient, refusal};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::policy::retry::backoff_ms;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;

/// The next step of a [`Release`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Delete the key if it has this version.
    Delete(Ballot),
    /// Read the key.
    Read,
    /// Report the error, wait for this many milliseconds, and call [`Release::retry`].
    Backoff(Error, u64),
    /// The final result.
    Done(Result<()>),
}

/// The attempts to free one claim. They stop when the claim has certainly expired.
#[derive(Debug)]
pub struct Release {
    id: OpId,
    lease: Lease,
    expired_ms: u64,
    failures: u32,
    may_have_deleted: bool,
}

impl Release {
    /// Starts a release. `lease` is the default if none was granted.
    pub fn start(id: OpId, lease: Lease, ttl_ms: u64, now_ms: u64) -> (Self, Step) {
        let release = Self {
            id,
            lease,
            // An unconfirmed write may have extended the claim beyond the lease.
            expired_ms: now_ms + ttl_ms,
            failures: 0,
            may_have_deleted: false,
        };
        (release, Step::Delete(lease.version))
    }

    /// Takes the result of [`Step::Delete`].
    pub fn handle_delete(&mut self, result: Result<()>) -> Step {
        match result {
            Ok(()) => Step::Done(Ok(())),
            Err(error) if error.kind() == ErrorKind::Conflict => Step::Read,
            Err(error) => {
                self.may_have_deleted |= error.outcome() != Some(Outcome::NotApplied);
                self.fail(error)
            }
        }
    }

    /// Takes the result of [`Step::Read`].
    pub fn handle_read(&mut self, result: Result<Holder>, now_ms: u64) -> Step {
        match result {
            Ok(Holder::This(lease)) if lease.version != self.lease.version => {
                self.lease = lease;
                self.may_have_deleted = false;
                Step::Delete(lease.version)
            }
            // The claim is gone and has not expired, so the earlier delete was applied.
            Ok(Holder::None | Holder::Another(_))
                if self.may_have_deleted && self.lease.is_held(now_ms) =>
            {
                Step::Done(Ok(()))
            }
            Ok(_) if self.may_have_deleted => self.expire(),
            Ok(_) => {
                let why = "the lock was lost before its release: it expired or was deleted, \
                           and another holder may have had it";
                Step::Done(Err(refusal(ErrorKind::Conflict, why)))
            }
            Err(error) => self.fail(error),
        }
    }

    /// Continues after [`Step::Backoff`]. A closed client does not retry.
    pub fn retry(&self, is_closed: bool, now_ms: u64) -> Step {
        if now_ms >= self.expired_ms {
            self.expire()
        } else if is_closed {
            let why = "the client was closed before it could release the lock, which expires \
                       after its TTL";
            Step::Done(Err(self.with_outcome(Error::new(ErrorKind::Closed, why))))
        } else {
            Step::Delete(self.lease.version)
        }
    }

    fn expire(&self) -> Step {
        let why = "the lock's TTL ran out before its release was confirmed";
        Step::Done(Err(self.with_outcome(Error::new(ErrorKind::Conflict, why))))
    }

    fn fail(&mut self, error: Error) -> Step {
        let error = self.with_outcome(error);
        if !is_transient(&error) {
            return Step::Done(Err(error));
        }
        self.failures = self.failures.saturating_add(1);
        Step::Backoff(error, backoff_ms(&self.id, self.failures, None))
    }

    fn with_outcome(&self, error: Error) -> Error {
        error.with_outcome(if self.may_have_deleted {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        })
    }
}
