//! Continues the read of a key that was first requested in a [`BatchRead`].
//!
//! [`BatchRead`]: crate::batch::read::BatchRead

use super::replies::Replies;
use super::{Phase, Reading};
use crate::attempts::ReplicaState;
use crate::client::{Core, Now};
use crate::{Attempt, Effects};
use annulet_protocol::ids::NodeId;
use annulet_ring::placement::replicas::Nodes;

impl<S: Replies> Reading<S> {
    /// Replaces `start` when the batch has already ranked the replicas and asked some, at the given
    /// monotonic times. Any of them may reply with only the record header.
    pub(crate) fn resume_from_batch(
        mut self,
        core: &Core,
        now: Now,
        order: &Nodes,
        asked: impl Iterator<Item = (NodeId, u64)>,
    ) -> Self {
        self.order.clone_from(order);
        self.begin(core, now, Phase::Ask, order.clone());
        for (nth, (node, since_ms)) in asked.enumerate() {
            let attempt = self.replicas.sent(node, since_ms);
            debug_assert_eq!(attempt, Self::asked_attempt(nth));
        }
        self
    }

    /// The attempt id of the `nth` request that the batch sent.
    pub(crate) fn asked_attempt(nth: usize) -> Attempt {
        Attempt {
            number: nth as u32 + 1,
            ..Attempt::default()
        }
    }

    /// A replica left the value out of its reply, so it counts as not asked.
    pub(crate) fn ask_again_for_value(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
    ) -> Effects<S::Done> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if self.replicas.expects(node, attempt) {
            self.replicas.set(node, ReplicaState::Idle);
            self.advance(core, now, &mut effects);
        }
        effects
    }

    /// Replaces `start` when the key already has its result: runs only the background read repair.
    pub(crate) fn check(&mut self, core: &mut Core, now: Now) -> Effects<S::Done> {
        let mut effects = Effects::new();
        self.completed = true;
        self.replicas.complete();
        self.order.clone_from(&self.owned);
        self.begin_check(core, now);
        self.advance(core, now, &mut effects);
        effects
    }
}
