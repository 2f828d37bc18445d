//! The prepare phase. At first only a quorum is asked for promises: the replicas with the fastest
//! disks.
//!
//! A promise is synced to disk before the reply, so an unneeded promise costs as much as a needed
//! one. The other replicas are asked when one of the first refuses, fails or is slow. If the key is
//! contended, all replicas are asked at once, because some will refuse. A replica that was not
//! asked for a promise still accepts the proposal.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::attempts::OwnerState;
use crate::client::{Core, Now};
use crate::strong::round::Basis;
use annulet_protocol::ids::NodeId;

/// How long a promise is waited for before another owner is asked as well.
pub(super) const PROMPT_MS: u64 = 20;

impl StrongOperation {
    /// Asks for the promises that a quorum still needs.
    pub(super) fn ask_promises(
        &mut self,
        core: &Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        let wanted = |operation: &Self, node| {
            operation.is_idle_owner(node) && operation.quorum.wants(node, |n| operation.counts(n))
        };
        if !self.order.iter().any(|node| wanted(self, *node)) {
            return;
        }
        let contended = self.lost_rounds > 0 || core.proposer.crowd(&self.slot()) > 0;
        let mut order = self.order.clone();
        core.rank_writers(&self.start.op, &self.quorum, &mut order, now);
        for node in order {
            if wanted(self, node) || contended && self.is_idle_owner(node) {
                self.send(node, now, effects);
            }
        }
    }

    /// Some owners were asked for a promise: what follows from what they accepted?
    pub(super) fn judge_promises(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.quorum.is_met(|node| self.votes.has(node)) {
            let at = (self.start.bucket().number, &self.start.key[..]);
            let basis = Basis::of(&self.votes, at);
            if self.is_fenced && basis.ballot.number >= self.ballot.number {
                return self.begin_round(core, now, effects);
            }
            return self.propose(core, now, &basis, effects);
        }
        self.ask_promises(core, now, effects);
        self.give_up_if_stuck(core, now, effects);
    }

    /// When a promise takes so long that another owner is asked as well, if there is one.
    pub(super) fn late_ms(&self) -> Option<u64> {
        let more =
            self.phase == Phase::Prepare && self.order.iter().any(|n| self.is_idle_owner(*n));
        let first_ms = self.owners.first_sent_ms().filter(|_| more);
        first_ms.map(|ms| ms + PROMPT_MS)
    }

    /// Whether a node has answered, or is about to.
    pub(super) fn counts(&self, node: NodeId) -> bool {
        self.owners.is(node, |state| match state {
            OwnerState::Done => true,
            OwnerState::InFlight { slow, .. } => !slow,
            OwnerState::Idle | OwnerState::Waiting { .. } | OwnerState::Lost => false,
        })
    }

    fn is_idle_owner(&self, node: NodeId) -> bool {
        self.owners.is(node, |state| state == OwnerState::Idle)
    }
}
