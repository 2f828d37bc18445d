//! Continues the read of a key that was first requested in a [`BatchRead`].
//!
//! [`BatchRead`]: crate::batch::read::BatchRead

use super::replies::Replies;
use super::{Phase, ReadDone, Reading};
use crate::agreement::Agreed;
use crate::attempts::ReplicaState;
use crate::batch::read::{BatchedRead, FromAgreed, replay_requests};
use crate::client::{Core, Now, OpContext};
use crate::error::Result;
use crate::steps::Steps;
use crate::{Attempt, Effects};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_ring::placement::replicas::Nodes;
use bytes::Bytes;

impl FromAgreed for ReadDone {
    fn from_agreed(
        agreed: Agreed,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        (hash, key): (KeyHash, &Bytes),
    ) -> Self {
        let live = agreed.is_live(core.judged_ms(now));
        let (head, value) = match agreed {
            Agreed::Record(head, value) => {
                let key_id = ctx.hasher().id_at(hash, key);
                core.clock.observe(key_id, head.version.stamp, now);
                (Some(head), value.filter(|_| live))
            }
            Agreed::Absent | Agreed::Register(..) | Agreed::Siblings { .. } => (None, None),
        };
        Self {
            head,
            value,
            live,
            length: None,
        }
    }
}

impl<S: Replies<Done: FromAgreed>> BatchedRead for Reading<S> {
    const MODE: Mode = S::MODE;

    fn get(ctx: OpContext) -> Result<Self> {
        Self::new(ctx, false)
    }

    fn resume(
        &mut self,
        core: &mut Core,
        now: Now,
        order: &Nodes,
        asked: impl Iterator<Item = (NodeId, u64)>,
    ) {
        self.order.clone_from(order);
        self.begin(core, now, Phase::Ask, order.clone());
        replay_requests(&mut self.replicas, asked);
    }

    /// The replica counts as not asked. Unlike a fetch, a read is hedged and can fail over.
    fn handle_omitted_value(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        _: Answer,
    ) -> Effects<S::Done> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if self.replicas.expects(node, attempt) {
            self.replicas.set(node, ReplicaState::Idle);
            self.advance(core, now, &mut effects);
        }
        effects
    }

    fn check(&mut self, core: &mut Core, now: Now) -> Effects<S::Done> {
        let mut effects = Effects::new();
        self.completed = true;
        self.replicas.complete();
        self.order.clone_from(&self.owned);
        self.begin_check(core, now);
        self.advance(core, now, &mut effects);
        effects
    }
}
