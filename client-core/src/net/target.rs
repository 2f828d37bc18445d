//! The interface between the network and a running operation: the [`Target`] that receives
//! responses, the messages addressed back to it, and the actions it requests.

use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::{Attempt, Outgoing, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::sync::{Arc, Weak};

/// What an operation wants done.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every one is a message, and is moved once"
)]
pub(crate) enum Out {
    /// Send this.
    Send(Pending),
    /// The answer to this message of the operation is of no use any more.
    Cancel(NodeId, Attempt, Arc<dyn Target>),
    /// Get a view of this epoch and tell the operation.
    NeedView(u64, Arc<dyn Target>),
    /// Wake the operation at this monotonic millisecond.
    Wake(u64, Sleeper),
}

/// A reference to an operation that is waiting for a timer.
#[derive(Clone)]
pub(crate) enum Sleeper {
    /// The messages under way keep it. If they are answered first, there may be nothing left to
    /// wake, and nothing left of what it held.
    Kept(Weak<dyn Target>),
    /// Nothing else keeps it.
    Idle(Arc<dyn Target>),
}

impl Sleeper {
    /// The operation, if there still is one.
    pub(crate) fn target(self) -> Option<Arc<dyn Target>> {
        match self {
            Self::Kept(target) => target.upgrade(),
            Self::Idle(target) => Some(target),
        }
    }
}

impl std::fmt::Debug for Sleeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Kept(_) => "Kept",
            Self::Idle(_) => "Idle",
        })
    }
}

/// A running operation of any kind, to which responses, views and timer events are delivered.
pub(crate) trait Target: Send + Sync {
    fn respond(
        self: Arc<Self>,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
        out: &mut Vec<Out>,
    );
    /// The answer to a message has begun to come, and is this long.
    fn arrives(&self, now: Now, from: (NodeId, Attempt), bytes: usize);
    fn view(self: Arc<Self>, core: &mut Core, now: Now, view: &Arc<View>, out: &mut Vec<Out>);
    fn wake(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>);
    fn hurry(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>);
    /// Whether a message of it that has not been sent yet should be.
    fn is_waiting(&self, now_ms: u64, node: NodeId, attempt: Attempt) -> bool;
}

/// A queued message, and the operation that receives its response.
pub(crate) struct Pending {
    pub(crate) send: Outgoing,
    pub(crate) target: Arc<dyn Target>,
}

/// A message in flight.
pub(crate) struct Sent {
    pub(crate) node: NodeId,
    pub(crate) attempt: Attempt,
    pub(super) bucket: u32,
    /// For how many it counts: one for each of its keys.
    pub(super) count: usize,
    pub(crate) target: Arc<dyn Target>,
}

impl From<Pending> for Sent {
    fn from(Pending { send, target }: Pending) -> Self {
        Self {
            node: send.node,
            attempt: send.attempt,
            bucket: send.bucket,
            count: send.operation.count(),
            target,
        }
    }
}
