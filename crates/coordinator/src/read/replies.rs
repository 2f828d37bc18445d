//! The part of a read that depends on the bucket's mode: how replies are collected and compared.

use crate::client::{Core, Now, OpContext};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::record::Version;
use annulet_protocol::session::Known;
use annulet_ring::placement::replicas::Nodes;
use std::fmt::Debug;

/// The context of the request that a reply answers.
#[derive(Clone, Copy)]
pub struct ReplyContext<'a> {
    /// The client's state.
    pub core: &'a Core,
    /// The current time.
    pub now: Now,
    /// The read.
    pub ctx: &'a OpContext,
    /// The node was asked for the whole record, with no size limit.
    pub whole: bool,
    /// The request belonged to the fetch phase.
    pub fetched: bool,
}

/// The replies that a read has received so far. Implemented for `lww` and for `siblings`.
pub trait Replies: Debug + Default {
    /// The bucket mode that this type handles.
    const MODE: Mode;

    /// The result of the read.
    type Done;

    /// Records a node's reply, replacing its earlier one.
    ///
    /// # Errors
    /// The reason why the reply is unusable.
    fn take(
        &mut self,
        context: ReplyContext<'_>,
        node: NodeId,
        answer: Answer,
    ) -> Result<(), String>;

    /// Sets the session's floor: the oldest state that the read may return.
    fn must_show(&mut self, floor: &Known);

    /// Whether the replies are at least as new as the session's floor.
    fn meets_floor(&self) -> bool;

    /// Discards a node's reply.
    fn forget(&mut self, node: NodeId);

    /// Whether a node has replied.
    fn has(&self, node: NodeId) -> bool;

    /// The nodes that have replied.
    fn nodes(&self) -> Nodes;

    /// Whether no reply has a record.
    fn is_absent(&self) -> bool;

    /// The nodes that are up to date with the merged result.
    fn holders(&self) -> Nodes;

    /// The nodes from which the missing values can be fetched.
    fn sources(&self) -> Nodes;

    /// Nodes whose records together contain the merged result, for a replica to pull from.
    fn origins(&self) -> Nodes;

    /// Whether the client has the whole result, including values.
    fn is_whole(&self, core: &Core) -> bool;

    /// Whether the newest value has expired and been dropped.
    fn is_gone(&self) -> bool;

    /// Whether there is a value that has not expired.
    fn is_live(&self, core: &Core, now: Now) -> bool;

    /// The newest version, in a mode that has versions.
    fn version(&self) -> Option<Version> {
        None
    }

    /// The read repair message.
    fn repair(&self, ctx: &OpContext) -> Operation;

    /// The result. `with_value`: values are asked for.
    fn done(&self, core: &mut Core, now: Now, ctx: &OpContext, with_value: bool) -> Self::Done;
}
