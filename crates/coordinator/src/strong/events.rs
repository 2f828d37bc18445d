//! Passes the driver's events to the current phase of a strong operation.

use super::increment::COUNTER_BYTES_MAX;
use super::queue::QueueState;
use super::{Phase, StrongDone, StrongOperation};
use crate::client::{Core, Now};
use crate::lww::write::may_have_arrived;
use crate::policy::admission::Class;
use crate::{Attempt, Coordinator, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_protocol::register::Change;
use annulet_protocol::view::View;
use std::sync::Arc;

impl Coordinator for StrongOperation {
    type Done = StrongDone;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<StrongDone> {
        let mut effects = Effects::new();
        let class = match &self.change {
            Change::Set { value, .. } => Class::of_value(value.len()),
            Change::Decline => Class::of_value(COUNTER_BYTES_MAX as usize),
            Change::Delete { .. } | Change::Remove | Change::Touch { .. } | Change::Resolve => {
                Class::Write
            }
            Change::Identity => Class::Read,
        };
        if let Err(error) = core.admit(
            now,
            &self.ctx,
            class,
            &self.quorum,
            self.nodes.iter().copied(),
        ) {
            self.fail(error, &mut effects);
            return effects;
        }
        self.resume_turn(core, now);
        self.begin(core, now, &mut effects);
        effects
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<StrongDone> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if self.queue_state.outstanding() == Some((node, attempt)) {
            self.handle_queue_response(core, now, &response, &mut effects);
            return effects;
        }
        self.take_late_reply(from, &response);
        if self.phase == Phase::Over || !self.replicas.expects(node, attempt) {
            return effects;
        }
        effects.extend(self.replicas.handle_failure(
            core,
            now,
            &self.ctx,
            (node, epoch),
            &response,
        ));
        match response {
            Ok(Answer::Refused(refusal)) => {
                if refusal.kind == RefusalKind::Quota && self.phase == Phase::Prepare {
                    let bucket = self.ctx.bucket().number;
                    core.peers.record_quota(node, bucket, now.mono_ms);
                    self.over_quota.push(node);
                }
            }
            Ok(answer) => self.take(core, now, node, answer, &mut effects),
            Err(failure) => {
                let arrived = may_have_arrived(&failure) && !fault!(core, ProposalForgotten);
                self.exposed |= self.carries() && arrived && !self.completed;
            }
        }
        self.advance(core, now, &mut effects);
        self.end_turn(core, now, &mut effects);
        effects
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        self.replicas.arrives(now, &self.ctx, from, bytes);
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<StrongDone> {
        let mut effects = Effects::new();
        let epoch = self.ctx.view.ordinal();
        if view.ordinal() <= epoch || self.phase == Phase::Over {
            return effects;
        }
        if !self.replicas.want_view(epoch) && self.ctx.goes_on_under(view, core.home()) {
            return effects;
        }
        self.leave();
        self.cancel_reads(&mut effects);
        self.stop_waiting(&mut effects);
        if self.completed {
            // The remaining replicas catch up in a later round.
            self.phase = Phase::Over;
            return effects;
        }
        if !self.ctx.move_to(view, core.home()) {
            self.fail(self.ctx.bucket_deleted(), &mut effects);
            return effects;
        }
        self.nodes = self.ctx.replicas().all().collect();
        match self.task.quorum(&self.ctx) {
            Ok(quorum) => self.quorum = quorum,
            Err(error) => {
                self.fail(error, &mut effects);
                return effects;
            }
        }
        self.proposal = None;
        self.begin(core, now, &mut effects);
        effects
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<StrongDone> {
        let mut effects = Effects::new();
        if now.mono_ms >= self.ctx.deadline_ms {
            let error = self.timeout(now.mono_ms);
            self.fail(error, &mut effects);
            self.queue_state = QueueState::Outside;
            return effects;
        }
        self.handle_queue_timer(core, now, &mut effects);
        if self.phase == Phase::Over {
            return effects;
        }
        if let Phase::Pause { until_ms } = self.phase {
            if until_ms <= now.mono_ms {
                self.begin(core, now, &mut effects);
            }
            return effects;
        }
        self.replicas.handle_timer(core, now, &self.quorum);
        self.advance(core, now, &mut effects);
        self.end_turn(core, now, &mut effects);
        effects
    }

    fn next_wake_ms(&self) -> Option<u64> {
        if self.is_finished() {
            return None;
        }
        let pause = match self.phase {
            Phase::Pause { until_ms } => Some(until_ms),
            _ => None,
        };
        let soonest = [pause, self.replicas.next_wake_ms()];
        let soonest = soonest
            .into_iter()
            .flatten()
            .filter(|_| self.phase != Phase::Over);
        let soonest = soonest.chain(self.queue_state.next_wake_ms()).min();
        Some(soonest.unwrap_or(u64::MAX).min(self.ctx.deadline_ms))
    }

    fn is_finished(&self) -> bool {
        let open = !self.replicas.is_stuck();
        let ends_turn = matches!(
            self.queue_state,
            QueueState::Parked { .. } | QueueState::Releasing { .. }
        );
        !ends_turn && (self.phase == Phase::Over || self.completed && !open)
    }

    fn is_idle(&self) -> bool {
        let asks = self.phase != Phase::Over && self.replicas.any_in_flight();
        !asks && self.queue_state.outstanding().is_none()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        let is_expected =
            self.replicas.expects(node, attempt) || self.deciding.awaits(node, attempt);
        self.phase != Phase::Over && is_expected
            || self.replicas.is_probe(node, attempt)
            || self.queue_state.outstanding() == Some((node, attempt))
    }

    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<StrongDone> {
        let mut effects = Effects::new();
        self.unpark(core, now, &mut effects);
        effects
    }

    fn cancel(&mut self, _: &mut Core) -> Vec<(NodeId, Attempt)> {
        let queued = std::mem::take(&mut self.queue_state).outstanding();
        let looks = self.looks().chain(queued).collect();
        self.completed = true;
        self.phase = Phase::Over;
        looks
    }
}
