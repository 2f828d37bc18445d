//! The client's replication logic: one state machine, a [`Coordinator`], for each kind of
//! operation, and the policies that they share.
//!
//! Everything here is plain data and synchronous code, without I/O or clocks. Time and events come
//! in through `handle_*` calls, and [`Effect`]s come out. The `annulet` crate drives the
//! coordinators over real connections, and the simulator over simulated ones.
//!
//! This crate is internal and can change in any release. Applications use the `annulet` crate,
//! which re-exports the stable types, such as [`Error`] and [`OpId`].
//!
//! # Layout
//! - [`client`]: state shared by all operations of a client; [`time`]: its timestamps
//! - [`read`](mod@read): get and exists, with read repair, for `lww` and `siblings` buckets
//! - [`lww`]: put, delete and touch in last-write-wins buckets, with hinted handoff
//! - [`siblings`]: operations in buckets that keep concurrent values
//! - [`strong`]: linearizable operations, using CASPaxos
//! - [`scan`]: one page of a bucket scan
//! - [`session`]: read-your-writes and monotonic reads
//! - [`watch`]: when watched keys are read, and which states are yielded
//! - [`agreement`]: when the first replies to a batch or a scan are the result for a key
//! - [`batch`]: many operations that share their messages
//! - [`steps`]: the skeleton of most operations; [`sequence`]: an operation in two phases
//! - [`attempts`]: which replicas an operation asks, and how long it waits
//! - [`policy`]: replica selection, hedging, retries and overload control
//! - `error`, `op_id`: the public error type and write id; `testing`: test fixtures
//! - `faults`: deliberate bugs for tests
#![forbid(unsafe_code)]
#![warn(missing_docs)]

/// Whether a test has injected this deliberate bug. Without the `faults` feature it is
/// `false`, and the compiler removes the broken branch.
macro_rules! fault {
    ($holder:expr, $fault:ident) => {{
        #[cfg(feature = "faults")]
        let is_injected = $holder.fault == Some($crate::faults::Fault::$fault);
        #[cfg(not(feature = "faults"))]
        let is_injected = {
            let _ = &$holder;
            false
        };
        is_injected
    }};
}

pub mod agreement;
pub mod attempts;
pub mod batch;
pub mod client;
mod error;
#[cfg(feature = "faults")]
mod faults;
pub mod lww;
mod op_id;
pub mod policy;
pub mod read;
pub mod scan;
pub mod sequence;
pub mod session;
pub mod siblings;
pub mod steps;
pub mod strong;
#[cfg(any(test, feature = "testing"))]
#[expect(missing_docs, reason = "test fixtures")]
pub mod testing;
pub mod time;
pub mod watch;

pub use error::{Error, ErrorKind, Outcome, Reason, Result};
pub use op_id::OpId;

use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::view::View;
use client::{Core, Now};
use std::collections::HashMap;
use std::sync::Arc;

/// An action that a coordinator requests. The driver performs it and reports the result.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect<T> {
    /// Send this message, and call `handle_response` with the same node and attempt.
    Send(Outgoing),
    /// The reply to this message is no longer needed, so the request may be dropped.
    Cancel(NodeId, Attempt),
    /// Get a view of at least this epoch and call `handle_view`.
    NeedView(u64),
    /// The result, emitted once. The coordinator may continue in the background.
    Complete(Result<T>),
}

/// One message to one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The recipient.
    pub node: NodeId,
    /// Matches the response to this message.
    pub attempt: Attempt,
    /// The epoch that last changed the key's replicas. A node that has this epoch accepts the
    /// message even if later epochs changed other partitions.
    pub epoch: u64,
    /// The epoch of the view used for routing. Messages can share a request only if this is equal.
    /// The request then carries their highest `epoch`.
    pub view: u64,
    /// The bucket's number. A node that does not know it looks for newer epochs.
    pub bucket: u32,
    /// How long the sender waits, in milliseconds.
    pub budget_ms: u32,
    /// The request.
    pub operation: Operation,
}

/// Identifies one message of an operation, so that a response can be matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Attempt {
    /// Incremented whenever the operation restarts its requests, as in a new phase or view.
    pub round: u16,
    /// The operation's index in its batch; 0 outside a batch.
    pub part: u16,
    /// The message's sequence number.
    pub number: u32,
}

/// The effects of one call. Heap-allocated, because effects are large and the list is moved often.
pub type Effects<T> = Vec<Effect<T>>;

/// A map keyed by node. The fast hasher is safe because node ids are not untrusted input.
pub type ByNode<T> = HashMap<NodeId, T, foldhash::fast::RandomState>;

/// The reason why a message got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendFailure {
    /// The message was never sent, because the node was unreachable.
    NotSent(String),
    /// The message may have arrived: the connection broke, or the reply timed out.
    Unanswered(String),
    /// The node rejected the whole request, with an optional retry delay in milliseconds.
    Rejected(Error, Option<u32>),
}

/// A reply, or the reason why there was none.
pub type Response = std::result::Result<Answer, SendFailure>;

/// An operation as a state machine. The driver calls `start`, performs the effects, and passes in
/// responses, views and timer events until [`Coordinator::is_finished`] is true.
pub trait Coordinator {
    /// The result of a successful operation.
    type Done;

    /// Sends the first messages.
    fn start(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done>;

    /// Handles a reply or a send failure. `epoch` is the node's, if it replied.
    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<Self::Done>;

    /// Reports that a reply of this size has started to arrive.
    fn handle_arrival(&mut self, _now: Now, _from: (NodeId, Attempt), _bytes: usize) {}

    /// Handles a new view, restarting the operation if necessary.
    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<Self::Done>;

    /// Handles expired timers.
    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done>;

    /// When to call `handle_timer` next, in monotonic milliseconds; `None` when there is nothing
    /// to wait for.
    fn next_wake_ms(&self) -> Option<u64>;

    /// Whether all work is done, including background work.
    fn is_finished(&self) -> bool;

    /// Whether no reply is outstanding, so that only a timer can make progress.
    fn is_idle(&self) -> bool;

    /// Whether the reply to this message is still needed.
    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool;

    /// The client is closing: background work must be done now or dropped.
    fn on_closing(&mut self, _core: &mut Core, _now: Now) -> Effects<Self::Done> {
        Effects::new()
    }

    /// Stops sending, because the caller has gone. Returns the outstanding reads, which can be
    /// cancelled. Writes already sent are not recalled.
    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)>;
}
