//! Chooses the replicas of an operation, waits for them and retries them, in every mode.
//!
//! An operation [begins](Replicas::begin) each phase with a [`Plan`]. After each event it sends to
//! the [next](Replicas::next) replica whose reply it wants, until none is left. A replica that is
//! slow no longer [counts](Replicas::counts), so the operation asks another or stores a hint.
//!
//! # Layout
//! - this file: the state of each replica, and its responses
//! - `plan`, `timers`: how long a request waits, and what happens then
//! - `failures`, `refusals`: what a failure means, and when refusals decide an operation
//! - `fallbacks`: the nodes that stand in for replicas

mod failures;
mod fallbacks;
mod plan;
mod refusals;
mod timers;

pub(crate) use failures::failure_error;
pub(crate) use fallbacks::{FALLBACKS_FIRST, FallbackList};
pub use plan::{Plan, READ_OVERDUE_MS, WRITE_OVERDUE_MS};
pub(crate) use plan::{Waits, late_us, travel_ms};

use super::client::{Core, Now, OpContext};
use super::policy::retry::{TRIES_MAX, backoff_ms};
use super::{Attempt, Effect, Effects, Response, SendFailure};
use crate::error::{Error, ErrorKind, Reason};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Refusal, RefusalKind};
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Quorum;
use failures::{Verdict, evaluate_failure, evaluate_refusal};
use failures::{is_transient, is_unavailable, refusal_error};
use refusals::Scope;
use smallvec::SmallVec;

/// The state of an operation's request to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// Not asked yet.
    Idle,
    /// Awaiting a reply.
    InFlight {
        /// The message.
        attempt: Attempt,
        /// The send time, or the expected end of a large reply that has started to arrive.
        since_ms: u64,
        /// Late enough to ask another replica instead. Its reply still counts.
        slow: bool,
        /// So late that the node may be down.
        overdue: bool,
    },
    /// Backing off before a retry.
    Waiting {
        /// Monotonic milliseconds.
        until_ms: u64,
    },
    /// Succeeded.
    Done,
    /// Failed, and will not be retried.
    Lost,
}

/// One replica of the key, with its request state and retry count.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The replica's node.
    pub node: NodeId,
    /// The state of its request.
    pub state: ReplicaState,
    /// Messages sent to it.
    pub tries: u32,
    /// Its last attempt failed because it was unreachable or temporarily unable to serve.
    pub absent: bool,
    /// Its last reply said that it is recovering from a crash.
    pub is_recovering: bool,
    /// Its last attempt got no reply.
    is_unreachable: bool,
    /// Set if its last attempt got a definite refusal.
    refused: Option<Scope>,
    /// The node was down when the phase began.
    pub(crate) was_down: bool,
    pub(crate) waits: Waits,
}

impl Replica {
    fn new(node: NodeId) -> Self {
        Self {
            node,
            state: ReplicaState::Idle,
            tries: 0,
            absent: false,
            is_recovering: false,
            is_unreachable: false,
            refused: None,
            was_down: false,
            waits: Waits::default(),
        }
    }
}

/// The replicas of one operation under one view.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    /// In the order to ask them.
    list: SmallVec<Replica, 3>,
    plan: Plan,
    /// The phase has not used its one chance to hedge.
    may_hedge: bool,
    /// See [`Replicas::hurry`].
    patience_ms: Option<u64>,
    /// The latency probe, which the operation does not wait for.
    probe: Option<(NodeId, Attempt)>,
    /// See [`Replicas::complete`].
    is_complete: bool,
    round: u16,
    messages: u32,
    /// The most recent replica error.
    error: Option<Error>,
    /// A refusal at a quota, which explains a failure better than any later error.
    quota: Option<Box<Error>>,
    /// A refusal at a full disk, which a later error must not hide.
    full: Option<Box<Error>>,
    /// The highest epoch for which a view was requested.
    wanted_epoch: u64,
    /// The operation was refused, and only replicas that are known to be down have yet to reply.
    is_refusing: bool,
}

impl Replicas {
    /// Starts with all replicas idle, in the given order.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            list: nodes.into_iter().map(Replica::new).collect(),
            ..Self::default()
        }
    }

    /// Numbers attempts from this round, to tell apart two phases of one operation.
    pub fn from_round(mut self, round: u16) -> Self {
        self.round = round;
        self
    }

    /// Starts a phase with these replicas, in this order.
    pub fn begin(
        &mut self,
        core: &Core,
        now: Now,
        ctx: &OpContext,
        plan: Plan,
        nodes: impl IntoIterator<Item = NodeId>,
    ) {
        self.restart(nodes);
        self.set_plan(core, now, ctx, plan);
    }

    /// Sets the times of the replicas that have not been asked.
    pub fn set_plan(&mut self, core: &Core, now: Now, ctx: &OpContext, plan: Plan) {
        self.plan = plan;
        self.may_hedge = !self.is_complete;
        for replica in self.list.iter_mut().filter(|replica| replica.tries == 0) {
            replica.was_down = core.peers.is_down(replica.node);
            replica.waits = plan.waits(core, now, ctx, replica.node);
        }
    }

    /// Appends idle nodes, unless they are tracked.
    pub fn add(
        &mut self,
        core: &Core,
        now: Now,
        ctx: &OpContext,
        nodes: impl IntoIterator<Item = NodeId>,
    ) {
        for node in nodes {
            if !self.has(node) {
                self.list.push(Replica {
                    was_down: core.peers.is_down(node),
                    waits: self.plan.waits(core, now, ctx, node),
                    ..Replica::new(node)
                });
            }
        }
    }

    /// Sorts the replicas by their [rank](Core::rank) for the plan.
    pub fn rank(&mut self, core: &Core, now: Now, ctx: &OpContext, quorum: &Quorum) {
        let mut order: Nodes = self.nodes().collect();
        core.rank(self.plan.side, &ctx.op, quorum, &mut order, now);
        let place = |replica: &Replica| order.iter().position(|node| *node == replica.node);
        self.list.sort_by_key(place);
    }

    /// Puts this replica first, whatever its rank.
    pub fn prefer(&mut self, node: Option<NodeId>) {
        if let Some(node) = node {
            self.list.sort_by_key(|replica| replica.node != node);
        }
    }

    /// The first idle replica whose reply is wanted.
    pub fn next(&self, wants: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let idle = self.iter().filter(|one| one.state == ReplicaState::Idle);
        idle.map(|replica| replica.node).find(|node| wants(*node))
    }

    /// Whether a node has replied, or is in flight and not slow.
    pub fn counts(&self, node: NodeId) -> bool {
        self.is_done(node) || self.is_prompt(node)
    }

    /// Whether a request to a node is in flight and not slow.
    pub fn is_prompt(&self, node: NodeId) -> bool {
        self.is(node, |state| {
            matches!(state, ReplicaState::InFlight { slow: false, .. })
        })
    }

    /// Whether a node has failed or is slow.
    pub fn is_missing(&self, node: NodeId) -> bool {
        self.is(node, |state| state != ReplicaState::Idle) && !self.counts(node)
    }

    /// Whether any replica [counts](Self::counts).
    pub fn any_counts(&self) -> bool {
        self.nodes().any(|node| self.counts(node))
    }

    /// A replica that was not asked and is due for a probe, and the id of that message.
    pub fn probe(&mut self, core: &mut Core, now: Now) -> Option<(NodeId, Attempt)> {
        let is_asked = |node| !self.is(node, |state| state == ReplicaState::Idle);
        let node = core.take_probe(self.nodes(), is_asked, now)?;
        self.probe = Some((node, self.name()));
        self.probe
    }

    /// Whether this message is the probe. It is sent even after the operation has ended.
    pub fn is_probe(&self, node: NodeId, attempt: Attempt) -> bool {
        self.probe == Some((node, attempt))
    }

    /// Notes that the operation has its result, so that unreachable replicas are given up.
    pub fn complete(&mut self) {
        self.is_complete = true;
        self.may_hedge = false;
        for replica in &mut self.list {
            // A single failure may only mean that an idle connection had closed.
            let is_down = replica.is_unreachable && (replica.was_down || replica.tries > 1);
            if is_down && matches!(replica.state, ReplicaState::Waiting { .. }) {
                replica.state = ReplicaState::Lost;
            }
        }
    }

    /// Drops replicas that have not been asked.
    pub fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.list.retain(|replica| keeps(replica.node));
    }

    /// Starts over with these replicas. Replies to earlier messages are ignored.
    pub fn restart(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.list.clear();
        self.list.extend(nodes.into_iter().map(Replica::new));
        self.round = self.round.wrapping_add(u16::from(self.messages > 0));
        self.patience_ms = None;
        self.is_refusing = false;
    }

    /// Allocates an attempt id.
    pub fn name(&mut self) -> Attempt {
        self.messages += 1;
        Attempt {
            round: self.round,
            part: 0,
            number: self.messages,
        }
    }

    /// Marks a replica as in flight, and returns the attempt id.
    pub fn sent(&mut self, node: NodeId, now_ms: u64) -> Attempt {
        let attempt = self.name();
        self.is_refusing = false;
        if let Some(replica) = self.get_mut(node) {
            replica.tries += 1;
            replica.refused = None;
            replica.state = ReplicaState::InFlight {
                attempt,
                since_ms: now_ms,
                slow: false,
                overdue: false,
            };
        }
        attempt
    }

    /// Makes a replica that has answered idle, for a request that is no retry.
    pub fn ask_again(&mut self, node: NodeId) {
        if let Some(replica) = self.get_mut(node) {
            replica.state = ReplicaState::Idle;
            replica.tries = 0;
        }
    }

    /// Sets a replica's state.
    pub fn set(&mut self, node: NodeId, state: ReplicaState) {
        if let Some(replica) = self.get_mut(node) {
            replica.state = state;
        }
    }

    /// Handles a response if it is a refusal or a failure, and may ask for a newer view. `from` is
    /// the node and its epoch. Other answers are left to the operation.
    pub fn handle_failure<T>(
        &mut self,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        from: (NodeId, Option<u64>),
        response: &Response,
    ) -> Option<Effect<T>> {
        let (node, epoch) = from;
        match response {
            Ok(Answer::Refused(refusal)) => {
                let newer = self.refused(core, now, ctx, node, refusal, epoch.unwrap_or(0));
                return newer.map(Effect::NeedView);
            }
            Err(failure) => self.unanswered(core, now, ctx, node, failure),
            Ok(_) => {}
        }
        None
    }

    /// Returns the epoch of the view to fetch, if a newer one is needed and not yet requested.
    fn refused(
        &mut self,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        node: NodeId,
        refusal: &Refusal,
        epoch: u64,
    ) -> Option<u64> {
        self.record_refusal(node, refusal);
        if let Some(replica) = self.get_mut(node) {
            replica.absent = is_transient(refusal.kind);
            replica.is_recovering = refusal.recovering;
            replica.is_unreachable = false;
            replica.refused = Scope::of_refusal(refusal.kind);
        }
        if refusal.kind == RefusalKind::Overloaded {
            core.hedging.record_overload(now.mono_ms);
        }
        let newer = epoch > ctx.view.ordinal();
        let verdict = match evaluate_refusal(refusal) {
            // Refreshing cannot help unless the node has a newer view.
            Verdict::Refresh if !newer => Verdict::Lost,
            verdict => verdict,
        };
        self.failed(core, now, ctx, node, verdict, true);
        let wanted = verdict == Verdict::Refresh && epoch > self.wanted_epoch;
        wanted.then(|| {
            self.wanted_epoch = epoch;
            epoch
        })
    }

    fn unanswered(
        &mut self,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        node: NodeId,
        failure: &SendFailure,
    ) {
        if let Some(replica) = self.get_mut(node) {
            replica.absent = is_unavailable(failure);
            replica.is_recovering = false;
            replica.is_unreachable = !matches!(failure, SendFailure::Rejected(..));
            replica.refused = Scope::of_failure(failure);
        }
        let is_silent = !matches!(failure, SendFailure::Rejected(..));
        let keeps_error = self.is_refusal_the_cause() || is_silent && self.reason().is_some();
        if !keeps_error {
            self.error = Some(failure_error(node, failure));
        }
        if matches!(failure, SendFailure::Rejected(e, _) if e.kind() == ErrorKind::Overloaded) {
            core.hedging.record_overload(now.mono_ms);
        }
        // An unsent message loads no node, and reconnects have their own limits.
        let was_sent = !matches!(failure, SendFailure::NotSent(_));
        self.failed(core, now, ctx, node, evaluate_failure(failure), was_sent);
    }

    /// Gives up on a replica.
    pub fn lose(&mut self, node: NodeId, error: Error) {
        self.error = Some(error);
        self.set(node, ReplicaState::Lost);
    }

    /// The error of a failed operation. `what` describes the unmet requirement, such as a quorum.
    pub fn failure(&mut self, what: &str) -> Error {
        match (self.quota.take(), self.error.take()) {
            // The missing quorum is only a symptom of the missing permission, or of the quota.
            (_, Some(error)) if error.kind() == ErrorKind::Unauthorized => error.without_outcome(),
            (Some(quota), _) => *quota,
            (None, other) if let Some(full) = self.full.take() => {
                let other = other.filter(|error| error.reason() != full.reason());
                let other = other.map(|error| format!("; {}", error.message()));
                let other = other.unwrap_or_default();
                let why = format!("{what}: {}{other}{}", full.message(), self.recovery());
                full.with_message(why)
            }
            (None, Some(error)) => {
                let why = format!("{what}: {}{}", error.message(), self.recovery());
                error.without_outcome().with_message(why)
            }
            (None, None) => match self.recovery() {
                none if none.is_empty() => Error::new(
                    ErrorKind::Unavailable,
                    format!("{what}: no replica responded"),
                ),
                recovery => Error::new(ErrorKind::Unavailable, format!("{what}{recovery}")),
            },
        }
    }

    /// The error at the deadline. It is the replicas' error if none is still in flight or one has
    /// refused at its quota or for a full disk, and otherwise a timeout.
    pub fn timeout(&mut self, what: &str) -> Error {
        let has_reason = self.error.is_some() || self.recovering().next().is_some();
        if self.is_over_quota() || self.full.is_some() || has_reason && !self.any_in_flight() {
            return self.failure(what);
        }
        let reason = self.reason().map(|error| format!(": {}", error.message()));
        let reason = reason.unwrap_or_default();
        let why = format!("{what} before the deadline{reason}{}", self.recovery());
        Error::new(ErrorKind::Timeout, why)
    }

    /// Whether a node has refused the operation at its quota.
    pub fn is_over_quota(&self) -> bool {
        self.quota.is_some()
    }

    /// Forgets the refusals at a quota, which no longer apply.
    pub fn forget_quota(&mut self) {
        self.quota = None;
    }

    /// The replicas that have refused because they are recovering from a crash.
    pub fn recovering(&self) -> impl Iterator<Item = NodeId> + '_ {
        let refuses =
            |replica: &&Replica| replica.is_recovering && replica.state != ReplicaState::Done;
        self.list.iter().filter(refuses).map(|replica| replica.node)
    }

    /// The end of an error message, if a replica is recovering.
    fn recovery(&self) -> String {
        let clause = |node| {
            format!(
                "; node {node} is recovering from a crash, which needs the other replicas: start \
                 any that are down"
            )
        };
        self.recovering().next().map(clause).unwrap_or_default()
    }

    /// Stops retrying a recovering replica and the unreachable ones that its recovery waits for.
    fn abandon_blocked_recovery(&mut self) {
        let is_down = |replica: &Replica| {
            let has_failed = matches!(
                replica.state,
                ReplicaState::Waiting { .. } | ReplicaState::Lost
            );
            has_failed && replica.is_unreachable && replica.tries > 1
        };
        if self.recovering().next().is_none() || !self.list.iter().any(is_down) {
            return;
        }
        for replica in &mut self.list {
            let is_waiting = matches!(replica.state, ReplicaState::Waiting { .. });
            if is_waiting && replica.is_recovering || is_down(replica) {
                replica.state = ReplicaState::Lost;
            }
        }
    }

    /// Schedules a retry if the verdict, the attempt limit and the retry budget allow it. Unsent
    /// messages do not use the budget.
    fn failed(
        &mut self,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        node: NodeId,
        verdict: Verdict,
        was_sent: bool,
    ) {
        // A new replica needs the current ones to get ready, so an outage ends the wait for it.
        let awaits = matches!(verdict, Verdict::Await(_))
            && self.list.iter().all(|one| one.state != ReplicaState::Lost);
        let Some(replica) = self.get_mut(node) else {
            return;
        };
        // A ring change makes healthy replicas refuse every request in flight, so resending under
        // the new view does not use the budget.
        let (after, is_retry) = match verdict {
            Verdict::Lost => (None, false),
            Verdict::Again(after) => (Some(after), was_sent),
            Verdict::Await(after) => (Some(Some(after)), false),
            Verdict::Refresh => (Some(None), false),
        };
        let has_tries = replica.tries < TRIES_MAX || awaits;
        replica.state = match after {
            Some(after) if has_tries && (!is_retry || core.retries.spend()) => {
                ReplicaState::Waiting {
                    until_ms: now.mono_ms + backoff_ms(&ctx.op, replica.tries, after),
                }
            }
            Some(_) | None => ReplicaState::Lost,
        };
        if self.is_complete {
            self.complete();
        }
        self.abandon_blocked_recovery();
        self.abandon_after_refusals(core);
    }

    /// Notes the refusal of a replica, or of a fallback in its place.
    pub fn record_refusal(&mut self, node: NodeId, refusal: &Refusal) {
        if refusal.kind == RefusalKind::Quota {
            let error = Error::new(ErrorKind::Overloaded, refusal.message.clone());
            self.quota = Some(Box::new(error.with_reason(Reason::Quota)));
        } else if !refusal.recovering {
            let error = refusal_error(node, refusal);
            if refusal.kind == RefusalKind::Full {
                self.full = Some(Box::new(error.clone()));
            }
            self.error = Some(error);
        }
    }

    /// Records the error of a replica or fallback.
    pub fn record_error(&mut self, error: Error) {
        self.error = Some(error);
    }

    /// The replicas that are unavailable or slow. One that awaits a retry is included after two
    /// failures, or after one if `impatient`.
    pub fn missing(&self, impatient: bool) -> impl Iterator<Item = NodeId> + '_ {
        let missing = move |replica: &&Replica| match replica.state {
            ReplicaState::Lost => replica.absent,
            ReplicaState::Waiting { .. } => replica.absent && (impatient || replica.tries > 1),
            ReplicaState::InFlight { slow, .. } => slow,
            ReplicaState::Idle | ReplicaState::Done => false,
        };
        self.list.iter().filter(missing).map(|replica| replica.node)
    }

    /// Whether a refusal called for a view newer than `epoch`.
    pub fn want_view(&self, epoch: u64) -> bool {
        self.wanted_epoch > epoch
    }

    /// Whether this node is tracked.
    pub fn has(&self, node: NodeId) -> bool {
        self.is(node, |_| true)
    }

    /// Whether this replica's request succeeded.
    pub fn is_done(&self, node: NodeId) -> bool {
        self.is(node, |state| state == ReplicaState::Done)
    }

    /// All replicas, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.list.iter()
    }

    /// Their nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + Clone + '_ {
        self.list.iter().map(|replica| replica.node)
    }

    fn get_mut(&mut self, node: NodeId) -> Option<&mut Replica> {
        self.list.iter_mut().find(|replica| replica.node == node)
    }

    /// Whether this replica's state satisfies `is`.
    pub fn is(&self, node: NodeId, is: impl Fn(ReplicaState) -> bool) -> bool {
        self.list
            .iter()
            .any(|replica| replica.node == node && is(replica.state))
    }

    /// Cancels the requests in flight.
    pub fn cancel_outstanding<T>(&self, effects: &mut Effects<T>) {
        effects.extend(
            self.outstanding()
                .map(|(node, attempt)| Effect::Cancel(node, attempt)),
        );
    }

    /// Whether this attempt is the one in flight to this replica.
    pub fn expects(&self, node: NodeId, attempt: Attempt) -> bool {
        self.is(
            node,
            |state| matches!(state, ReplicaState::InFlight { attempt: a, .. } if a == attempt),
        )
    }

    /// Whether an answer is outstanding.
    pub fn any_in_flight(&self) -> bool {
        self.list
            .iter()
            .any(|replica| matches!(replica.state, ReplicaState::InFlight { .. }))
    }

    /// Whether any retry is scheduled.
    pub fn any_waiting(&self) -> bool {
        self.list
            .iter()
            .any(|replica| matches!(replica.state, ReplicaState::Waiting { .. }))
    }

    /// Whether no request is in flight or awaits a retry.
    pub fn is_stuck(&self) -> bool {
        !self.any_in_flight() && !self.any_waiting()
    }

    /// The messages in flight.
    pub fn outstanding(&self) -> impl Iterator<Item = (NodeId, Attempt)> + '_ {
        self.list.iter().filter_map(|replica| match replica.state {
            ReplicaState::InFlight { attempt, .. } => Some((replica.node, attempt)),
            ReplicaState::Idle
            | ReplicaState::Waiting { .. }
            | ReplicaState::Done
            | ReplicaState::Lost => None,
        })
    }
}
