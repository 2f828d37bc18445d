//! What a batch needs from the read coordinator of a bucket's mode.

use crate::agreement::Agreed;
use crate::attempts::Replicas;
use crate::client::{Core, Now, OpContext};
use crate::error::Result;
use crate::{Attempt, Coordinator, Effects};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_ring::placement::replicas::Nodes;
use bytes::Bytes;

/// The result of a get.
pub trait FromAgreed {
    /// The result for a key, with its position, whose replicas agree. `ctx` is the batch's.
    fn from_agreed(
        agreed: Agreed,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        key: (KeyHash, &Bytes),
    ) -> Self;
}

/// The coordinator of a get that can continue what a batch has begun.
pub trait BatchedRead: Coordinator<Done: FromAgreed> + Sized {
    /// The mode of its bucket.
    const MODE: Mode;

    /// The get that the key would have had alone.
    ///
    /// # Errors
    /// `InvalidInput` if the level needs more replicas than exist.
    fn get(ctx: OpContext) -> Result<Self>;

    /// Replaces `start` when the batch has already ranked the replicas and asked some, at the given
    /// monotonic times. Any of them may reply without the value.
    fn resume(
        &mut self,
        core: &mut Core,
        now: Now,
        order: &Nodes,
        asked: impl Iterator<Item = (NodeId, u64)>,
    );

    /// Handles the reply of the replica that was asked for the value, but found it too long.
    fn handle_omitted_value(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        answer: Answer,
    ) -> Effects<Self::Done>;

    /// Replaces `start` when the key already has its result: runs only the background read repair.
    fn check(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done>;
}

/// Marks the replicas that a batch has asked as in flight.
pub(crate) fn replay_requests(replicas: &mut Replicas, asked: impl Iterator<Item = (NodeId, u64)>) {
    for (nth, (node, since_ms)) in asked.enumerate() {
        let attempt = replicas.sent(node, since_ms);
        debug_assert_eq!(attempt, asked_attempt(nth));
    }
}

/// The attempt id by which a key's own coordinator knows the `nth` request that the batch sent.
pub(super) fn asked_attempt(nth: usize) -> Attempt {
    Attempt {
        number: nth as u32 + 1,
        ..Attempt::default()
    }
}
