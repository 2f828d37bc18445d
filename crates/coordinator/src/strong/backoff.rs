//! Contention backoff: which client goes first when several write one key, and how long the others
//! wait.

use super::{Phase, STOPPED_MS, StrongDone, StrongOperation};
use crate::Effects;
use crate::client::{Core, Now};
use crate::policy::retry::{backoff_ms, mix};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::OpId;

/// How far ahead of the clock a write goes for each of its rounds that was outbid.
const LEAD_MS: u64 = 10;
/// The rounds for which it does: it stays far below [`STOPPED_MS`].
const LEADS: u32 = 4;

impl StrongOperation {
    /// What a write that was outbid goes above, the higher the more often it was. Ballots come from
    /// the clock, so whoever comes last would always take the place of those who wait longest.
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

    /// The round was outbid: whoever outbid it gets time to end.
    pub(super) fn give_way(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.outbid {
            self.note_contention(now.mono_ms);
        }
        self.leave();
        self.far_ms = core.far_round_trip_ms(&self.quorum, now);
        self.lost_rounds = self.lost_rounds.saturating_add(1);
        self.round_ms = now.mono_ms.saturating_sub(self.began_ms).min(STOPPED_MS);
        if self.is_read() {
            // It looks next, which disturbs nobody.
            return self.pause(now, 1);
        }
        if self.outbid && self.join_queue(core, now, effects) {
            return;
        }
        let slot = self.slot();
        if self.combined.is_some() {
            core.proposer.note_round(&slot, true);
            return self.wait_for_turn(core, now);
        }
        if self.lost_rounds > LEADS {
            // Those before it do not let it through, so there are many.
            core.proposer.note_round(&slot, true);
        }
        // A write that may have been accepted must know before too many others come after it, so it
        // goes before those that may simply wait. So does the holder of a lock.
        let is_urgent = self.queue_until_ms == Some(0) && self.lost_rounds <= LEADS;
        let tries = match self.exposed || is_urgent {
            true => 1,
            false => self.lost_rounds.min(LEADS).max(core.proposer.crowd(&slot)) + 1,
        };
        self.pause(now, tries);
    }

    /// Lets somebody else's round end: for longer, the more `tries` there were.
    pub(super) fn pause(&mut self, now: Now, tries: u32) {
        // Another number than that of the owners' waits, and another in each round.
        let op = OpId {
            sequence: self.start.op.sequence ^ u64::from(self.lost_rounds) << 32,
            ..self.start.op
        };
        let until_ms = now.mono_ms + backoff_ms(&op, tries, None);
        self.phase = Phase::Pause { until_ms };
        self.owners.restart([]);
    }

    /// Another round is needed to learn what became of the last one. Somebody else's gets the time
    /// that it takes first, by how long that one did: far from the owners, two that came back at
    /// once would outbid each other for ever.
    pub(super) fn begin_again(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        /// Rounds that are waited for at most.
        const ROUNDS: u32 = 4;
        let most_ms = self.round_ms * u64::from(self.lost_rounds.min(ROUNDS));
        let wait_ms = mix(&self.start.op, self.lost_rounds) % (most_ms + 1);
        if wait_ms == 0 {
            return self.begin_round(core, now, effects);
        }
        self.cancel_looks(effects);
        self.is_open = true;
        self.phase = Phase::Pause {
            until_ms: now.mono_ms + wait_ms,
        };
        self.owners.restart([]);
    }
}
