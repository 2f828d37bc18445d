//! Tells a node of 0.8.0 that all replicas have a `siblings` write whose dot it has assigned.
//!
//! Such a node lists those writes until they are confirmed or ten seconds old, and is not safe to
//! stop while it lists any. Under load, a rolling upgrade would otherwise never begin.

use super::{WriteDone, WriteOperation};
use crate::attempts::ReplicaState;
use crate::client::Now;
use crate::{Attempt, Effects};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_protocol::siblings::Dot;
use annulet_protocol::siblings::message::Replicated;

#[derive(Debug)]
pub(super) enum Confirmation {
    Due(Dot),
    Sent((NodeId, Attempt)),
}

impl WriteOperation {
    pub(super) fn confirm(&mut self, now: Now, effects: &mut Effects<WriteDone>) {
        let Some(Confirmation::Due(dot)) = self.confirmation else {
            return;
        };
        let is_everywhere = self
            .replicas
            .iter()
            .all(|one| one.state == ReplicaState::Done);
        if !is_everywhere || !self.is_forwarded() {
            return;
        }
        let attempt = self.replicas.name();
        self.confirmation = Some(Confirmation::Sent((dot.actor.node, attempt)));
        let operation = Operation::Replicated(Replicated {
            bucket: self.ctx.bucket().number,
            key: self.ctx.key.clone(),
            incarnation: dot.actor.incarnation,
            stamp: dot.stamp,
        });
        self.push(dot.actor.node, attempt, operation, now, effects);
    }

    /// The confirmation in flight.
    pub(super) fn confirming(&self) -> Option<(NodeId, Attempt)> {
        match self.confirmation {
            Some(Confirmation::Sent(sent)) => Some(sent),
            Some(Confirmation::Due(_)) | None => None,
        }
    }
}
