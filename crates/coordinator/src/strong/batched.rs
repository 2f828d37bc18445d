//! Strong reads of the keys in a batch or a page.

use super::read::must_settle;
use super::votes::{Votes, is_sound};
use super::{Phase, StrongDone, StrongOperation, Task};
use crate::agreement::Agreed;
use crate::attempts::Plan;
use crate::batch::read::{BatchedRead, FromAgreed, replay_requests};
use crate::client::{Core, Now, OpContext};
use crate::error::Result;
use crate::{Attempt, Coordinator, Effects};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;

/// The state that a read returns without a round, if these replies are enough for that.
pub(crate) fn agreed(
    core: &mut Core,
    now: Now,
    quorum: &Quorum,
    (bucket, key): (u32, &Bytes),
    replies: &[(NodeId, Answer)],
) -> Option<Agreed> {
    let mut votes = Votes::with_capacity(replies.len());
    for (node, answer) in replies {
        match answer {
            Answer::Promise(promise) if is_sound(promise, bucket, key, false) => {
                votes.record(*node, (**promise).clone());
            }
            _ => return None,
        }
    }
    let head = votes.highest().map(|shown| shown.head);
    if !votes.are_clean(core, quorum) || must_settle(core, now, head.as_ref()) {
        return None;
    }
    let slot = (bucket, key.clone());
    core.proposer
        .observe(&slot, votes.accepted(), votes.promised());
    Some(head.map_or(Agreed::Absent, |head| {
        Agreed::Register(head, votes.value().cloned())
    }))
}

impl FromAgreed for StrongDone {
    fn from_agreed(
        agreed: Agreed,
        core: &mut Core,
        now: Now,
        _: &OpContext,
        _: (KeyHash, &Bytes),
    ) -> Self {
        let Agreed::Register(head, value) = agreed else {
            return Self::read(None, false, None);
        };
        let live = head.is_live(core.clock.reached_ms(now));
        Self::read(Some(head), live, value.filter(|_| live))
    }
}

impl BatchedRead for StrongOperation {
    const MODE: Mode = Mode::Strong;

    fn get(ctx: OpContext) -> Result<Self> {
        let (head_only, stale) = (false, false);
        Self::new(ctx, Task::Read { head_only, stale })
    }

    fn resume(
        &mut self,
        core: &mut Core,
        now: Now,
        order: &Nodes,
        asked: impl Iterator<Item = (NodeId, u64)>,
    ) {
        self.resume_turn(core, now);
        self.phase = Phase::Read;
        let order = order.iter().copied();
        self.replicas.begin(core, now, &self.ctx, Plan::READ, order);
        replay_requests(&mut self.replicas, asked);
    }

    /// The reply still counts, and the value is fetched once it is known to be committed.
    fn handle_omitted_value(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        answer: Answer,
    ) -> Effects<StrongDone> {
        self.handle_response(core, now, from, None, Ok(answer))
    }

    fn check(&mut self, core: &mut Core, _: Now) -> Effects<StrongDone> {
        self.cancel(core);
        Effects::new()
    }
}
