//! One client's queue for one lock, and the pause in which it yields the lock to other clients.
//!
//! The queue is advisory: only the conditional writes of the key decide who holds the lock.

use super::acquire::Announcement;
use super::{POLL_MS, refusal};
use crate::error::{Error, ErrorKind, Result};
use annulet_protocol::ballot::Ballot;
use std::collections::BTreeMap;

/// How many calls of one client may wait for one lock.
pub const WAITERS_MAX: usize = 100_000;

/// A call's position in a [`Queue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// Whether the first waiter may compete for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It may.
    Open,
    /// Another call of this client holds the lock.
    HeldLocally,
    /// The client is leaving the lock free for a waiter of another client.
    Yielding,
}

/// The calls that wait for a lock, in order of arrival. `W` wakes one of them.
#[derive(Debug, Default)]
pub struct Queue<W> {
    waiters: BTreeMap<Ticket, W>,
    issued: u64,
    holder: Option<Ticket>,
    /// The latest yield, unless another client has used it.
    yielded: Option<Yield>,
    /// That of the latest call which found the lock taken, and when it is forgotten.
    announcement: Option<(Announcement, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Yield {
    length_ms: u64,
    until_ms: u64,
    /// The version that this client's latest release wrote.
    released: Ballot,
}

impl<W> Queue<W> {
    /// Adds a call at the end.
    ///
    /// # Errors
    /// `Overloaded` if [`WAITERS_MAX`] calls are waiting.
    pub fn join(&mut self, waker: W) -> Result<Ticket> {
        if self.waiters.len() >= WAITERS_MAX {
            let why = format!(
                "{WAITERS_MAX} calls of this client are waiting for the lock: try again later"
            );
            return Err(refusal(ErrorKind::Overloaded, why));
        }
        self.issued += 1;
        self.waiters.insert(Ticket(self.issued), waker);
        Ok(Ticket(self.issued))
    }

    /// Whether this is the one waiter that may contact the servers.
    pub fn is_first(&self, ticket: Ticket) -> bool {
        self.waiters.keys().next() == Some(&ticket)
    }

    /// Makes a waiter the holder. Returns the waiter to wake.
    pub fn grant(&mut self, ticket: Ticket) -> Option<&W> {
        self.waiters.remove(&ticket);
        self.holder = Some(ticket);
        self.waiters.values().next()
    }

    /// Removes a waiter or the holder, if it is still there. Returns the waiter to wake.
    pub fn leave(&mut self, ticket: Ticket) -> Option<&W> {
        let was_holder = self.holder.take_if(|holder| *holder == ticket).is_some();
        let was_ahead = was_holder || self.is_first(ticket);
        self.waiters.remove(&ticket);
        self.waiters.values().next().filter(|_| was_ahead)
    }

    /// Whether the first waiter may compete for the lock.
    pub fn access(&self, now_ms: u64) -> Access {
        if self.holder.is_some() {
            Access::HeldLocally
        } else if self.yielded.is_some_and(|last| now_ms < last.until_ms) {
            Access::Yielding
        } else {
            Access::Open
        }
    }

    /// Records a release, which starts a yield if another client wanted the lock. An unused yield
    /// doubles the next one, because the waiter may be too far from the replicas to be in time.
    pub fn handle_release(&mut self, released: Ballot, was_contended: bool, now_ms: u64) {
        self.yielded = if was_contended {
            let length_ms = self.yielded.map_or(YIELD_MS_MIN, |last| 2 * last.length_ms);
            let length_ms = length_ms.min(YIELD_MS_MAX);
            Some(Yield {
                length_ms,
                until_ms: now_ms + length_ms,
                released,
            })
        } else {
            self.recent_yield(now_ms)
                .map(|last| Yield { released, ..last })
        };
    }

    /// Records the version that a read found. A yield ends once another client has had the lock.
    pub fn handle_read(&mut self, version: Ballot) {
        if self.holder.is_none() {
            self.yielded.take_if(|last| version > last.released);
        }
    }

    /// Whether the queue has no state worth keeping.
    pub fn is_idle(&self, now_ms: u64) -> bool {
        let announcement = self.announcement.as_ref();
        self.waiters.is_empty()
            && self.holder.is_none()
            && self.recent_yield(now_ms).is_none()
            && announcement.is_none_or(|(_, until_ms)| *until_ms <= now_ms)
    }

    pub(super) fn keep_announcement(&mut self, announcement: Announcement, now_ms: u64) {
        self.announcement = Some((announcement, now_ms + ANNOUNCEMENT_KEPT_MS));
    }

    pub(super) fn take_announcement(&mut self, now_ms: u64) -> Option<Announcement> {
        let (announcement, until_ms) = self.announcement.take()?;
        (now_ms < until_ms).then_some(announcement)
    }

    fn recent_yield(&self, now_ms: u64) -> Option<Yield> {
        self.yielded
            .filter(|last| now_ms < last.until_ms + YIELD_KEPT_MS)
    }
}

/// The result of the first waiter's latest attempt, as it applies to the waiters behind it. It lets
/// them tell a busy lock from an outage without sending requests of their own.
#[derive(Clone, Debug)]
pub struct Obstacle {
    error: Error,
    at_ms: u64,
}

impl Obstacle {
    /// Drops the outcome and op id of the error, because the other waiters have sent nothing.
    pub fn new(error: &Error, at_ms: u64) -> Self {
        let error = refusal(error.kind(), error.message()).with_reason(error.reason());
        Self { error, at_ms }
    }

    /// The error of a waiter whose deadline has passed. `None`: it needs a more recent attempt.
    pub fn error_at(&self, deadline_ms: u64) -> Option<Error> {
        (self.at_ms + POLL_MS >= deadline_ms).then(|| self.error.clone())
    }
}

/// Long enough for a waiter's next poll, and for its read and write.
const YIELD_MS_MIN: u64 = 2 * POLL_MS;
const YIELD_MS_MAX: u64 = 4 * YIELD_MS_MIN;
/// How long an unused yield is remembered without further contention.
const YIELD_KEPT_MS: u64 = 2_000;
/// How long after a call has found the lock taken the next one begins with a read.
const ANNOUNCEMENT_KEPT_MS: u64 = 2_000;
