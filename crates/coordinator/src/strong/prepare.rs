//! The prepare phase. At first only a quorum is asked for promises: the replicas with the fastest
//! disks.
//!
//! A promise is synced to disk before the reply, so an unneeded promise costs as much as a needed
//! one. The other replicas are asked when one of the first refuses, fails or is slow. If the key is
//! contended, all replicas are asked at once, because some will refuse. A replica that was not
//! asked for a promise still accepts the proposal.
//!
//! A promise for a new key is stored for a grace period, so a replica at its quota refuses one. The
//! replicas with room are not asked while those that have recently refused can prevent a quorum.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::attempts::ReplicaState;
use crate::client::{Core, Now};
use crate::strong::round::Basis;
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::{Change, Condition};
use annulet_ring::placement::replicas::Nodes;

impl StrongOperation {
    /// Asks for the promises that a quorum still needs.
    pub(super) fn ask_promises(
        &mut self,
        core: &Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        let contended = self.lost_rounds > 0 || core.proposer.crowd(&self.slot()) > 0;
        let is_needed = |operation: &Self, node| {
            operation
                .quorum
                .wants(node, |other| operation.replicas.counts(other))
        };
        if self.replicas.next(|node| is_needed(self, node)).is_none() {
            return;
        }
        let blocking = self.blocking_quotas(core, now);
        self.send_wanted(now, effects, |operation, node| {
            (blocking.is_empty() || blocking.contains(&node))
                && (contended || is_needed(operation, node))
        });
    }

    /// Whether the round may store a value for a key that has none.
    pub(super) fn may_add_key(&self) -> bool {
        let adds = match &self.change {
            Change::Set { condition, .. } => !matches!(condition, Condition::Version(_)),
            _ => self.combined.is_some(),
        };
        adds && self.tried.is_none() && self.votes.highest().is_none()
    }

    /// Whether refusals at the quota decide the prepare phase without the replicas that are down.
    pub(super) fn is_key_refused(&self, core: &Core) -> bool {
        let mut silent = self.replicas.outstanding();
        self.phase == Phase::Prepare
            && !self.over_quota.is_empty()
            && silent.all(|(node, _)| core.peers.is_down(node))
    }

    /// The replicas that will probably refuse the key at their quota, if that prevents a quorum.
    fn blocking_quotas(&self, core: &Core, now: Now) -> Nodes {
        let bucket = self.ctx.bucket().number;
        let may_refuse = |node: &NodeId| {
            let is_pending = !self.replicas.is_missing(*node);
            core.peers.is_at_quota(*node, bucket, now.mono_ms)
                && !self.votes.has(*node)
                && (is_pending || self.over_quota.contains(node))
        };
        let full: Nodes = self.nodes.iter().copied().filter(may_refuse).collect();
        let blocks = self.may_add_key() && !self.quorum.is_possible(|node| full.contains(&node));
        if blocks { full } else { Nodes::new() }
    }

    /// Proposes once a quorum has promised, and otherwise asks more replicas.
    pub(super) fn evaluate_promises(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.quorum.is_met(|node| self.votes.has(node)) {
            let at = (self.ctx.bucket().number, &self.ctx.key[..]);
            let basis = Basis::of(&self.votes, at);
            if self.is_fenced && basis.ballot.number >= self.ballot.number {
                return self.begin_round(core, now, effects);
            }
            self.replicas.forget_quota();
            return self.propose(core, now, &basis, effects);
        }
        if !self.may_add_key() {
            // The key exists, and the replicas that refused it have only missed its writes.
            self.replicas.forget_quota();
            for node in std::mem::take(&mut self.over_quota) {
                self.replicas.set(node, ReplicaState::Idle);
            }
        }
        self.ask_promises(core, now, effects);
        self.give_up_if_stuck(core, now, effects);
    }
}
