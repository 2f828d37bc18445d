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
use crate::{Attempt, Coordinator, Effect, Effects, Response};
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
            self.fail(error, effects);
        }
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

    /// Dates the put after a node's future `closed` mark, and asks that node again.
    /// The date is part of the op id, so the put fails instead if it may already be stored.
    fn restamp(&mut self, node: NodeId, closed: Stamp, effects: &mut Effects<AssignDotDone>) {
        let mut op = self.write.op;
        let may_be_stored = !self.doubtful.is_empty() || self.assigners.any_in_flight();
        if may_be_stored || op.first_sent_ms > closed.millis() {
            let error = self.assigners.failure(NOBODY);
            return self.fail(error, effects);
        }
        op.first_sent_ms = closed.millis() + 1;
        let bucket = self.ctx.bucket().number;
        let value = self.write.value.clone();
        self.write = Write::seal(bucket, &self.ctx.key, op, value, self.write.expires_at_ms);
        self.assigners.set(node, ReplicaState::Idle);
    }

    /// Whether a request to another node is in flight.
    fn is_in_flight_elsewhere(&self, node: NodeId) -> bool {
        let outstanding = self.assigners.outstanding();
        outstanding.into_iter().any(|(other, _)| other != node)
    }

    fn take(&mut self, node: NodeId, assigned: &DotAssigned, effects: &mut Effects<AssignDotDone>) {
        let bucket = self.ctx.bucket().number;
        let key = &self.ctx.key;
        self.assigners.set(node, ReplicaState::Done);
        let record = match Siblings::unseal(bucket, key, &assigned.record) {
            Ok(record) => record,
            Err(error) => {
                self.doubtful.push(node);
                let why = format!("node {node} responded to a put with a corrupt record: {error}");
                return self
                    .assigners
                    .lose(node, Error::new(ErrorKind::Internal, why));
            }
        };
        let record = record.with_value(&self.write.op, self.write.value.clone());
        self.completed = true;
        let assigner = node;
        let op = self.write.op;
        effects.push(Effect::Complete(Ok(AssignDotDone {
            assigner,
            op,
            record,
            is_listed: !assigned.unlisted,
        })));
        // Any other node that was asked stores the same sibling and replicates it itself.
        self.assigners.restart([]);
    }

    fn fail(&mut self, error: Error, effects: &mut Effects<AssignDotDone>) {
        if self.completed {
            return;
        }
        self.completed = true;
        let unknown = !self.doubtful.is_empty() || self.assigners.any_in_flight();
        self.assigners.restart([]);
        let outcome = if unknown {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        };
        effects.push(Effect::Complete(Err(error.with_outcome(outcome))));
    }
}

impl Coordinator for AssignDotOperation {
    type Done = AssignDotDone;

    fn next_wake_ms(&self) -> Option<u64> {
        if self.is_finished() {
            return None;
        }
        let soonest = self.assigners.next_wake_ms();
        Some(soonest.unwrap_or(u64::MAX).min(self.ctx.deadline_ms))
    }

    fn is_finished(&self) -> bool {
        self.completed
    }

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<AssignDotDone> {
        let mut effects = Effects::new();
        let class = Class::of_value(self.write.value.len());
        if let Err(error) = core.admit(
            now,
            &self.ctx,
            class,
            &self.quorum,
            self.owned.iter().copied(),
        ) {
            self.fail(error, &mut effects);
            return effects;
        }
        self.begin(core, now);
        self.advance(core, now, &mut effects);
        effects
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<AssignDotDone> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if self.completed || !self.assigners.expects(node, attempt) {
            return effects;
        }
        effects.extend(self.assigners.handle_failure(
            core,
            now,
            &self.ctx,
            (node, epoch),
            &response,
        ));
        match response {
            Ok(Answer::DotAssigned(assigned)) => self.take(node, &assigned, &mut effects),
            Ok(Answer::Refused(refusal)) => {
                if let Some(closed) = refusal.closed {
                    self.restamp(node, closed, &mut effects);
                }
                if refusal.kind == RefusalKind::Conflict {
                    // The other replicas would refuse too, now or soon.
                    let error = self.assigners.failure(NOBODY);
                    self.fail(error, &mut effects);
                }
            }
            Ok(other) => {
                self.doubtful.push(node);
                let why = format!(
                    "node {node} sent an unexpected response to a put: {}",
                    other.name()
                );
                self.assigners
                    .lose(node, Error::new(ErrorKind::Internal, why));
            }
            Err(failure) => {
                if may_have_arrived(&failure) && !fault!(core, OutcomeGuessed) {
                    self.doubtful.push(node);
                }
            }
        }
        self.advance(core, now, &mut effects);
        effects
    }

    fn handle_view(
        &mut self,
        core: &mut Core,
        now: Now,
        view: &Arc<View>,
    ) -> Effects<AssignDotDone> {
        let mut effects = Effects::new();
        let epoch = self.ctx.view.ordinal();
        if view.ordinal() <= epoch || self.completed {
            return effects;
        }
        if !self.assigners.want_view(epoch) && self.ctx.goes_on_under(view, core.home()) {
            return effects;
        }
        let outstanding = self.assigners.outstanding().map(|(node, _)| node);
        self.doubtful.extend(outstanding);
        if !self.ctx.move_to(view, core.home()) {
            self.fail(self.ctx.bucket_deleted(), &mut effects);
            return effects;
        }
        let replicas = self.ctx.replicas();
        match self.ctx.quorum(Side::Write, &replicas) {
            Ok(quorum) => self.quorum = quorum,
            Err(error) => {
                self.fail(error, &mut effects);
                return effects;
            }
        }
        self.owned = replicas.all().collect();
        self.fallbacks = FallbackList::default();
        self.begin(core, now);
        self.advance(core, now, &mut effects);
        effects
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<AssignDotDone> {
        let mut effects = Effects::new();
        if self.completed {
            return effects;
        }
        if now.mono_ms >= self.ctx.deadline_ms {
            let error = self.assigners.timeout(NOBODY);
            self.fail(error, &mut effects);
            return effects;
        }
        self.assigners.handle_timer(core, now, &self.quorum);
        self.advance(core, now, &mut effects);
        effects
    }

    fn is_idle(&self) -> bool {
        !self.assigners.any_in_flight()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        !self.completed && self.assigners.expects(node, attempt)
    }

    fn cancel(&mut self, _: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.completed = true;
        self.assigners.restart([]);
        Vec::new()
    }
}
