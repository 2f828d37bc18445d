//! The steps by which the first waiter of a queue acquires a lock.
//!
//! A waiter writes once, which either takes the lock or announces the waiter to the holder; see
//! [`Lease::was_contended`]. It then polls with reads, which do not preempt the holder's rounds.
//! A call that follows a failed one continues its polls, or a loop of single attempts could preempt
//! every renewal.

use super::queue::{Access, Queue};
use super::{Holder, Lease, POLL_MS, busy, client_of, is_transient, refusal, retry_ms};
use crate::error::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ids::OpId;
use bytes::Bytes;

/// The next step of an [`Acquisition`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write the claim if the key is absent.
    Write,
    /// Read the key.
    Read,
    /// Wait for this many milliseconds, or until a local holder leaves.
    Wait(u64),
    /// The call is over.
    Done(Result<Lease>),
}

/// One call's attempts to acquire a lock.
#[derive(Debug)]
pub struct Acquisition {
    id: OpId,
    deadline_ms: u64,
    state: AcquireState,
    waits: u32,
    error: Error,
    may_hold: bool,
    announcement: Announcement,
}

/// What a client's waiters have told the holder, and seen of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Announcement {
    /// Whether a write has told the holder, and need not be repeated.
    is_made: bool,
    made_ms: u64,
    /// The value of the other holder that the latest read found.
    rival: Bytes,
}

#[derive(Clone, Copy, Debug)]
enum AcquireState {
    Ready,
    Free,
    Blocked,
    Failed,
    Granted(Lease),
}

impl Acquisition {
    /// It makes at least one attempt, even if the deadline has passed.
    pub fn new(id: OpId, deadline_ms: u64) -> Self {
        Self {
            id,
            deadline_ms,
            state: AcquireState::Ready,
            waits: 0,
            error: busy(),
            may_hold: false,
            announcement: Announcement::default(),
        }
    }

    /// Continues where the client's last call gave up, if that was recently. It is called once the
    /// call is the first waiter.
    pub fn take_over<W>(&mut self, queue: &mut Queue<W>, now_ms: u64) {
        self.announcement = queue.take_announcement(now_ms).unwrap_or_default();
    }

    /// Leaves the state of its polls to the client's next call, after this one has failed.
    pub fn hand_over<W>(&self, queue: &mut Queue<W>, now_ms: u64) {
        if self.error.kind() == ErrorKind::Conflict {
            queue.keep_announcement(self.announcement.clone(), now_ms);
        }
    }

    /// Decides the next step. A yield ends at the deadline, so it never makes a call fail.
    pub fn step(&mut self, access: Access, now_ms: u64) -> Step {
        let is_late = now_ms >= self.deadline_ms;
        match (self.state, access) {
            (AcquireState::Granted(lease), _) => Step::Done(Ok(lease)),
            (AcquireState::Failed, _) => Step::Done(Err(self.error.clone())),
            (AcquireState::Blocked, _) if is_late => Step::Done(Err(self.error.clone())),
            (AcquireState::Blocked, _) => self.wait(access, now_ms),
            (AcquireState::Free, Access::Yielding) if !is_late => self.wait(access, now_ms),
            (AcquireState::Free, _) => Step::Write,
            (AcquireState::Ready, Access::HeldLocally) if self.waits == 0 && !is_late => {
                self.wait(access, now_ms)
            }
            (AcquireState::Ready, Access::Open) if !self.announcement.is_made => Step::Write,
            (AcquireState::Ready, _) => Step::Read,
        }
    }

    /// Takes the result of [`Step::Write`].
    pub fn handle_write(&mut self, result: Result<Lease>, now_ms: u64) {
        self.announcement.is_made = true;
        self.announcement.made_ms = now_ms;
        match result {
            Ok(lease) => self.grant(lease, now_ms),
            Err(error) if error.kind() == ErrorKind::Conflict => self.block(busy()),
            Err(error) => {
                self.may_hold |= error.outcome() != Some(Outcome::NotApplied);
                self.fail(error);
            }
        }
    }

    /// Takes the result of [`Step::Read`].
    pub fn handle_read(&mut self, result: Result<Holder>, now_ms: u64) {
        match result {
            Ok(Holder::None) => (self.state, self.error) = (AcquireState::Free, busy()),
            Ok(Holder::This(lease)) => self.grant(lease, now_ms),
            Ok(Holder::Another(value)) => {
                let last = &mut self.announcement;
                // A client that took the lock twice in a row has not noticed this waiter.
                let is_overtaken =
                    value != last.rival && client_of(&value) == client_of(&last.rival);
                last.is_made &= !is_overtaken || now_ms < last.made_ms + ANNOUNCE_MS;
                last.rival = value;
                self.block(busy());
            }
            Err(error) => self.fail(error),
        }
    }

    /// Why the latest attempt did not get the lock.
    pub fn obstacle(&self) -> &Error {
        &self.error
    }

    /// Whether a write of the claim was applied or still may be, so that it needs a release.
    pub fn may_hold(&self) -> bool {
        self.may_hold
    }

    /// Gives an error that ends the call its outcome.
    pub fn with_outcome(&self, error: Error) -> Error {
        error.with_outcome(if self.may_hold {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        })
    }

    fn wait(&mut self, access: Access, now_ms: u64) -> Step {
        self.state = AcquireState::Ready;
        self.waits = self.waits.saturating_add(1);
        let wait_ms = match access {
            // The release wakes the waiter. Polling only detects that the holder lost the lock.
            Access::HeldLocally => POLL_MS,
            Access::Open | Access::Yielding => retry_ms(&self.id, self.waits),
        };
        Step::Wait(wait_ms.min(self.deadline_ms - now_ms))
    }

    fn grant(&mut self, lease: Lease, now_ms: u64) {
        self.may_hold = true;
        if lease.is_held(now_ms) {
            self.state = AcquireState::Granted(lease);
        } else {
            let why = "the lock expired before it was granted: use a longer TTL";
            self.block(refusal(ErrorKind::Timeout, why));
        }
    }

    fn block(&mut self, error: Error) {
        self.state = AcquireState::Blocked;
        self.error = error;
    }

    fn fail(&mut self, error: Error) {
        self.state = if is_transient(&error) {
            AcquireState::Blocked
        } else {
            AcquireState::Failed
        };
        self.error = self.with_outcome(error);
    }
}

/// The least time between a waiter's announcements, each of which costs the holder a round.
const ANNOUNCE_MS: u64 = 250;
