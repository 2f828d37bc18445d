//! A strong read by a read-only client, which cannot run a round. It asks one replica at a time to
//! settle the key. That replica performs the whole read after this one began, so its result is a
//! valid result of this one.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::attempts::Plan;
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use annulet_protocol::delegate::Settled;
use annulet_protocol::ids::NodeId;

impl StrongOperation {
    pub(super) fn begin_delegation(
        &mut self,
        core: &Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.is_over_limit() {
            return self.fail(Error::over_read_limit(), effects);
        }
        self.begin_phase(core, now, Phase::Delegate, Plan::WRITE);
        self.delegate_further(now, effects);
    }

    /// Asks the next replica unless one is at work, and fails if none is left.
    pub(super) fn delegate_further(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        self.send_to_one(now, effects);
        if self.replicas.is_stuck() {
            let error = self.replicas.failure("no replica could settle the key");
            self.fail(error, effects);
        }
    }

    pub(super) fn take_settled(
        &mut self,
        core: &Core,
        now: Now,
        node: NodeId,
        Settled { head, value }: Settled,
        effects: &mut Effects<StrongDone>,
    ) {
        if super::read::must_settle(core, now, head.as_ref()) {
            // It has expired by this client's clock, but had not by the replica's.
            self.lost_rounds = self.lost_rounds.saturating_add(1);
            return self.pause(now, 1);
        }
        let bucket = self.ctx.bucket().number;
        let key = &self.ctx.key[..];
        let live = head.is_some_and(|head| head.is_live(core.clock.reached_ms(now)));
        let value = value.filter(|_| live && self.wants_value());
        let is_sound = head.is_none_or(|head| {
            let is_whole = match &value {
                Some(value) => head.verify_value(bucket, key, value).is_ok(),
                None => !(live && self.wants_value()),
            };
            is_whole && head.verify(bucket, key).is_ok()
        });
        if !is_sound {
            let why = format!("node {node} sent a corrupt register");
            let error = Error::new(ErrorKind::Unavailable, why);
            return self.replicas.lose(node, error);
        }
        self.complete(Ok(StrongDone::read(head, live, value)), effects);
        self.phase = Phase::Over;
    }
}
