//! The accept phase: builds a round's proposal, and counts the replicas that accept it.

use super::deciding::Deciding;
use super::round::{Basis, Proposal, Tried};
use super::{Phase, StrongDone, StrongOperation, Task};
use crate::Effects;
use crate::attempts::{Plan, ReplicaState};
use crate::client::{Core, Now};
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::Change;

impl StrongOperation {
    pub(super) fn propose(
        &mut self,
        core: &mut Core,
        now: Now,
        basis: &Basis,
        effects: &mut Effects<StrongDone>,
    ) {
        let turn = self.turn(core, now, self.ballot);
        let at = (self.ctx.bucket().number, &self.ctx.key[..]);
        if let Some(combined) = &mut self.combined {
            self.change = combined.plan(turn.ballot, basis, turn.now_ms);
        }
        if let (true, Change::Set { expires_at_ms, .. }) = (self.keeps_expiry, &mut self.change) {
            *expires_at_ms = basis.register.head.expires_at_ms;
        }
        let proposal = Proposal::new(core, at, basis, &turn, &self.change);
        let short = !proposal.can_be_accepted(&self.quorum);
        let live = proposal.register.head.is_live(turn.now_ms);
        let shown = self.wants_value() && live && proposal.value.is_none();
        self.proposal = Some(proposal);
        if short || shown {
            self.begin_fetch(core, now, effects)
        } else {
            self.begin_accept(core, now, effects)
        }
    }

    pub(super) fn begin_accept(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        self.preempted = false;
        self.deciding = Deciding::since(now);
        let value = self.proposal.as_ref().and_then(|one| one.value.as_ref());
        let plan = Plan::WRITE.sending(value.map_or(0, |value| value.len()));
        self.begin_phase(core, now, Phase::Accept, plan);
        let Some(proposal) = &self.proposal else {
            return;
        };
        if proposal.carries && matches!(self.task, Task::Write(_)) {
            let first = self.tried.map_or(self.ballot, |tried| tried.first);
            let last = self.ballot;
            self.tried = Some(Tried { first, last });
        }
        if fault!(core, ReservedEarly) {
            let reservation = proposal.reservation(self.ctx.lists_epoch());
            core.proposer.reserve(&self.slot(), reservation);
        }
        self.send_wanted(now, effects, |_, _| true);
        let skipped = self.is_read() && fault!(core, ReadUnsettled);
        if skipped || fault!(core, OneAccepts) && !self.accepted.is_empty() {
            self.finish_round(core, now, effects);
        }
    }

    /// Records an acceptance. A quorum of them commits the round.
    pub(super) fn take_acceptance(
        &mut self,
        core: &mut Core,
        now: Now,
        node: NodeId,
        effects: &mut Effects<StrongDone>,
    ) {
        self.replicas.set(node, ReplicaState::Done);
        self.accepted.push(node);
        self.exposed |= self.carries();
        let met = self.quorum.is_met(|node| self.accepted.contains(&node));
        if met || fault!(core, OneAccepts) {
            self.finish_round(core, now, effects);
        }
    }

    fn finish_round(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        let (Some(proposal), false) = (&self.proposal, self.completed) else {
            return;
        };
        if self.is_read() && super::read::must_settle(core, now, Some(&proposal.register.head)) {
            return self.begin_round(core, now, effects);
        }
        let reservation = proposal.reservation(self.ctx.lists_epoch());
        core.proposer.reserve(&self.slot(), reservation);
        let now_ms = core.clock.reached_ms(now);
        let result = self.outcome(proposal, now_ms);
        self.exposed = false;
        if !self.is_read() && self.calms() {
            core.proposer.record_round(&self.slot(), false);
        }
        self.complete(result, effects);
    }

    /// Whether the current round's accepts carry the change.
    pub(super) fn carries(&self) -> bool {
        let carries = self.proposal.as_ref().is_some_and(|p| p.carries);
        self.phase == Phase::Accept && carries
    }

    /// Whether the proposal keeps a value that the client does not have, so that only replicas
    /// holding the value can accept it.
    pub(super) fn needs_holders(&self) -> bool {
        let is_unknown = self.proposal.as_ref().is_some_and(|p| p.value.is_none());
        self.phase == Phase::Accept && is_unknown
    }
}
