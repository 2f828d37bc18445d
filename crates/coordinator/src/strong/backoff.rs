//! Contention backoff: which client goes first when several write one key, and how long the others
//! wait.

use super::{Phase, STOPPED_MS, StrongDone, StrongOperation};
use crate::Effects;
use crate::client::{Core, Now};
use crate::policy::retry::{backoff_ms, mix};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use annulet_protocol::timestamp::Stamp;

/// How far a write's ballot leads the clock for each preempted round.
const LEAD_MS: u64 = 10;
/// The most rounds that add to the lead, which keeps it far below [`STOPPED_MS`].
const LEADS: u32 = 4;

impl StrongOperation {
    /// The ballot that a preempted write must exceed, which rises with each preemption. Ballots
    /// come from the clock, so newer writes would otherwise starve older ones.
    pub(super) fn lead(&self, now_ms: u64) -> Ballot {
        if self.is_read() || self.lost_rounds == 0 || self.combined.is_some() {
            return Ballot::default();
        }
        let lead_ms = LEAD_MS * u64::from(self.lost_rounds.min(LEADS));
        Ballot {
            number: Stamp::at(now_ms + lead_ms).0,
            ..Ballot::default()
        }
    }

    /// Backs off so that the preempting round can finish.
    pub(super) fn back_off(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.preempted {
            self.record_contention(now.mono_ms);
        }
        self.leave();
        self.far_ms = core.far_round_trip_ms(&self.quorum, now);
        self.lost_rounds = self.lost_rounds.saturating_add(1);
        self.round_ms = now.mono_ms.saturating_sub(self.began_ms).min(STOPPED_MS);
        if self.is_read() {
            // Its next step is a read, which preempts nothing.
            return self.pause(now, 1);
        }
        if self.preempted && self.join_queue(core, now, effects) {
            return;
        }
        let slot = self.slot();
        if self.combined.is_some() {
            core.proposer.record_round(&slot, true);
            return self.wait_for_turn(core, now);
        }
        if self.lost_rounds > LEADS {
            // It still loses at the maximum lead, so contention is high.
            core.proposer.record_round(&slot, true);
        }
        // A write that may have been accepted must learn its outcome before the log drops it, so it
        // backs off least. So does the holder of a lock.
        let is_urgent = self.queue_until_ms == Some(0) && self.lost_rounds <= LEADS;
        let tries = if self.exposed || is_urgent {
            1
        } else {
            self.lost_rounds.min(LEADS).max(core.proposer.crowd(&slot)) + 1
        };
        self.pause(now, tries);
    }

    /// Pauses for a backoff that grows with `tries`.
    pub(super) fn pause(&mut self, now: Now, tries: u32) {
        // Use different jitter in each round, and from the replicas' retries.
        let op = OpId {
            sequence: self.ctx.op.sequence ^ u64::from(self.lost_rounds) << 32,
            ..self.ctx.op
        };
        let until_ms = now.mono_ms + backoff_ms(&op, tries, None);
        self.phase = Phase::Pause { until_ms };
        self.replicas.restart([]);
    }

    /// Starts a round to decide the previous one's outcome, after a random wait that scales with
    /// that round's duration. Two distant clients that retried at once would preempt each other
    /// indefinitely.
    pub(super) fn begin_again(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        /// The longest wait, in round durations.
        const ROUNDS: u32 = 4;
        let most_ms = self.round_ms * u64::from(self.lost_rounds.min(ROUNDS));
        let wait_ms = mix(&self.ctx.op, self.lost_rounds) % (most_ms + 1);
        if wait_ms == 0 {
            return self.begin_round(core, now, effects);
        }
        self.cancel_reads(effects);
        self.is_open = true;
        self.phase = Phase::Pause {
            until_ms: now.mono_ms + wait_ms,
        };
        self.replicas.restart([]);
    }
}
