//! Tracks the requests that one operation has sent to each replica, and decides whether to retry a
//! replica that failed.

mod refusals;

use super::client::{Core, Now, OpContext};
use super::policy::retry::{TRIES_MAX, backoff_ms};
use super::read::SLOW_MS;
use super::{Attempt, SendFailure};
use crate::error::{Error, ErrorKind, Reason};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Refusal, RefusalKind};
use refusals::{REFUSED_WAIT_MS, Scope};
use smallvec::SmallVec;

/// The assumed minimum throughput to one replica. Sending to three at this rate takes half of a 100
/// Mbit/s link.
const BYTES_PER_MS: usize = 2_000;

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
}

/// The replicas of one operation under one view.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    list: SmallVec<[Replica; 3]>,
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
    /// Overrides the default if distant replicas need longer.
    suspect_after_ms: u64,
    /// The operation was refused, and only replicas that are known to be down have yet to reply.
    is_hurried: bool,
}

impl Replicas {
    /// Starts with all replicas idle, in the given order.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let idle = |node| Replica {
            node,
            state: ReplicaState::Idle,
            tries: 0,
            absent: false,
            is_recovering: false,
            is_unreachable: false,
            refused: None,
        };
        Self {
            list: nodes.into_iter().map(idle).collect(),
            ..Self::default()
        }
    }

    /// Numbers attempts from this round, to tell apart two phases of one operation.
    pub fn from_round(mut self, round: u16) -> Self {
        self.round = round;
        self
    }

    /// Appends idle nodes.
    pub fn add(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.list.extend(Self::new(nodes).list);
    }

    /// Drops replicas that have not been asked.
    pub fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.list.retain(|replica| keeps(replica.node));
    }

    /// Starts over with these replicas. Replies to earlier messages are ignored.
    pub fn restart(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.list = Self::new(nodes).list;
        self.round = self.round.wrapping_add(1);
        self.is_hurried = false;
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
        self.is_hurried = false;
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

    /// Sets a replica's state.
    pub fn set(&mut self, node: NodeId, state: ReplicaState) {
        if let Some(replica) = self.get_mut(node) {
            replica.state = state;
        }
    }

    /// Handles a refusal by a node at `epoch`. Returns the epoch of the view to fetch, if a newer
    /// one is needed and not yet requested.
    pub fn refused(
        &mut self,
        core: &mut Core,
        now: Now,
        start: &OpContext,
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
        let newer = epoch > start.view.ordinal();
        let verdict = match evaluate_refusal(refusal) {
            // Refreshing cannot help unless the node has a newer view.
            Verdict::Refresh if !newer => Verdict::Lost,
            verdict => verdict,
        };
        self.failed(core, now, start, node, verdict, true);
        let wanted = verdict == Verdict::Refresh && epoch > self.wanted_epoch;
        wanted.then(|| {
            self.wanted_epoch = epoch;
            epoch
        })
    }

    /// Handles a send failure.
    pub fn unanswered(
        &mut self,
        core: &mut Core,
        now: Now,
        start: &OpContext,
        node: NodeId,
        failure: &SendFailure,
    ) {
        if let Some(replica) = self.get_mut(node) {
            replica.absent = is_unavailable(failure);
            replica.is_recovering = false;
            replica.is_unreachable = !matches!(failure, SendFailure::Rejected(..));
            replica.refused = Scope::of_failure(failure);
        }
        if !self.is_refusal_the_cause() {
            self.error = Some(failure_error(node, failure));
        }
        if matches!(failure, SendFailure::Rejected(e, _) if e.kind() == ErrorKind::Overloaded) {
            core.hedging.record_overload(now.mono_ms);
        }
        // An unsent message loads no node, and reconnects have their own limits.
        let was_sent = !matches!(failure, SendFailure::NotSent(_));
        self.failed(core, now, start, node, evaluate_failure(failure), was_sent);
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
        let why = format!("{what} before the deadline{}", self.recovery());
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
        start: &OpContext,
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
                    until_ms: now.mono_ms + backoff_ms(&start.op, replica.tries, after),
                }
            }
            Some(_) | None => ReplicaState::Lost,
        };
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

    fn get_mut(&mut self, node: NodeId) -> Option<&mut Replica> {
        self.list.iter_mut().find(|replica| replica.node == node)
    }

    /// Whether this replica's state satisfies `is`.
    pub fn is(&self, node: NodeId, is: impl Fn(ReplicaState) -> bool) -> bool {
        self.list
            .iter()
            .any(|replica| replica.node == node && is(replica.state))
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

    /// The time of the earliest retry.
    pub fn next_wake_ms(&self) -> Option<u64> {
        let until = |replica: &Replica| match replica.state {
            ReplicaState::Waiting { until_ms } => Some(until_ms),
            ReplicaState::Idle
            | ReplicaState::InFlight { .. }
            | ReplicaState::Done
            | ReplicaState::Lost => None,
        };
        self.list.iter().filter_map(until).min()
    }

    /// Allows transfer time for a reply that has started to arrive. The allowance is at most half
    /// the timeout, which leaves time to ask another replica.
    pub fn arrives(&mut self, now: Now, start: &OpContext, from: (NodeId, Attempt), bytes: usize) {
        let (node, attempt) = from;
        if self.expects(node, attempt)
            && let Some(replica) = self.get_mut(node)
            && let ReplicaState::InFlight { since_ms, .. } = &mut replica.state
        {
            *since_ms = now.mono_ms + travel_ms(bytes).min(start.timeout_ms / 2);
        }
    }

    /// How long a read waits before it suspects that a replica is down.
    pub fn suspect_after_ms(&self) -> u64 {
        self.suspect_after_ms.max(SLOW_MS)
    }

    /// Sets the time until suspicion for the farthest replica in flight, and returns it.
    pub fn set_suspect_after(&mut self, core: &Core, start: &OpContext) -> u64 {
        self.suspect_after_ms = suspect_after_ms(core, start, self.farthest(core));
        self.suspect_after_ms
    }

    /// The greatest [`Core::distance`] of any replica in flight.
    pub fn farthest(&self, core: &Core) -> u8 {
        let asked = self.outstanding().map(|(node, _)| core.distance(node));
        asked.max().unwrap_or(0)
    }

    /// Marks replicas that have been silent for `after_ms` as slow and overdue. Returns those newly
    /// overdue.
    pub fn mark_slow(&mut self, now_ms: u64, after_ms: u64) -> SmallVec<[NodeId; 3]> {
        let after_ms = self.patience_ms(after_ms);
        let mut newly = SmallVec::new();
        for replica in &mut self.list {
            if let ReplicaState::InFlight {
                since_ms,
                slow,
                overdue,
                ..
            } = &mut replica.state
                && !*overdue
                && *since_ms + after_ms <= now_ms
            {
                *slow = true;
                *overdue = true;
                newly.push(replica.node);
            }
        }
        newly
    }

    /// Marks replicas as slow if their send time satisfies `is_late`.
    pub fn mark_slow_if(&mut self, is_late: impl Fn(u64) -> bool) {
        for replica in &mut self.list {
            if let ReplicaState::InFlight { since_ms, slow, .. } = &mut replica.state {
                *slow |= is_late(*since_ms);
            }
        }
    }

    /// The earliest time at which a replica becomes overdue.
    pub fn next_slow_ms(&self, after_ms: u64) -> Option<u64> {
        let after_ms = self.patience_ms(after_ms);
        let at = |replica: &Replica| match replica.state {
            ReplicaState::InFlight {
                since_ms,
                overdue: false,
                ..
            } => Some(since_ms + after_ms),
            ReplicaState::InFlight { overdue: true, .. }
            | ReplicaState::Idle
            | ReplicaState::Waiting { .. }
            | ReplicaState::Done
            | ReplicaState::Lost => None,
        };
        self.list.iter().filter_map(at).min()
    }

    fn patience_ms(&self, usual_ms: u64) -> u64 {
        if self.is_hurried {
            usual_ms.min(REFUSED_WAIT_MS)
        } else {
            usual_ms
        }
    }

    /// The send time of the oldest request in flight that is not marked slow.
    pub fn first_sent_ms(&self) -> Option<u64> {
        let at = |replica: &Replica| match replica.state {
            ReplicaState::InFlight {
                since_ms,
                slow: false,
                ..
            } => Some(since_ms),
            ReplicaState::InFlight { slow: true, .. }
            | ReplicaState::Idle
            | ReplicaState::Waiting { .. }
            | ReplicaState::Done
            | ReplicaState::Lost => None,
        };
        self.list.iter().filter_map(at).min()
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

    /// The replicas whose retry is due.
    pub fn due(&self, now_ms: u64) -> SmallVec<[NodeId; 3]> {
        let due = |replica: &&Replica| match replica.state {
            ReplicaState::Waiting { until_ms } => until_ms <= now_ms,
            ReplicaState::Idle
            | ReplicaState::InFlight { .. }
            | ReplicaState::Done
            | ReplicaState::Lost => false,
        };
        self.list
            .iter()
            .filter(due)
            .map(|replica| replica.node)
            .collect()
    }
}

/// How long to wait for a replica at this [`Core::distance`], capped to leave time to ask others.
pub(super) fn suspect_after_ms(core: &Core, start: &OpContext, distance: u8) -> u64 {
    let suspect_after_ms = core.hedging.suspect_after_ms(distance, SLOW_MS);
    suspect_after_ms.min(SLOW_MS.max(start.timeout_ms / 2))
}

/// The transfer time to allow for this many bytes.
pub(super) fn travel_ms(bytes: usize) -> u64 {
    (bytes / BYTES_PER_MS) as u64
}

/// How to handle a replica that refused or failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Retry, after the node's requested delay in milliseconds if there is one.
    Again(Option<u32>),
    /// A new replica is getting ready: retry until the deadline, after this many milliseconds or
    /// more.
    Await(u32),
    /// Get a newer view, then start over.
    Refresh,
    /// Do not retry.
    Lost,
}

#[deny(clippy::wildcard_enum_match_arm)]
fn evaluate_refusal(refusal: &Refusal) -> Verdict {
    match refusal.kind {
        RefusalKind::StaleEpoch | RefusalKind::NotReplica | RefusalKind::UnknownBucket => {
            Verdict::Refresh
        }
        // The server will catch up, drain or restart.
        RefusalKind::Behind => refusal
            .retry_after_ms
            .map_or(Verdict::Again(None), Verdict::Await),
        RefusalKind::Overloaded | RefusalKind::Stopping => Verdict::Again(refusal.retry_after_ms),
        // It expired in a queue. Retry if any time is left.
        RefusalKind::TooLate => Verdict::Again(None),
        // The same message would be refused again.
        RefusalKind::SkewedClock
        | RefusalKind::Conflict
        | RefusalKind::WrongMode
        | RefusalKind::TooLarge
        | RefusalKind::BadChecksum
        | RefusalKind::Corrupt
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Full
        | RefusalKind::Forbidden
        | RefusalKind::Quota
        | RefusalKind::Unreachable
        | RefusalKind::Unsupported
        | RefusalKind::Other => Verdict::Lost,
    }
}

/// Whether a refusal is temporary.
#[deny(clippy::wildcard_enum_match_arm)]
fn is_transient(kind: RefusalKind) -> bool {
    match kind {
        RefusalKind::Behind
        | RefusalKind::Corrupt
        | RefusalKind::Overloaded
        | RefusalKind::Full
        | RefusalKind::TooLate
        | RefusalKind::Unreachable
        | RefusalKind::Stopping => true,
        RefusalKind::StaleEpoch
        | RefusalKind::NotReplica
        | RefusalKind::UnknownBucket
        | RefusalKind::WrongMode
        | RefusalKind::SkewedClock
        | RefusalKind::TooLarge
        | RefusalKind::BadChecksum
        | RefusalKind::Conflict
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Unsupported
        | RefusalKind::Forbidden
        | RefusalKind::Quota
        | RefusalKind::Other => false,
    }
}

/// Whether a failure means that the node is unreachable or overloaded.
fn is_unavailable(failure: &SendFailure) -> bool {
    match failure {
        SendFailure::NotSent(_) | SendFailure::Unanswered(_) => true,
        // The node's certificate may have expired, which makes it unreachable for this client.
        SendFailure::Rejected(error, _) => {
            error.is_retryable() || error.kind() == ErrorKind::Unauthorized
        }
    }
}

fn evaluate_failure(failure: &SendFailure) -> Verdict {
    match failure {
        SendFailure::NotSent(_) | SendFailure::Unanswered(_) => Verdict::Again(None),
        SendFailure::Rejected(error, after) if error.is_retryable() => Verdict::Again(*after),
        SendFailure::Rejected(..) => Verdict::Lost,
    }
}

/// The public error that a refusal becomes when it decides an operation.
fn refusal_error(node: NodeId, refusal: &Refusal) -> Error {
    let kind = match refusal.kind {
        RefusalKind::UnknownBucket | RefusalKind::WrongMode | RefusalKind::TooLarge => {
            ErrorKind::InvalidInput
        }
        RefusalKind::Conflict => ErrorKind::Conflict,
        RefusalKind::Overloaded | RefusalKind::Full | RefusalKind::Quota => ErrorKind::Overloaded,
        RefusalKind::TooLate => ErrorKind::Timeout,
        RefusalKind::StaleEpoch
        | RefusalKind::Behind
        | RefusalKind::NotReplica
        | RefusalKind::SkewedClock
        | RefusalKind::Corrupt
        | RefusalKind::Unreachable
        | RefusalKind::Stopping => ErrorKind::Unavailable,
        RefusalKind::Forbidden => ErrorKind::Unauthorized,
        RefusalKind::BadChecksum
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Unsupported
        | RefusalKind::Other => ErrorKind::Internal,
    };
    let reason = match refusal.kind {
        RefusalKind::Quota => Some(Reason::Quota),
        RefusalKind::Full => Some(Reason::NodeFull),
        RefusalKind::Forbidden => Some(Reason::OutOfScope),
        RefusalKind::UnknownBucket => Some(Reason::NoBucket),
        RefusalKind::WrongMode => Some(Reason::WrongMode),
        _ => None,
    };
    let why = if kind == ErrorKind::Unauthorized {
        format!("{}; refused by node {node}", refusal.message)
    } else {
        format!("node {node}: {}", refusal.message)
    };
    Error::new(kind, why).with_reason(reason)
}

/// The public error that a failure becomes when it decides an operation.
pub(super) fn failure_error(node: NodeId, failure: &SendFailure) -> Error {
    match failure {
        SendFailure::NotSent(why) => Error::new(
            ErrorKind::Unavailable,
            format!("node {node} is unreachable: {why}"),
        ),
        SendFailure::Unanswered(why) => Error::new(
            ErrorKind::Unavailable,
            format!("node {node} did not respond: {why}"),
        ),
        SendFailure::Rejected(error, _) => error.clone(),
    }
}
