//! Put and delete in a last-write-wins bucket. The same timestamped record is sent to all replicas
//! at once, and the operation succeeds when as many have acknowledged it as its level requires.
//!
//! Every attempt sends the very same record, and merging is idempotent, so any attempt can be
//! retried at any replica. After reporting its result, the coordinator continues until every
//! reachable replica has responded or the time is up. This keeps a single refusal from leaving a
//! stale replica behind. Only `order` and `restamp` give a write a new timestamp.
//!
//! For an unreachable replica, a hint is stored on a fallback node once the write has succeeded
//! without that replica. At level `available` a hint counts as an acknowledgement (sloppy quorum),
//! so hints are stored before the write succeeds. A put's first hint waits for the other replicas,
//! which may refuse it for a quota.
//!
//! At a local level, the replicas of other regions are left to `forward`.
//!
//! A touch takes the same path to set the expiry of the version that a read found. A replica that
//! lacks that version is sent the whole record as well. A `siblings` write also takes this path,
//! once a replica has assigned its dot.

mod change;
mod confirm;
mod forward;
mod hints;
mod order;
mod restamp;

use crate::attempts::{Plan, Replica, ReplicaState, Replicas, failure_error};
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::steps::Steps;
use crate::{Attempt, Coordinator, Effect, Effects, Response, SendFailure};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, RefusalKind, Source, Written};
use annulet_protocol::record::{Expiry, Head, Kind, Origin, Record, Version};
use annulet_protocol::siblings::Dot;
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use change::Change;
use confirm::Confirmation;
use forward::Forwarding;
use hints::{Fallbacks, Missing, Offered};
use order::Order;
use restamp::Restamps;
use smallvec::SmallVec;

/// How long a closing client waits for a replica before it stores a hint.
const CLOSING_HINT_AFTER_MS: u64 = 100;
/// The same if no awaited replica has ever answered this client, as a frozen one has not.
pub const CLOSING_UNHEARD_HINT_AFTER_MS: u64 = 25;
/// The same with replicas in other regions.
const CLOSING_FAR_HINT_AFTER_MS: u64 = 500;

/// The result of a successful write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteDone {
    /// The version written; the default in a `siblings` bucket.
    pub version: Version,
    /// A newer version that a replica already held, which readers see in place of this write.
    pub superseded: Option<Version>,
    /// The number of replicas that have acknowledged so far. It is 0 if a write at `available`
    /// stored only hints, or if a touch found its value evicted.
    pub replicas: usize,
}

/// The coordinator of one put, delete or touch.
#[derive(Debug)]
pub struct WriteOperation {
    ctx: OpContext,
    change: Change,
    replicas: Replicas,
    fallbacks: Fallbacks,
    quorum: Quorum,
    /// The replicas that acknowledged. Only an injected fault adds duplicates.
    taken: SmallVec<NodeId, 5>,
    superseded: Option<Version>,
    /// Whether a message may have been applied without an acknowledgement.
    uncertain: bool,
    completed: bool,
    /// A fallback assigned the dot and holds the record as a hint.
    kept: bool,
    confirmation: Option<Confirmation>,
    /// The client is closing, so there will be no later retry.
    hurried: bool,
    restamps: Restamps,
    order: Order,
    /// `None` if the write is sent to every region.
    forwarding: Option<Forwarding>,
    /// Some replicas that it is sent to are in other regions.
    has_far_replicas: bool,
}

impl WriteOperation {
    /// A put of `value`, or a delete if that is `None`. The value expires at `expires_at_ms`.
    ///
    /// # Errors
    /// `InvalidInput` if the value is too long or the level needs more replicas than exist.
    pub fn new(
        ctx: OpContext,
        origin: Origin,
        value: Option<Bytes>,
        expires_at_ms: Option<u64>,
    ) -> Result<Self> {
        let most = ctx.view.value_bytes_max as usize;
        if let Some(value) = value.as_ref().filter(|value| value.len() > most) {
            let why = format!(
                "the value is {} bytes long: the limit is {most} bytes",
                value.len()
            );
            let error = Error::new(ErrorKind::InvalidInput, why);
            return Err(error.with_outcome(Outcome::NotApplied));
        }
        let bucket = ctx.bucket().number;
        let record = Record::seal(bucket, &ctx.key, origin, value, expires_at_ms);
        Self::of(ctx, Change::Record(record), 0)
    }

    /// Makes the write keep its timestamp, and so lose to any higher version, as a
    /// [fill](super::fill) must.
    #[must_use]
    pub fn without_restamps(mut self) -> Self {
        self.restamps.is_disabled = true;
        self
    }

    /// A touch that sets `expiry` on the record of `head`. Attempts are numbered from `round`.
    ///
    /// # Errors
    /// As those of [`WriteOperation::new`].
    pub(super) fn touch(ctx: OpContext, head: Head, expiry: Expiry, round: u16) -> Result<Self> {
        let head = Head {
            expiry: Some(expiry),
            ..head
        };
        Self::of(ctx, Change::touch(head), round)
    }

    /// A merge of a checksummed `siblings` record into every replica. Attempts are numbered from
    /// `round`.
    ///
    /// # Errors
    /// As those of [`WriteOperation::new`].
    pub(crate) fn merge(ctx: OpContext, record: Bytes, round: u16) -> Result<Self> {
        Self::of(ctx, Change::Merge(record), round)
    }

    /// Replaces `start` for a record that `assigner` has already stored. If `assigner` is a
    /// fallback, the write is already complete and replicates in the background. Otherwise it is
    /// told once every replica has the dot `listed`.
    pub(crate) fn start_replication(
        &mut self,
        core: &mut Core,
        now: Now,
        assigner: NodeId,
        listed: Option<Dot>,
    ) -> Effects<WriteDone> {
        let mut effects = Effects::new();
        self.uncertain = true;
        if self.replicas.has(assigner) {
            self.replicas.set(assigner, ReplicaState::Done);
            self.taken.push(assigner);
            self.confirmation = listed.map(Confirmation::Due);
        } else {
            (self.kept, self.completed) = (true, true);
            self.replicas.complete();
        }
        self.send_all(core, now, &mut effects);
        self.conclude(core, now, &mut effects);
        effects
    }

    /// The expiry that is being written.
    pub(super) fn expiry(&self) -> Option<Expiry> {
        self.change.head().and_then(|head| head.expiry)
    }

    fn of(ctx: OpContext, change: Change, round: u16) -> Result<Self> {
        let refuse = |error: Error| error.with_outcome(Outcome::NotApplied);
        let mode = match change {
            Change::Record(_) | Change::Touch(_) => Mode::Lww,
            Change::Merge(_) => Mode::Siblings,
        };
        ctx.expect(mode, "this write").map_err(refuse)?;
        let replicas = ctx.replicas();
        let quorum = ctx.quorum(Side::Write, &replicas).map_err(refuse)?;
        Ok(Self {
            replicas: Replicas::new(replicas.all()).from_round(round),
            fallbacks: Fallbacks::default(),
            quorum,
            ctx,
            change,
            taken: SmallVec::new(),
            superseded: None,
            uncertain: false,
            completed: false,
            kept: false,
            confirmation: None,
            hurried: false,
            restamps: Restamps::default(),
            order: Order::default(),
            forwarding: None,
            has_far_replicas: false,
        })
    }

    fn send_all(&mut self, core: &Core, now: Now, effects: &mut Effects<WriteDone>) {
        self.choose_route(core, now);
        let plan = if self.is_available() {
            Plan::AVAILABLE
        } else {
            Plan::WRITE
        };
        let plan = plan.sending(self.change.value_bytes());
        self.replicas.set_plan(core, now, &self.ctx, plan);
        self.send_to_idle(now, effects);
    }

    fn send_to_idle(&mut self, now: Now, effects: &mut Effects<WriteDone>) {
        while let Some(node) = self.replicas.next(|node| !self.change.is_lacking(node)) {
            self.send(node, now, effects);
        }
        self.send_to_lacking(now, effects);
    }

    fn send(&mut self, node: NodeId, now: Now, effects: &mut Effects<WriteDone>) {
        let attempt = self.replicas.sent(node, now.mono_ms);
        let mut operation = self.change.operation(&self.ctx, node);
        operation.set_forward(self.is_forwarder(node));
        self.push(node, attempt, operation, now, effects);
    }

    fn push(
        &self,
        node: NodeId,
        attempt: Attempt,
        operation: Operation,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) {
        let send = self.ctx.send(node, attempt, now, operation);
        effects.push(Effect::Send(send));
    }

    /// Stores hints for the replicas that are unavailable.
    fn leave_hints(&mut self, core: &mut Core, now: Now, effects: &mut Effects<WriteDone>) {
        let failed = self.completed && !self.is_stored();
        let early = self.is_available() || fault!(core, HintsCounted);
        let kept = !matches!(self.change, Change::Touch(_));
        if !kept || failed || !self.completed && !early || self.may_exceed_quota() {
            return;
        }
        let missing: Missing = self
            .replicas
            .missing(!self.completed || self.hurried)
            .collect();
        for replica in missing {
            if self.fallbacks.covers(replica) {
                continue;
            }
            let record = match self.change.value_bytes() {
                _ if self.lacks_first_copy() => Offered::Alone,
                0 => Offered::Delete,
                _ => Offered::Value,
            };
            let replicas = &self.replicas;
            let holder = self
                .fallbacks
                .choose(core, now, &self.ctx, replicas, replica, record);
            if let Some(holder) = holder {
                core.counts.hints += 1;
                self.send_hint(holder, replica, now, effects);
            }
        }
    }

    /// Whether a replica has refused this put for a quota, or still may, and no node has stored it.
    fn may_exceed_quota(&self) -> bool {
        let is_put = matches!(&self.change, Change::Record(one) if one.head.kind == Kind::Value);
        let may_refuse = |one: &Replica| one.tries == 1 && self.replicas.is_prompt(one.node);
        is_put
            && self.lacks_first_copy()
            && (self.replicas.has_quota_refusal() || self.replicas.iter().any(may_refuse))
    }

    fn send_hint(
        &mut self,
        holder: NodeId,
        replica: NodeId,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) {
        // Until some node has the record, any fallback may end up with the only copy, and this
        // client may exit. Each hint therefore names all replicas.
        let alone = self.lacks_first_copy();
        let others = self.replicas.nodes();
        let others = others.filter(|other| alone && *other != replica && *other != holder);
        let replicas = std::iter::once(replica).chain(others).collect();
        // Once a replica has accepted the timestamp, it needs no further check.
        let source = if self.taken.is_empty() {
            Source::FirstHand
        } else {
            Source::Repair
        };
        let attempt = self.replicas.name();
        self.fallbacks.asked(holder, attempt, replica);
        self.restamps.may_be_readable = true;
        if let Some(hint) = self.change.hint(&self.ctx, replicas, source) {
            self.push(holder, attempt, hint, now, effects);
        }
    }

    fn handle_hint_response(
        &mut self,
        core: &mut Core,
        now: Now,
        holder: NodeId,
        response: Response,
    ) {
        match response {
            Ok(Answer::Written(_)) => self.fallbacks.holds(holder),
            Ok(Answer::Refused(refusal)) => {
                if refusal.kind == RefusalKind::Full {
                    core.peers.record_full(holder, now.mono_ms);
                    self.fallbacks.record_full(holder);
                } else {
                    self.fallbacks.failed(holder);
                }
                self.replicas.record_refusal(holder, &refusal);
            }
            Ok(_) => {
                self.uncertain = true;
                self.fallbacks.failed(holder);
            }
            Err(failure) => {
                self.uncertain |= may_have_arrived(&failure);
                self.fallbacks.failed(holder);
                self.replicas.record_error(failure_error(holder, &failure));
            }
        }
    }

    fn is_available(&self) -> bool {
        self.ctx.level == Level::Available
    }

    /// Whether any node has stored the record, so that it will eventually reach all replicas.
    fn is_stored(&self) -> bool {
        !self.taken.is_empty() || self.fallbacks.any_holds() || self.kept
    }

    /// Whether a node may have stored the record, or still may.
    fn may_be_stored(&self) -> bool {
        self.uncertain
            || self.is_stored()
            || self.replicas.any_in_flight()
            || self.fallbacks.any_asked()
    }

    /// Whether this is a write at `available` that no node is known to have stored.
    fn lacks_first_copy(&self) -> bool {
        self.is_available() && !self.is_stored()
    }

    fn take(&mut self, core: &mut Core, now: Now, node: NodeId, written: Written) {
        self.replicas.set(node, ReplicaState::Done);
        if self.record_forwarded(node) {
            return;
        }
        self.taken.push(node);
        self.restamps.may_be_readable |= written.superseded.is_none();
        if let Some(version) = written.superseded {
            core.clock.observe(self.ctx.key_id, version.stamp, now);
            self.superseded = self.superseded.max(Some(version));
            self.order.superseded.push((node, written));
        }
    }

    /// Completes the operation once it is decided.
    fn conclude(&mut self, core: &mut Core, now: Now, effects: &mut Effects<WriteDone>) {
        if self.completed {
            return;
        }
        self.order.wake_ms = None;
        self.ensure_forwarder(core, now, effects);
        let taken = &self.taken;
        let met = if fault!(core, DuplicateCounted) {
            taken.len() >= self.quorum.missing(|_| false)
        } else {
            self.quorum.is_met(|node| {
                taken.contains(&node)
                    || fault!(core, HintsCounted) && self.fallbacks.holds_for(node)
            })
        };
        if met || self.is_available() && self.fallbacks.any_holds() {
            if !self.is_forwarded() || self.ensure_order(core, now, effects) {
                return;
            }
            self.record_result(core, true);
            self.replicas.complete();
            self.restamps.lookup = None;
            let version = self
                .change
                .head()
                .map(|head| head.version)
                .unwrap_or_default();
            effects.push(Effect::Complete(Ok(WriteDone {
                version,
                superseded: self.superseded,
                replicas: self.taken.len(),
            })));
            return;
        }
        if self.is_touch_evicted() {
            return self.end(core, Ok(WriteDone::default()), effects);
        }
        let lost = |node| self.replicas.is(node, |state| state == ReplicaState::Lost);
        // An outstanding reply may still turn `unknown` into `not_applied`.
        let is_over = !self.quorum.is_possible(lost) && !self.replicas.any_in_flight();
        if (is_over || self.replicas.is_refused()) && !self.fallbacks.any_asked() {
            let error = self.ctx.advise(self.replicas.failure(TOO_FEW));
            self.end(core, Err(error), effects);
        }
    }

    /// Notes that the write has its result, or was cancelled.
    fn record_result(&mut self, core: &mut Core, has_succeeded: bool) {
        self.completed = true;
        self.order.wake_ms = None;
        if self.is_own_write() {
            let own_writes = &mut core.clock.own_writes;
            own_writes.end(self.ctx.key_id, self.ctx.op.sequence, has_succeeded);
        }
    }
}

const TOO_FEW: &str = "too few replicas acknowledged the write";

/// Whether a message without an answer may have been acted upon.
pub(crate) fn may_have_arrived(failure: &SendFailure) -> bool {
    match failure {
        SendFailure::NotSent(_) => false,
        SendFailure::Unanswered(_) => true,
        // An internal error may have occurred after the request was applied.
        SendFailure::Rejected(error, _) => error.kind() == ErrorKind::Internal,
    }
}

impl Steps for WriteOperation {
    type Done = WriteDone;

    fn common(&self) -> (&OpContext, &Replicas) {
        (&self.ctx, &self.replicas)
    }

    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum) {
        (&mut self.ctx, &mut self.replicas, &self.quorum)
    }

    fn is_over(&self) -> bool {
        self.completed && self.replicas.is_stuck() && !self.has_other_requests()
    }

    fn ask(&mut self, core: &mut Core, now: Now, effects: &mut Effects<WriteDone>) -> Result<()> {
        let class = self.change.class();
        core.admit(now, &self.ctx, class, &self.quorum, self.replicas.nodes())?;
        let (key_id, sequence) = (self.ctx.key_id, self.ctx.op.sequence);
        let own_writes = &mut core.clock.own_writes;
        if self.is_own_write() && own_writes.send(key_id, sequence, self.ctx.deadline_ms) {
            self.take_new_stamp(core, now);
        }
        self.send_all(core, now, effects);
        Ok(())
    }

    /// Takes the responses to hints, a lookup, a confirmation and the fetch of a touch.
    fn intercept(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        response: Response,
    ) -> Option<Response> {
        let (node, attempt) = from;
        let is_expected = self.replicas.expects(node, attempt);
        match response {
            _ if self.fallbacks.expects(node, attempt) => {
                self.handle_hint_response(core, now, node, response)
            }
            _ if self.restamps.awaits(from) => self.take_lookup(core, now, from, &response),
            _ if self.confirming() == Some(from) => self.confirmation = None,
            _ if is_expected && self.is_asked(node) => self.take_record(node, response),
            Ok(Answer::Written(written)) if fault!(core, DuplicateCounted) => {
                self.take(core, now, node, written)
            }
            _ => return Some(response),
        }
        None
    }

    fn receive(
        &mut self,
        core: &mut Core,
        now: Now,
        node: NodeId,
        response: Response,
        effects: &mut Effects<WriteDone>,
    ) {
        match response {
            Ok(Answer::Written(written)) => self.take(core, now, node, written),
            Ok(Answer::Lacking(_)) => self.record_lacking(node),
            Ok(Answer::Refused(refusal)) => {
                if let Some(closed) = refusal.closed.filter(|closed| self.is_below(*closed)) {
                    self.restamp(core, now, closed, effects);
                }
            }
            Ok(other) => {
                self.uncertain = true;
                let name = other.name();
                let why = format!("node {node} sent an unexpected response to a write: {name}");
                self.replicas
                    .lose(node, Error::new(ErrorKind::Internal, why));
            }
            Err(failure) => {
                self.uncertain |= may_have_arrived(&failure) && !fault!(core, OutcomeGuessed);
            }
        }
    }

    /// At `available`, hints can decide the write. At other levels, they follow its success.
    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<WriteDone>) {
        self.send_to_idle(now, effects);
        self.leave_hints(core, now, effects);
        if !self.completed {
            self.conclude(core, now, effects);
            self.leave_hints(core, now, effects);
        }
        self.confirm(now, effects);
    }

    fn restart(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) -> Result<()> {
        self.uncertain = self.may_be_stored();
        self.fallbacks = Fallbacks::default();
        (self.confirmation, self.restamps.lookup) = (None, None);
        self.change.restart();
        self.order = Order::default();
        // All acknowledgements of a quorum must come from one epoch.
        if !fault!(core, EpochsMixed) {
            self.taken.clear();
        }
        let replicas = self.ctx.replicas();
        self.replicas.restart(replicas.all());
        self.quorum = self.ctx.quorum(Side::Write, &replicas)?;
        self.send_all(core, now, effects);
        Ok(())
    }

    fn own_wake_ms(&self) -> Option<u64> {
        // A lookup does not matter while the write waits for something else.
        let ordering = self.order.wake_ms.or(self.restamps.next_wake_ms());
        ordering.into_iter().chain(self.forwarder_wake_ms()).min()
    }

    fn has_other_requests(&self) -> bool {
        self.fallbacks.any_asked() || self.restamps.lookup.is_some() || self.confirming().is_some()
    }

    fn awaits_other(&self, from: (NodeId, Attempt)) -> bool {
        self.fallbacks.expects(from.0, from.1)
            || self.restamps.awaits(from)
            || self.confirming() == Some(from)
    }

    fn close(&mut self, core: &mut Core, now: Now) -> Effects<WriteDone> {
        let mut effects = Effects::new();
        self.hurried = true;
        if self.completed && now.mono_ms < self.ctx.deadline_ms {
            let is_unheard = |(node, _)| !core.peers.has_answered(node);
            let patience_ms = if self.has_far_replicas {
                CLOSING_FAR_HINT_AFTER_MS
            } else if self.replicas.outstanding().all(is_unheard) {
                CLOSING_UNHEARD_HINT_AFTER_MS
            } else {
                CLOSING_HINT_AFTER_MS
            };
            self.replicas.hurry(Some(patience_ms));
            return self.handle_timer(core, now);
        }
        self.leave_hints(core, now, &mut effects);
        effects
    }

    fn timeout(&mut self) -> Error {
        self.ctx.advise(self.replicas.timeout(TOO_FEW))
    }

    fn outcome(&self) -> Option<Outcome> {
        Some(if self.may_be_stored() {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        })
    }

    fn stop(&mut self, core: &mut Core, _: &mut Effects<WriteDone>) -> bool {
        self.replicas.restart([]);
        self.fallbacks = Fallbacks::default();
        (self.confirmation, self.restamps.lookup) = (None, None);
        let is_open = !self.completed;
        if is_open {
            self.record_result(core, false);
        }
        is_open
    }
}

#[cfg(test)]
mod tests;
