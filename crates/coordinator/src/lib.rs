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
//! - [`client`]: state shared by all operations of a client; [`clock`]: its timestamps
//! - [`read`](mod@read): get and exists, with read repair, for `lww` and `siblings` buckets
//! - [`lww`]: put, delete and touch in last-write-wins buckets, with hinted handoff
//! - [`siblings`]: operations in buckets that keep concurrent values
//! - [`strong`]: linearizable operations, using CASPaxos
//! - [`scan`]: one page of a bucket scan
//! - [`session`]: read-your-writes and monotonic reads
//! - [`watch`]: when watched keys are read, and which states are yielded
//! - [`batch`]: many operations that share their messages
//! - [`sequence`]: an operation in two phases
//! - [`attempts`]: the state of each replica during an operation
//! - [`policy`]: replica selection, hedging, retries and overload control
//! - `error`, `op_id`: the public error type and write id; `testing`: test fixtures
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod attempts;
pub mod batch;
pub mod client;
pub mod clock;
mod error;
pub mod lww;
mod op_id;
pub mod policy;
pub mod read;
pub mod scan;
pub mod sequence;
pub mod session;
pub mod siblings;
pub mod strong;
#[cfg(any(test, feature = "testing"))]
#[expect(missing_docs, reason = "test fixtures")]
pub mod testing;
pub mod watch;

pub use error::{Error, ErrorKind, Outcome, Result};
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
    /// Send this and call `handle_answer` or `handle_failure` with the same node and attempt.
    Send(Outgoing),
    /// The answer to this message is of no use any more: it need not be sent, or worked on.
    Cancel(NodeId, Attempt),
    /// Get a view of at least this epoch and call `handle_view`.
    NeedView(u64),
    /// The operation's result, once. The coordinator may go on in the background.
    Complete(Result<T>),
}

/// One message to one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// To whom.
    pub node: NodeId,
    /// Names this message in the calls that answer it.
    pub attempt: Attempt,
    /// The epoch since when the owners are those that they were chosen as: a server that has it
    /// answers, whatever changed elsewhere later.
    pub epoch: u64,
    /// The epoch of the view that the owners were chosen by. Only messages of the same one may
    /// share a request, which names the newest `epoch` of them.
    pub view: u64,
    /// The number of the bucket. A server that has not heard of it yet looks for newer epochs.
    pub bucket: u32,
    /// How long the sender waits, in milliseconds.
    pub budget_ms: u32,
    /// What is asked.
    pub operation: Operation,
}

/// Identifies one message of an operation, so that a response can be matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Attempt {
    /// Counts the views the operation was started under.
    pub round: u16,
    /// The operation among those that go together, 0 of one by itself.
    pub part: u16,
    /// Counts its messages.
    pub number: u32,
}

/// What a coordinator's call gives back. On the heap, since an effect is large, and a list of them
/// is handed on several times.
pub type Effects<T> = Vec<Effect<T>>;

/// Something for each of many servers. Each operation looks up a dozen, and nobody outside chooses
/// their ids.
pub type ByNode<T> = HashMap<NodeId, T, foldhash::fast::RandomState>;

/// The reason why a message got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendFailure {
    /// It never left: the server could not be reached.
    NotSent(String),
    /// It may have arrived: the connection broke, or no answer came in time.
    Unanswered(String),
    /// The server refused the whole request unread: this kind of error, when to come back.
    Rejected(Error, Option<u32>),
}

/// The two ways a message ends.
pub type Response = std::result::Result<Answer, SendFailure>;

/// An operation as a state machine. The driver calls `start`, performs the effects, and passes in
/// responses, views and timer events until [`Coordinator::is_finished`] is true.
pub trait Coordinator {
    /// What it gives when it succeeds.
    type Done;

    /// Sends the first messages.
    fn start(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done>;

    /// Takes what became of a message. `epoch`: the server's, if it answered.
    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<Self::Done>;

    /// The answer to this message has begun to come, and is this long.
    fn handle_arrival(&mut self, _now: Now, _from: (NodeId, Attempt), _bytes: usize) {}

    /// Starts over if this view is newer than its own.
    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<Self::Done>;

    /// Takes the passing of time.
    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done>;

    /// When to call `handle_timer` next, in monotonic milliseconds; `None` when there is nothing
    /// to wait for.
    fn next_wake_ms(&self) -> Option<u64>;

    /// Whether nothing is left to do, in the background either.
    fn is_finished(&self) -> bool;

    /// Whether no answer is outstanding: if it is not finished, time alone brings it further.
    fn is_idle(&self) -> bool;

    /// Whether the answer to this message is of any use.
    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool;

    /// The client is about to close: what is left to do in the background is done at once, or not
    /// at all.
    fn hurry(&mut self, _core: &mut Core, _now: Now) -> Effects<Self::Done> {
        Effects::new()
    }

    /// The caller has gone: nothing more is sent. Gives the questions under way, whose answers are
    /// of no use any more; what else was sent was sent.
    fn cancel(&mut self) -> Vec<(NodeId, Attempt)>;
}
