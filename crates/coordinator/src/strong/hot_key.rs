//! How increments share a hot key outside its [queue](super::queue). Only the timing of rounds is
//! decided here, never their results.
//!
//! Rounds that overlap preempt each other. An increment that has met contention therefore waits,
//! reads the replicas, and starts its next round only if no other round is in its prepare phase.
//! Reads preempt nothing. An increment that may have been accepted reads again soon, because the
//! key's log forgets it after 32 writes.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::client::{Core, Now};
use crate::policy::retry::mix;
use annulet_protocol::ballot::Ballot;

/// The longest wait is this many milliseconds, doubled for each level of the key's contention.
const WAIT_MS: u64 = 4;
/// It is also at most this fraction of the time that is left, which favours older increments.
const WAITS_LEFT: u64 = 8;
/// A round that has not left its prepare phase after this many milliseconds was abandoned.
const ABANDONED_MS: u64 = 40;
/// The reads that may leave an increment's outcome open before it runs a round to decide it.
const OPEN_READS_MAX: u32 = 6;
/// One in this many successes lowers the key's contention level.
const CALM_ONE_IN: u64 = 8;

/// What an increment has seen of other rounds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waiting {
    waits: u32,
    open_reads: u32,
    /// The last round that was seen in its prepare phase, and since when.
    preparing: Option<(Ballot, u64)>,
}

impl StrongOperation {
    /// Whether the next round is preceded by a read.
    pub(super) fn has_waited(&self) -> bool {
        self.waiting.waits > 0
    }

    /// Waits before the next read.
    pub(super) fn wait_for_turn(&mut self, core: &Core, now: Now) {
        self.waiting.waits += 1;
        let level = if self.exposed {
            0
        } else {
            core.proposer.crowd(&self.slot())
        };
        let left_ms = self.ctx.deadline_ms.saturating_sub(now.mono_ms);
        let most_ms = (WAIT_MS << level).min(left_ms / WAITS_LEFT).max(2);
        let spread_ms = mix(&self.ctx.op, self.waiting.waits) % (most_ms / 2 + 1);
        let until_ms = now.mono_ms + most_ms - spread_ms;
        self.phase = Phase::Pause { until_ms };
        self.replicas.restart([]);
    }

    /// Follows a read with a round, or with another wait. `was_exposed`: the increment's outcome
    /// was open before the read.
    pub(super) fn take_turn(
        &mut self,
        core: &mut Core,
        now: Now,
        was_exposed: bool,
        effects: &mut Effects<StrongDone>,
    ) {
        let seen = self.waiting.preparing;
        self.waiting.preparing = self.votes.begun().map(|ballot| {
            let same = seen.filter(|(known, _)| *known == ballot);
            same.unwrap_or((ballot, now.mono_ms))
        });
        let preparing = self.waiting.preparing;
        let abandoned_ms = ABANDONED_MS + self.far_ms;
        let is_busy = preparing.is_some_and(|(_, at_ms)| now.mono_ms < at_ms + abandoned_ms);
        let is_open = self.exposed && !self.votes.are_clean(core, &self.quorum);
        self.waiting.open_reads += u32::from(is_open && !is_busy);
        let reads_again = is_open && self.waiting.open_reads < OPEN_READS_MAX;
        // The client that preempted this one keeps its turn for a while.
        let has_lost = was_exposed && !self.exposed;
        if !(is_busy || reads_again || has_lost) {
            self.waiting.open_reads = 0;
            return self.begin_round(core, now, effects);
        }
        if !self.exposed {
            core.proposer.record_round(&self.slot(), true);
        }
        self.record_contention(now.mono_ms);
        self.cancel_reads(effects);
        self.wait_for_turn(core, now);
    }

    /// Whether a success lowers the key's contention level. A run of increments under reserved
    /// ballots says little about how many clients wait.
    pub(super) fn calms(&self) -> bool {
        self.combined.is_none() || mix(&self.ctx.op, 0).is_multiple_of(CALM_ONE_IN)
    }
}
