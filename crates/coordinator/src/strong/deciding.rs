//! Finds the outcome of a preempted accept while one replica has yet to reply to it.
//!
//! That reply may show that nothing was accepted. But if the replica is frozen, rivals push the
//! write's place out of the key's log meanwhile. So the write reads the log from the others while
//! it waits. It begins no round during that time, which would preempt the clients that take turns.

use super::{Phase, StrongDone, StrongOperation};
use crate::attempts::ReplicaState;
use crate::client::Now;
use crate::{Attempt, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;

/// The reads begin after this many times as long as a quorum took to reply. Rivals need about that
/// time for each of the log's entries.
const ROUND_TRIPS: u64 = 3;
/// The least time before a read.
const PAUSE_MS: u64 = 2;

/// The last accept phase. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Deciding {
    sent_ms: u64,
    /// How long a quorum took to reply, whether or not it accepted.
    took_ms: Option<u64>,
    /// Until when the write only reads.
    until_ms: u64,
    /// The accepts in flight when the phase was abandoned, if no replica had accepted.
    unanswered: Vec<(NodeId, Attempt)>,
}

impl Deciding {
    pub(super) fn since(now: Now) -> Self {
        Self {
            sent_ms: now.mono_ms,
            ..Self::default()
        }
    }

    pub(super) fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        self.unanswered.contains(&(node, attempt))
    }
}

impl StrongOperation {
    /// How long a preempted accept waits before it reads the log, once a quorum has replied.
    pub(super) fn accept_patience_ms(&mut self, now: Now) -> Option<u64> {
        let most_ms = self.patience_ms()?;
        let has_ended = |state| matches!(state, ReplicaState::Done | ReplicaState::Lost);
        let has_replied = |node| self.replicas.is(node, has_ended);
        if !self.carries() || !self.may_queue || !self.quorum.is_met(has_replied) {
            return None;
        }
        let elapsed_ms = now.mono_ms.saturating_sub(self.deciding.sent_ms);
        let took_ms = *self.deciding.took_ms.get_or_insert(elapsed_ms);
        Some(most_ms.min(ROUND_TRIPS * took_ms + PAUSE_MS + self.far_ms))
    }

    /// Call it before an accept phase is abandoned.
    pub(super) fn keep_deciding(&mut self) {
        let is_early = self.deciding.took_ms.is_some() && self.replicas.any_in_flight();
        if let Some(patience_ms) = self.patience_ms().filter(|_| is_early && self.carries()) {
            self.deciding.until_ms = self.deciding.sent_ms + patience_ms;
            if !self.exposed {
                self.deciding.unanswered = self.replicas.outstanding().collect();
            }
        }
    }

    /// Takes a reply to an abandoned accept. Once all have refused, the change was never accepted.
    pub(super) fn take_late_reply(&mut self, from: (NodeId, Attempt), response: &Response) {
        if !self.deciding.awaits(from.0, from.1) {
            return;
        }
        let is_refused = matches!(response, Ok(Answer::Preempted(_)));
        let unanswered = &mut self.deciding.unanswered;
        unanswered.retain(|other| is_refused && *other != from);
        if is_refused && unanswered.is_empty() {
            (self.exposed, self.tried) = (false, None);
        }
    }

    /// Schedules another read, if this one left the outcome open and the wait has not ended.
    pub(super) fn reads_again(&mut self, now: Now, effects: &mut Effects<StrongDone>) -> bool {
        let reads_again = self.exposed && now.mono_ms < self.deciding.until_ms;
        if reads_again {
            self.cancel_reads(effects);
            let until_ms = now.mono_ms + PAUSE_MS.max(self.deciding.took_ms.unwrap_or(0));
            self.phase = Phase::Pause { until_ms };
            self.replicas.restart([]);
        }
        reads_again
    }
}
