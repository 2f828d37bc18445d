//! The interface between the network and a running operation: the [`Target`] that receives
//! responses, the messages addressed back to it, and the actions it requests.

use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::{Attempt, Outgoing, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::sync::{Arc, Weak};

/// An action that an operation requests.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every one is a message, and is moved once"
)]
pub(crate) enum Out {
    /// Send a message.
    Send(Pending),
    /// The response to this message is no longer needed.
    Cancel(NodeId, Attempt, Arc<dyn Target>),
    /// Fetch a view of this epoch and pass it to the operation.
    NeedView(u64, Arc<dyn Target>),
    /// Wake the operation at this monotonic millisecond.
    Wake(u64, Sleeper),
}

/// A reference to an operation that is waiting for a timer.
#[derive(Clone)]
pub(crate) enum Sleeper {
    /// Its messages in flight keep it alive. If they are answered first, it can be freed before the
    /// timer fires.
    Kept(Weak<dyn Target>),
    /// Only the timer keeps it alive.
    Idle(Arc<dyn Target>),
}

impl Sleeper {
    /// The operation, unless it has been freed.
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
    /// A response of this total size has started to arrive.
    fn arrives(&self, now: Now, from: (NodeId, Attempt), bytes: usize);
    fn view(self: Arc<Self>, core: &mut Core, now: Now, view: &Arc<View>, out: &mut Vec<Out>);
    fn wake(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>);
    fn on_closing(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>);
    /// Whether it only continues in the background.
    fn has_result(&self) -> bool;
    /// Whether a queued message still needs to be sent.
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
    /// The number of keys in the message.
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
