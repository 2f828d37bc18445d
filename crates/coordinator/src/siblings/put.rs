//! Put in a `siblings` bucket: adds a value beside concurrent values, or replaces them.
//!
//! One replica coordinates the write (wire `mint`): it stores the value under a new dot and returns
//! its whole record. In a joint configuration, that replica is one that belongs to both replica
//! sets. The record is then sent to the other replicas like any write, and the coordinating replica
//! counts towards the quorum.
//!
//! If that replica is unreachable or slow, another is asked with the same op id, so the two
//! attempts yield one sibling. At level `available`, a fallback node assigns the dot if no replica
//! can.

use crate::attempts::{FallbackList, Plan, ReplicaState, Replicas};
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lww::write::{WriteDone, WriteOperation, may_have_arrived};
use crate::policy::admission::Class;
use crate::sequence::{Joined, Link, ROUND, Sequence};
use crate::steps::Steps;
use crate::{Effect, Effects, Response};
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::siblings::message::{AssignDot, DotAssigned};
use annulet_protocol::siblings::wire::check_seal;
use annulet_protocol::siblings::{Sibling, Siblings, Write};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use std::sync::Arc;

/// A put.
pub type SiblingsPut = Sequence<Putting>;

/// The result of a successful put.
#[derive(Clone, Debug, PartialEq)]
pub struct PutDone {
    /// The context for the next write. `None` if there are other siblings, because it would
    /// overwrite values that the caller has not read.
    pub context: Option<Bytes>,
    /// How many concurrent values there are.
    pub siblings: usize,
    /// The coordinating node's record.
    pub record: Siblings,
    /// The number of replicas that have acknowledged so far.
    pub replicas: usize,
}

/// The [`Link`] from assigning a value's dot to replicating its record.
#[derive(Debug)]
pub struct Putting {
    ctx: OpContext,
    done: Option<PutDone>,
}

impl Sequence<Putting> {
    /// A put of `write` that replaces the values covered by `context`, which may be empty.
    ///
    /// # Errors
    /// `InvalidInput` if the value is too long or invalid for the bucket's merge, the context is
    /// not this key's, or the level needs more replicas than exist.
    pub fn put(ctx: OpContext, write: Write, context: Bytes) -> Result<Self> {
        let refuse = |why: String| {
            let error = Error::new(ErrorKind::InvalidInput, why);
            error.with_outcome(Outcome::NotApplied)
        };
        let most = ctx.view.value_bytes_max as usize;
        let length = write.value.len();
        if length > most {
            return Err(refuse(format!(
                "the value is {length} bytes long: the limit is {most} bytes"
            )));
        }
        check_context(&ctx, &context).map_err(refuse)?;
        check_merge(&ctx, &write).map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let assign = AssignDotOperation::new(ctx.clone(), write, context)?;
        Ok(Self::new(Putting { ctx, done: None }, assign))
    }
}

/// Rejects a context that is corrupt or belongs to another key.
pub(super) fn check_context(ctx: &OpContext, context: &[u8]) -> std::result::Result<(), String> {
    if context.is_empty() {
        return Ok(());
    }
    match check_seal(ctx.bucket().number, &ctx.key, context) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "the context does not belong to this key: pass the context that a read of the key \
             returned ({error})"
        )),
    }
}

/// Rejects a value that the bucket's merge cannot parse. It would prevent merging the key's other
/// siblings, and a read-modify-write of the one value returned would then drop them.
fn check_merge(ctx: &OpContext, write: &Write) -> Result<()> {
    let Some(merge) = ctx.bucket().merge else {
        return Ok(());
    };
    let alone = Sibling {
        write: write.clone(),
        dots: Vec::new(),
    };
    merge.apply([&alone]).map(drop).map_err(Error::of_merge)
}

impl Link for Putting {
    type First = AssignDotOperation;
    type Second = WriteOperation;
    type Done = PutDone;

    fn join(
        &mut self,
        core: &mut Core,
        now: Now,
        view: Option<&Arc<View>>,
        first: Result<AssignDotDone>,
    ) -> Joined<Self> {
        let AssignDotDone {
            assigner,
            op,
            record,
            is_listed,
        } = match first {
            Ok(done) => done,
            Err(error) => return Joined::Over(Err(error)),
        };
        let unknown = |error: Error| Joined::Over(Err(error.with_outcome(Outcome::Unknown)));
        if let Some(view) = view
            && view.ordinal() > self.ctx.view.ordinal()
            && !self.ctx.move_to(view, core.home())
        {
            return unknown(self.ctx.bucket_deleted());
        }
        let bucket = self.ctx.bucket().number;
        let put = record.sibling(&op);
        let siblings = record.iter().len();
        let alone = siblings == 1 && put.is_some();
        let context = || record.context().seal(bucket, &self.ctx.key);
        let context = (alone || fault!(core, SiblingsHidden)).then(context);
        let dots = put.into_iter().flat_map(|put| &put.dots).map(|m| m.dot);
        let listed = dots
            .filter(|dot| is_listed && dot.actor.node == assigner)
            .max();
        let replicated = &record;
        #[cfg(feature = "faults")]
        let own_value = fault!(core, DotAlone).then(|| record.only(&op));
        #[cfg(feature = "faults")]
        let replicated = own_value.as_ref().unwrap_or(replicated);
        let sealed = replicated.seal(bucket, &self.ctx.key);
        let done = PutDone {
            context,
            siblings,
            record,
            replicas: 0,
        };
        let mut replication = match WriteOperation::merge(self.ctx.clone(), sealed, ROUND) {
            Ok(replication) => replication,
            Err(error) => return unknown(error),
        };
        let owned = self.ctx.replicas().contains(assigner);
        let effects = replication.start_replication(core, now, assigner, listed);
        if owned {
            self.done = Some(done);
            Joined::Second(replication, effects)
        } else {
            // The fallback delivers it as a hint, which satisfies `available`.
            Joined::Both(Ok(done), replication, effects)
        }
    }

    fn end(&mut self, second: Result<WriteDone>) -> Result<PutDone> {
        let written = second?;
        let done = self.done.take();
        let done =
            done.ok_or_else(|| Error::new(ErrorKind::Internal, "a put was assigned no dot"))?;
        Ok(PutDone {
            replicas: written.replicas,
            ..done
        })
    }
}

/// The node that assigned the dot, and its resulting record.
#[derive(Clone, Debug, PartialEq)]
pub struct AssignDotDone {
    /// The replica or fallback that assigned the dot.
    pub assigner: NodeId,
    /// The operation under which the value is stored.
    pub op: OpId,
    /// Its record, with all values.
    pub record: Siblings,
    /// Whether it wants to be told when all replicas have the record.
    pub is_listed: bool,
}

/// The first phase of a put, in which one node stores the value under a new dot.
#[derive(Debug)]
pub struct AssignDotOperation {
    ctx: OpContext,
    write: Write,
    context: Bytes,
    quorum: Quorum,
    owned: Nodes,
    /// Replicas, then at level `available` fallbacks, in the order to ask them.
    assigners: Replicas,
    /// Nodes that may have stored the value without acknowledging it.
    doubtful: Nodes,
    fallbacks: FallbackList,
    completed: bool,
}

const NOBODY: &str = "no replica acknowledged the write";

impl AssignDotOperation {
    fn new(ctx: OpContext, write: Write, context: Bytes) -> Result<Self> {
        let replicas = ctx.replicas();
        let quorum = ctx
            .quorum(Side::Write, &replicas)
            .map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let owned: Nodes = replicas.all().collect();
        Ok(Self {
            assigners: Replicas::default(),
            owned,
            quorum,
            ctx,
            write,
            context,
            doubtful: Nodes::new(),
            fallbacks: FallbackList::default(),
            completed: false,
        })
    }

    fn is_available(&self) -> bool {
        self.ctx.level == Level::Available
    }

    /// Ranks the replicas. In a joint configuration, one in both sets is preferred at every level:
    /// it counts in both quorums, and keeps an outgoing replica out of the version vector.
    fn begin(&mut self, core: &Core, now: Now) {
        let replicas = self.ctx.replicas();
        // At `available`, leave as much time for the fallbacks as for all replicas in turn.
        let (plan, turns) = if self.is_available() {
            (Plan::AVAILABLE, 2 * replicas.count())
        } else {
            (Plan::ASSIGN_DOT, 3)
        };
        let plan = plan.sending(self.write.value.len());
        self.assigners
            .begin(core, now, &self.ctx, plan, replicas.all());
        self.assigners
            .hurry(Some((self.ctx.timeout_ms / turns as u64).max(1)));
        let one_of_each = self.ctx.quorum_at(Level::One, Side::Write, &replicas);
        let quorum = one_of_each.as_ref().unwrap_or(&self.quorum);
        self.assigners.rank(core, now, &self.ctx, quorum);
    }

    fn send(&mut self, core: &Core, node: NodeId, now: Now, effects: &mut Effects<AssignDotDone>) {
        // At `available`, any attempt may be duplicated on another node.
        let again = self.is_available() || self.doubtful.iter().any(|other| *other != node);
        let again = again || self.is_in_flight_elsewhere(node);
        let is_replica = self.owned.contains(&node);
        let replicas = if is_replica {
            Vec::new()
        } else {
            self.owned.iter().copied().collect()
        };
        let mut write = self.write.clone();
        if again && fault!(core, OpIdForgotten) {
            write.op.sequence += 1 << 40;
            let bucket = self.ctx.bucket().number;
            let value = write.value;
            let expires_at_ms = write.expires_at_ms;
            write = Write::seal(bucket, &self.ctx.key, write.op, value, expires_at_ms);
        }
        let operation = Operation::AssignDot(AssignDot {
            bucket: self.ctx.bucket().number,
            key: self.ctx.key.clone(),
            context: self.context.clone(),
            write,
            again,
            replicas,
        });
        let attempt = self.assigners.sent(node, now.mono_ms);
        let send = self.ctx.send(node, attempt, now, operation);
        effects.push(Effect::Send(send));
    }

    /// Dates the put after a node's future `closed` mark, so that the node is asked again. Returns
    /// `false` if the put may already be stored, because the date is part of the op id.
    fn restamp(&mut self, node: NodeId, closed: Stamp) -> bool {
        let mut op = self.write.op;
        if self.may_be_stored() || op.first_sent_ms > closed.millis() {
            return false;
        }
        op.first_sent_ms = closed.millis() + 1;
        let bucket = self.ctx.bucket().number;
        let value = self.write.value.clone();
        self.write = Write::seal(bucket, &self.ctx.key, op, value, self.write.expires_at_ms);
        self.assigners.set(node, ReplicaState::Idle);
        true
    }

    fn may_be_stored(&self) -> bool {
        !self.doubtful.is_empty() || self.assigners.any_in_flight()
    }

    /// Whether a request to another node is in flight.
    fn is_in_flight_elsewhere(&self, node: NodeId) -> bool {
        let outstanding = self.assigners.outstanding();
        outstanding.into_iter().any(|(other, _)| other != node)
    }

    /// The result from the node that has assigned the dot, unless its record is corrupt.
    fn take(&mut self, node: NodeId, assigned: &DotAssigned) -> Option<AssignDotDone> {
        self.assigners.set(node, ReplicaState::Done);
        match Siblings::unseal(self.ctx.bucket().number, &self.ctx.key, &assigned.record) {
            Ok(record) => Some(AssignDotDone {
                assigner: node,
                op: self.write.op,
                record: record.with_value(&self.write.op, self.write.value.clone()),
                is_listed: !assigned.unlisted,
            }),
            Err(error) => {
                self.doubt(
                    node,
                    format!("node {node} responded to a put with a corrupt record: {error}"),
                );
                None
            }
        }
    }

    /// Gives up a node whose reply makes no sense.
    fn doubt(&mut self, node: NodeId, why: String) {
        self.doubtful.push(node);
        self.assigners
            .lose(node, Error::new(ErrorKind::Internal, why));
    }
}

impl Steps for AssignDotOperation {
    type Done = AssignDotDone;

    fn common(&self) -> (&OpContext, &Replicas) {
        (&self.ctx, &self.assigners)
    }

    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum) {
        (&mut self.ctx, &mut self.assigners, &self.quorum)
    }

    fn is_over(&self) -> bool {
        self.completed
    }

    fn ask(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<AssignDotDone>,
    ) -> Result<()> {
        let (class, replicas) = (Class::of_value(self.write.value.len()), self.owned.iter());
        core.admit(now, &self.ctx, class, &self.quorum, replicas.copied())?;
        self.begin(core, now);
        self.advance(core, now, effects);
        Ok(())
    }

    fn receive(
        &mut self,
        core: &mut Core,
        _: Now,
        node: NodeId,
        response: Response,
        effects: &mut Effects<AssignDotDone>,
    ) {
        match response {
            // Any other node that was asked stores the same sibling, and anti-entropy merges it.
            Ok(Answer::DotAssigned(assigned)) => {
                if let Some(done) = self.take(node, &assigned) {
                    self.end(core, Ok(done), effects);
                }
            }
            Ok(Answer::Refused(refusal)) => {
                let is_closed = refusal.closed.is_some_and(|at| !self.restamp(node, at));
                // The other replicas would report a conflict too, now or soon.
                if is_closed || refusal.kind == RefusalKind::Conflict {
                    let error = self.assigners.failure(NOBODY);
                    self.end(core, Err(error), effects);
                }
            }
            Ok(other) => {
                let name = other.name();
                self.doubt(
                    node,
                    format!("node {node} sent an unexpected response to a put: {name}"),
                );
            }
            Err(failure) => {
                if may_have_arrived(&failure) && !fault!(core, OutcomeGuessed) {
                    self.doubtful.push(node);
                }
            }
        }
    }

    /// Asks the next node, unless a request is in flight and not slow.
    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<AssignDotDone>) {
        if self.completed || self.assigners.any_counts() {
            return;
        }
        let may_fall_back = self.is_available() && !self.assigners.has_quota_refusal();
        if may_fall_back && self.assigners.next(|_| true).is_none() {
            let more = self.fallbacks.more(core, &self.ctx);
            self.assigners.add(core, now, &self.ctx, more);
        }
        let next = self.assigners.next(|_| true);
        let is_refused = self.assigners.is_refused_by_all_reachable(core);
        if let Some(node) = next.filter(|_| !is_refused) {
            return self.send(core, node, now, effects);
        }
        if is_refused || self.assigners.is_stuck() {
            let error = self.assigners.failure(NOBODY);
            self.end(core, Err(error), effects);
        }
    }

    fn restart(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<AssignDotDone>,
    ) -> Result<()> {
        let outstanding = self.assigners.outstanding().map(|(node, _)| node);
        self.doubtful.extend(outstanding);
        let replicas = self.ctx.replicas();
        self.quorum = self.ctx.quorum(Side::Write, &replicas)?;
        self.owned = replicas.all().collect();
        self.fallbacks = FallbackList::default();
        self.begin(core, now);
        self.advance(core, now, effects);
        Ok(())
    }

    fn timeout(&mut self) -> Error {
        self.assigners.timeout(NOBODY)
    }

    fn outcome(&self) -> Option<Outcome> {
        Some(if self.may_be_stored() {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        })
    }

    fn stop(&mut self, _: &mut Core, _: &mut Effects<AssignDotDone>) -> bool {
        self.assigners.restart([]);
        !std::mem::replace(&mut self.completed, true)
    }
}
