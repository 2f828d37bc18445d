//! Linearizable operations on a key of a strong bucket: CASPaxos rounds, driven by the client.
//!
//! A write runs a **round**. A quorum of replicas promises the client's ballot and returns what it
//! has accepted. The client applies the change to the state with the highest ballot, and a quorum
//! accepts the result. If a quorum reserved the ballot in the previous round, only the accept phase
//! is needed. A write whose condition fails also completes its round, because an earlier attempt by
//! any client could otherwise still take effect.
//!
//! A read asks a quorum what it has accepted. If the replies are **clean** (see
//! [`Votes::are_clean`]), they are the result. Otherwise the read retries after a short delay,
//! because a round of its own would preempt a round in progress. After several retries it runs a
//! round to commit the current state.
//!
//! A stale read returns the state of any one replica. It does not use a node that is still becoming
//! a replica, which may not have the key yet. If the session has seen a newer state, a stale read
//! continues as a normal read.
//!
//! | phase | outstanding requests |
//! |---|---|
//! | look | reads at a quorum, for a read |
//! | prepare | promises from a quorum |
//! | fetch | a value over 4 KiB, from a replica that accepted it |
//! | accept | accepts at all replicas; continues after the result |
//! | delegate | the whole read at one replica, in place of a read-only client's round |
//! | queue | a turn on a hot key, from one replica |
//! | pause | none: the round was preempted, and backs off so that the other round can finish |

mod accept;
mod backoff;
mod batched;
mod deciding;
mod delegate;
mod events;
mod fetch;
mod hot_key;
pub mod increment;
pub mod lease;
mod outcome;
mod prepare;
pub mod proposer;
pub mod queue;
mod read;
pub mod round;
#[cfg(test)]
mod tests;
pub mod update;
pub mod votes;

pub(crate) use batched::agreed;
pub use outcome::{Resolved, StrongDone};

use super::attempts::{Plan, ReplicaState, Replicas};
use super::client::{Core, Now, OpContext};
use super::{Attempt, Effect, Effects};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::op_id;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::delegate::Settle;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::register::message::{Prepare, Promise, ReadRegister};
use annulet_protocol::register::{Change, Turn};
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::{Quorum, Side};
use increment::{COUNTER_BYTES_MAX, Combined, Increment};
use proposer::Slot;
use queue::QueueState;
use round::{Basis, Proposal, SHIPPED_BYTES_MAX, Tried};
use votes::Votes;

/// How long to wait for a replica once the round has been preempted.
const PREEMPTED_MS: u64 = 20;
/// As `PREEMPTED_MS`, for a reply that may decide a write's outcome. The write
/// [reads the log](deciding) meanwhile.
const DECIDING_MS: u64 = 200;
/// After this long without progress in a round, a competing client may be down.
const STOPPED_MS: u64 = 500;

/// The request that a [`StrongOperation`] carries out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Read the key.
    Read {
        /// Check existence without returning the value.
        head_only: bool,
        /// Return any one replica's state, committed or not.
        stale: bool,
    },
    /// Change the key.
    Write(Change),
    /// Determine a write's outcome, and prevent it from being applied later.
    Resolve(op_id::OpId),
}

impl Task {
    fn quorum(&self, ctx: &OpContext) -> Result<Quorum> {
        match self {
            Self::Read { stale: true, .. } => {
                ctx.quorum_at(Level::One, Side::Read, &ctx.replicas())
            }
            Self::Read { stale: false, .. } | Self::Write(_) | Self::Resolve(_) => quorum(ctx),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Read,
    Prepare,
    Fetch,
    Accept,
    Delegate,
    Queue,
    Pause { until_ms: u64 },
    Over,
}

/// The coordinator of one read, write or resolve in a strong bucket.
#[derive(Debug)]
pub struct StrongOperation {
    ctx: OpContext,
    task: Task,
    /// The version that the session has seen.
    floor: Option<Ballot>,
    /// A replica to ask first.
    included: Option<NodeId>,
    change: Change,
    /// Set for an increment, whose `change` is computed again in each round.
    combined: Option<Combined>,
    waiting: hot_key::Waiting,
    queue_state: QueueState,
    may_queue: bool,
    /// See [`StrongOperation::queue_until`].
    queue_until_ms: Option<u64>,
    /// The replicas that have refused a promise for a new key at their quota.
    over_quota: Nodes,
    /// See [`StrongOperation::in_update`].
    is_update: bool,
    /// See [`StrongOperation::fenced`].
    is_fenced: bool,
    /// See [`StrongOperation::keeping_expiry`].
    keeps_expiry: bool,
    /// When another client's round last got in the way, by the monotonic clock.
    contended_ms: Option<u64>,
    phase: Phase,
    quorum: Quorum,
    /// The key's replicas.
    nodes: Nodes,
    /// Those of the current phase.
    replicas: Replicas,
    votes: Votes,
    /// The current round's ballot.
    ballot: Ballot,
    proposal: Option<Proposal>,
    /// Replicas that accepted the proposal.
    accepted: Nodes,
    /// The highest promise seen.
    highest: Ballot,
    /// The rounds in which the change may have been accepted.
    tried: Option<Tried>,
    /// Whether a replica may have accepted the change, in this round or an earlier one.
    exposed: bool,
    deciding: deciding::Deciding,
    /// Whether the current round was preempted.
    preempted: bool,
    /// The number of preempted rounds.
    lost_rounds: u32,
    /// When the round began, by the monotonic clock.
    began_ms: u64,
    /// The measured round trip of its quorum if that spans regions, which lengthens its timers.
    far_ms: u64,
    /// The duration of the last preempted round.
    round_ms: u64,
    /// Whether a read since that round left its outcome undecided.
    is_open: bool,
    /// The number of times that a read found another round in progress.
    open_reads: u32,
    /// The round that the last such read found in its prepare phase.
    begun: Option<Ballot>,
    completed: bool,
}

impl StrongOperation {
    /// An operation on the key.
    ///
    /// # Errors
    /// `InvalidInput` if the value is too long or the bucket is not strong; nothing was sent.
    pub fn new(ctx: OpContext, task: Task) -> Result<Self> {
        let refuse = |error: Error| match task {
            Task::Write(_) => error.with_outcome(Outcome::NotApplied),
            Task::Read { .. } | Task::Resolve(_) => error,
        };
        ctx.expect(Mode::Strong, "a conditional write")
            .map_err(refuse)?;
        let most = ctx.view.value_bytes_max as usize;
        if let Task::Write(Change::Set { value, .. }) = &task
            && value.len() > most
        {
            let why = format!(
                "the value is {} bytes long: the limit is {most} bytes",
                value.len()
            );
            return Err(refuse(Error::new(ErrorKind::InvalidInput, why)));
        }
        let replicas = ctx.replicas();
        let quorum = task.quorum(&ctx).map_err(refuse)?;
        let change = match &task {
            Task::Read { .. } => Change::Identity,
            Task::Write(change) => change.clone(),
            Task::Resolve(_) => Change::Resolve,
        };
        Ok(Self {
            nodes: replicas.all().collect(),
            replicas: Replicas::default(),
            tried: match &task {
                Task::Resolve(op) => {
                    let first = op.since();
                    Some(Tried { first, last: first })
                }
                Task::Read { .. } | Task::Write(_) => None,
            },
            ctx,
            task,
            floor: None,
            included: None,
            change,
            combined: None,
            waiting: hot_key::Waiting::default(),
            queue_state: QueueState::Outside,
            may_queue: false,
            queue_until_ms: None,
            over_quota: Nodes::new(),
            is_update: false,
            is_fenced: false,
            keeps_expiry: false,
            contended_ms: None,
            phase: Phase::Pause { until_ms: 0 },
            quorum,
            votes: Votes::default(),
            ballot: Ballot::default(),
            proposal: None,
            accepted: Nodes::new(),
            highest: Ballot::default(),
            exposed: false,
            deciding: deciding::Deciding::default(),
            preempted: false,
            lost_rounds: 0,
            began_ms: 0,
            far_ms: 0,
            round_ms: 0,
            is_open: false,
            open_reads: 0,
            begun: None,
            completed: false,
        })
    }

    /// One operation that applies these increments in order.
    ///
    /// # Errors
    /// As [`StrongOperation::new`].
    pub fn increment(ctx: OpContext, members: Vec<Increment>) -> Result<Self> {
        Ok(Self {
            combined: Some(Combined::new(members)),
            ..Self::new(ctx, Task::Write(Change::Decline))?
        })
    }

    /// Makes the ballot number of the new version higher than those of all earlier ones, so that
    /// it can serve as a fencing token. Otherwise two versions may differ only in their proposers.
    #[must_use]
    pub fn fenced(self) -> Self {
        Self {
            is_fenced: true,
            ..self
        }
    }

    /// Gives the value of a put with a version the expiry time of the value that it replaces. Each
    /// round takes that from its promises, so the put needs no read and never undoes a touch.
    #[must_use]
    pub fn keeping_expiry(self) -> Self {
        Self {
            keeps_expiry: true,
            ..self
        }
    }

    fn slot(&self) -> Slot {
        (self.ctx.bucket().number, self.ctx.key.clone())
    }

    fn is_read(&self) -> bool {
        matches!(self.task, Task::Read { .. })
    }

    fn is_stale_read(&self) -> bool {
        matches!(self.task, Task::Read { stale: true, .. })
    }

    /// Whether the replies must include the key's operation log.
    fn wants_log(&self) -> bool {
        self.phase == Phase::Prepare || self.phase == Phase::Read && !self.is_read()
    }

    /// Whether the caller wants the value.
    fn wants_value(&self) -> bool {
        let head_only = |task: &Task| {
            matches!(
                task,
                Task::Read {
                    head_only: true,
                    ..
                }
            )
        };
        self.is_read() && !head_only(&self.task)
    }

    /// Starts or restarts the operation. A write that may have been accepted reads its outcome
    /// first: waiting for its own round could let other writes push it out of the log.
    fn begin(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        if self.is_update && self.is_read() && self.join_queue(core, now, effects) {
            return;
        }
        let is_open = std::mem::take(&mut self.is_open);
        if self.is_read() || self.has_waited() || self.exposed && !is_open {
            self.begin_read(core, now, effects)
        } else {
            self.begin_round(core, now, effects)
        }
    }

    /// Starts a phase with all replicas, best first.
    fn begin_phase(&mut self, core: &Core, now: Now, phase: Phase, plan: Plan) {
        self.phase = phase;
        let nodes = self.nodes.iter().copied();
        self.replicas.begin(core, now, &self.ctx, plan, nodes);
        if phase != Phase::Accept {
            self.replicas.rank(core, now, &self.ctx, &self.quorum);
        }
    }

    /// Sends the phase's request to each idle replica that it wants.
    fn send_wanted(
        &mut self,
        now: Now,
        effects: &mut Effects<StrongDone>,
        wants: impl Fn(&Self, NodeId) -> bool,
    ) {
        while let Some(node) = self.replicas.next(|node| wants(self, node)) {
            self.send(node, now, effects);
        }
    }

    /// Starts a round, under a reserved ballot if there is one.
    fn begin_round(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        self.leave();
        self.cancel_reads(effects);
        self.proposal = None;
        self.accepted.clear();
        self.deciding = deciding::Deciding::default();
        self.preempted = false;
        self.began_ms = now.mono_ms;
        if self.is_read() && core.is_read_only(self.ctx.bucket().number) {
            return self.begin_delegation(core, now, effects);
        }
        if self.join_queue(core, now, effects) {
            return;
        }
        let epoch = self.ctx.lists_epoch();
        let first = self.tried.is_none() && self.lost_rounds == 0 && !self.is_read();
        let reserved = if first {
            core.proposer.take(&self.slot(), epoch)
        } else {
            None
        };
        let now_ms = core.clock.corrected_ms(now);
        let grace_ms = self.ctx.view.grace_ms(self.ctx.bucket().number);
        let reserved = reserved.filter(|one| {
            let has_value = one.counter.is_some() || one.register.head.length == 0;
            one.is_recent(now_ms, grace_ms) && (has_value || self.combined.is_none())
        });
        if let Some(reserved) = reserved {
            self.ballot = reserved.next;
            return self.propose(core, now, &Basis::reserved(&reserved), effects);
        }
        let is_hot = self.combined.is_some() && core.proposer.crowd(&self.slot()) > 0;
        if is_hot && !self.has_waited() {
            return self.wait_for_turn(core, now);
        }
        self.highest = self.highest.max(self.votes.promised());
        let above = self.highest.max(self.lead(now_ms));
        self.ballot = core.proposer.next_ballot(&self.slot(), above, now_ms);
        self.votes.clear();
        self.over_quota.clear();
        core.hedging.earn();
        self.begin_phase(core, now, Phase::Prepare, Plan::PREPARE);
        self.ask_promises(core, now, effects);
    }

    /// The inputs of this operation's change under `ballot`.
    fn turn(&self, core: &Core, now: Now, ballot: Ballot) -> Turn {
        let op = match &self.task {
            Task::Resolve(op) => op.op(),
            Task::Read { .. } | Task::Write(_) => self.ctx.op,
        };
        Turn {
            ballot,
            op,
            since: self.tried.map(|tried| tried.first),
            now_ms: core.clock.reached_ms(now),
        }
    }

    fn send(&mut self, node: NodeId, now: Now, effects: &mut Effects<StrongDone>) {
        let Some(operation) = self.operation(node) else {
            let why = format!("contention on the key: node {node} holds another version");
            return self
                .replicas
                .lose(node, Error::new(ErrorKind::Unavailable, why));
        };
        let attempt = self.replicas.sent(node, now.mono_ms);
        let send = self.ctx.send(node, attempt, now, operation);
        effects.push(Effect::Send(send));
    }

    /// The current phase's request to a replica.
    fn operation(&self, node: NodeId) -> Option<Operation> {
        let (bucket, key) = self.slot();
        match self.phase {
            Phase::Read | Phase::Fetch => Some(Operation::ReadRegister(ReadRegister {
                bucket,
                key,
                value_bytes_max: self.value_bytes_max(),
                with_log: self.wants_log(),
            })),
            Phase::Prepare => Some(Operation::Prepare(Prepare {
                bucket,
                key,
                ballot: self.ballot,
                value_bytes_max: if self.wants_value() {
                    SHIPPED_BYTES_MAX as u32
                } else if self.combined.is_some() {
                    COUNTER_BYTES_MAX
                } else {
                    0
                },
                adds: self.may_add_key(),
            })),
            Phase::Accept => {
                let proposal = self.proposal.as_ref()?;
                let accept = proposal.message(bucket, &key, node)?;
                Some(Operation::Accept(Box::new(accept)))
            }
            Phase::Delegate => Some(Operation::Settle(Settle {
                bucket,
                key,
                head_only: !self.wants_value(),
            })),
            Phase::Queue | Phase::Pause { .. } | Phase::Over => None,
        }
    }

    /// Verifies and records a promise or the reply to a read.
    fn take_promise(&mut self, node: NodeId, promise: Promise) {
        let bucket = self.ctx.bucket().number;
        let key = &self.ctx.key[..];
        let is_promise = self.phase == Phase::Prepare;
        let sound = votes::is_sound(&promise, bucket, key, self.wants_log());
        if !sound || is_promise && promise.promised != self.ballot {
            let why = format!("node {node} sent a corrupt register");
            let error = Error::new(ErrorKind::Unavailable, why);
            return self.replicas.lose(node, error);
        }
        self.replicas.set(node, ReplicaState::Done);
        self.votes.record(node, promise);
    }

    /// Backs off or fails if the phase can no longer finish.
    fn give_up_if_stuck(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        if self.completed || self.phase == Phase::Over {
            return;
        }
        let prompt = |node| {
            let is_awaited = self.replicas.is_prompt(node)
                || !self.may_have_rival()
                    && self.replicas.outstanding().any(|(asked, _)| asked == node);
            is_awaited && !core.peers.is_unresponsive(node, now.mono_ms)
        };
        let silent = |node| {
            self.replicas.is(node, |state| match state {
                ReplicaState::InFlight { .. } | ReplicaState::Waiting { .. } => !prompt(node),
                ReplicaState::Done | ReplicaState::Idle | ReplicaState::Lost => false,
            })
        };
        // A preempted round does not wait for replicas that may be down. Nor does a round whose
        // retry could use other replicas. Otherwise a retry would wait for the same replicas, and
        // only add to their disk load.
        let hurries = self.preempted || self.needs_holders() && self.quorum.is_possible(silent);
        let lost = |node| {
            let is_lost = self.replicas.is(node, |state| state == ReplicaState::Lost);
            is_lost || hurries && silent(node)
        };
        let possible = match self.phase {
            Phase::Read | Phase::Prepare | Phase::Accept => self.quorum.is_possible(lost),
            Phase::Fetch => self.replicas.iter().any(|o| o.state != ReplicaState::Lost),
            Phase::Delegate | Phase::Queue | Phase::Pause { .. } | Phase::Over => true,
        };
        if possible {
            return;
        }
        // Wait: if every replica refuses, the change is known not to be accepted.
        let refusing = self.carries() && self.accepted.is_empty();
        if refusing && self.nodes.iter().any(|node| prompt(*node)) {
            return;
        }
        // The next round may not need the replica that failed to send the value.
        if hurries || self.phase == Phase::Fetch {
            self.keep_deciding();
            return self.back_off(core, now, effects);
        }
        // An outstanding reply may still turn `unknown` into `not_applied`.
        let is_refused = self.is_key_refused(core) || self.replicas.is_refused();
        if !self.replicas.any_in_flight() || is_refused {
            let error = self.replicas.failure(TOO_FEW);
            self.fail(error, effects);
        }
    }

    /// Abandons the phase. Accepts that are still in flight may take effect unobserved.
    fn leave(&mut self) {
        let open = self.carries() && self.replicas.any_in_flight();
        self.exposed |= open && !self.completed;
        if !self.exposed && matches!(self.task, Task::Write(_)) {
            // Every message that carried the change was refused.
            self.tried = None;
        }
    }

    /// The read requests in flight.
    fn looks(&self) -> impl Iterator<Item = (NodeId, Attempt)> + '_ {
        let looks = matches!(self.phase, Phase::Read | Phase::Fetch);
        self.replicas.outstanding().filter(move |_| looks)
    }

    fn cancel_reads(&self, effects: &mut Effects<StrongDone>) {
        let looks = self.looks();
        effects.extend(looks.map(|(node, attempt)| Effect::Cancel(node, attempt)));
    }

    fn fail(&mut self, error: Error, effects: &mut Effects<StrongDone>) {
        self.leave();
        self.cancel_reads(effects);
        self.stop_waiting(effects);
        let error = self.failed(error);
        self.complete(Err(error), effects);
        self.phase = Phase::Over;
    }

    fn complete(&mut self, result: Result<StrongDone>, effects: &mut Effects<StrongDone>) {
        if !std::mem::replace(&mut self.completed, true) {
            self.replicas.complete();
            effects.push(Effect::Complete(result));
        }
    }

    /// Advances the current phase as far as the replies allow.
    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        match self.phase {
            Phase::Read => self.evaluate_read(core, now, effects),
            Phase::Prepare => self.evaluate_promises(core, now, effects),
            Phase::Fetch => self.fetch_further(core, now, effects),
            Phase::Accept => {
                self.send_wanted(now, effects, |_, _| true);
                self.give_up_if_stuck(core, now, effects);
            }
            Phase::Delegate => self.delegate_further(now, effects),
            Phase::Queue | Phase::Pause { .. } | Phase::Over => {}
        }
        let patience_ms = self.accept_patience_ms(now).or(self.patience_ms());
        self.replicas.hurry(patience_ms);
    }

    /// A replica that got the prepare twice reports this round's ballot, and no rival's.
    fn may_have_rival(&self) -> bool {
        self.phase != Phase::Prepare || self.highest > self.ballot
    }

    /// How long a preempted round waits to see whether the remaining replicas refuse too.
    fn patience_ms(&self) -> Option<u64> {
        let may_wait = self.may_queue && self.queue_until_ms.is_none();
        let patience_ms = match self.phase {
            _ if !self.preempted => return None,
            Phase::Accept if may_wait && self.carries() && !self.exposed => DECIDING_MS,
            Phase::Accept => PREEMPTED_MS,
            Phase::Prepare if self.may_have_rival() => PREEMPTED_MS,
            _ => return None,
        };
        Some(patience_ms + self.far_ms)
    }

    fn take(
        &mut self,
        core: &mut Core,
        now: Now,
        node: NodeId,
        answer: Answer,
        effects: &mut Effects<StrongDone>,
    ) {
        match (answer, self.phase) {
            (Answer::Promise(promise), Phase::Read | Phase::Prepare) => {
                self.take_promise(node, *promise);
            }
            (Answer::Promise(promise), Phase::Fetch) => self.take_value(node, *promise),
            (Answer::Accepted(_), Phase::Accept) => {
                self.take_acceptance(core, now, node, effects);
            }
            (Answer::Settled(settled), Phase::Delegate) => {
                self.take_settled(core, now, node, *settled, effects);
            }
            (Answer::Preempted(preempted), Phase::Prepare | Phase::Accept) => {
                self.preempted = true;
                self.highest = self.highest.max(preempted.promised);
                self.replicas.set(node, ReplicaState::Lost);
            }
            (Answer::Lacking(_), Phase::Accept) => {
                let replicas = self.nodes.iter().copied();
                if let Some(proposal) = &mut self.proposal {
                    proposal.record_lacking(node, replicas);
                }
                // It has accepted another state meanwhile, so a competing round exists.
                self.preempted = true;
                self.send(node, now, effects);
            }
            (other, _) => {
                self.exposed |= self.carries();
                let why = format!(
                    "node {node} sent an unexpected Paxos response: {}",
                    other.name()
                );
                self.replicas
                    .lose(node, Error::new(ErrorKind::Internal, why));
            }
        }
    }
}

/// A majority of all replicas.
pub(super) fn quorum(ctx: &OpContext) -> Result<Quorum> {
    ctx.quorum_at(Level::Quorum, Side::Write, &ctx.replicas())
}

const TOO_FEW: &str = "too few replicas took part in the Paxos round";
