//! The read phase of a strong read: asks a quorum what it has accepted, and checks for agreement.

use super::queue::QueueState;
use super::round::{Basis, Proposal, SHIPPED_BYTES_MAX, Tried};
use super::{Phase, STOPPED_MS, StrongDone, StrongOperation, Task};
use crate::attempts::{Plan, Replica, ReplicaState};
use crate::client::{Core, Now};
use crate::{Effect, Effects};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_protocol::register::Head;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::session::Known;
use annulet_protocol::timestamp::Stamp;

/// How often a read finds a round in progress before it runs its own.
const LOOKS: u32 = 3;

impl StrongOperation {
    /// Makes a stale read use a quorum if its reply is older than `floor`, the session's.
    #[must_use]
    pub fn at_least(mut self, floor: &Known) -> Self {
        if let Known::Register(version) = floor {
            self.floor = Some(*version);
        }
        self
    }

    /// Asks this replica first, whatever its rank.
    #[must_use]
    pub fn including(mut self, replica: Option<NodeId>) -> Self {
        self.included = replica;
        self
    }

    pub(super) fn begin_read(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        // Discard the previous round's state, so that it does not affect this phase.
        self.preempted = false;
        self.proposal = None;
        self.votes.clear();
        self.begin_phase(core, now, Phase::Read, Plan::READ);
        self.replicas.prefer(self.included);
        self.send_wanted(now, effects, Self::wants_read);
        if self.is_read()
            && let Some((node, attempt)) = self.replicas.probe(core, now)
        {
            let (bucket, key) = self.slot();
            // Asking for the log would move the probe to the channel of writes.
            let probe = Operation::ReadRegister(ReadRegister {
                bucket,
                key,
                value_bytes_max: Some(0),
                with_log: false,
            });
            effects.push(Effect::Send(self.ctx.send(node, attempt, now, probe)));
        }
    }

    fn wants_read(&self, node: NodeId) -> bool {
        // If a quorum has replied and disagrees, another replica may complete a clean one.
        let answered = self.quorum.is_met(|node| self.votes.has(node));
        // A write needs its outcome before the log forgets it, so it uses the fastest replicas.
        let is_urgent = self.exposed && self.may_queue;
        answered || is_urgent || self.quorum.wants(node, |node| self.replicas.counts(node))
    }

    /// Whether a clean quorum is still possible with the replicas that have not replied.
    fn may_become_clean(&self, core: &Core) -> bool {
        self.quorum.is_possible(|node| {
            if self.votes.has(node) {
                !self.votes.is_clean(core, node)
            } else {
                self.replicas.is_missing(node) || core.peers.is_down(node)
            }
        })
    }

    /// Evaluates the replies to a read once a quorum has replied.
    pub(super) fn evaluate_read(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.quorum.is_met(|node| self.votes.has(node)) {
            if !self.is_read() {
                return self.decide_outcome(core, now, effects);
            }
            if self.is_stale_read() || self.votes.are_clean(core, &self.quorum) {
                return self.show(core, now, effects);
            }
            if !self.may_become_clean(core) {
                self.cancel_reads(effects);
                return self.read_again(core, now, effects);
            }
        }
        self.send_wanted(now, effects, Self::wants_read);
        self.give_up_if_stuck(core, now, effects);
    }

    /// Waits for a competing round, and after several waits runs a round to commit the state. That
    /// preempts the other round, so one that has just begun gets more time. Otherwise frequent
    /// reads near the replicas could starve a distant writer.
    fn read_again(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        if self.lost_rounds == 0 && self.is_being_streamed() {
            return self.begin_round(core, now, effects);
        }
        self.record_contention(now.mono_ms);
        if self.is_update && self.join_queue(core, now, effects) {
            return;
        }
        let begun = self.votes.begun();
        let is_same = std::mem::replace(&mut self.begun, begun) == begun;
        let now_ms = core.clock.corrected_ms(now);
        // Ballots are drawn from the clock.
        let is_new = |b: Ballot| Stamp(b.number).millis().abs_diff(now_ms) < STOPPED_MS;
        // Outside an update, a read asks for a turn only when it has waited long enough.
        let has_waited = !self.is_update && matches!(self.queue_state, QueueState::Holding(_));
        let looks = if has_waited {
            0
        } else {
            (self.open_reads + 1) % LOOKS
        };
        if looks == 0 && is_same && begun.is_some_and(is_new) {
            return self.pause(now, LOOKS);
        }
        self.open_reads += 1;
        match looks {
            0 => self.begin_round(core, now, effects),
            looks => self.pause(now, looks),
        }
    }

    /// Whether the replies disagree because a bucket move has yet to bring the key to a new
    /// replica. Waiting would then only add round trips.
    fn is_being_streamed(&self) -> bool {
        let replicas = self.ctx.replicas();
        let is_new = |node: &NodeId| replicas.regions.iter().all(|l| !l.nodes.contains(node));
        let mut new = self.nodes.iter().copied().filter(is_new);
        replicas.is_bucket_moving
            && self.votes.begun().is_none()
            && new.any(|node| self.votes.is_empty_at(node))
    }

    /// Decides the outcome of a write that may have been accepted. A clean quorum can show that it
    /// is in the log, or that it had no effect and can start afresh. Other replies prove nothing.
    fn decide_outcome(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        let was_exposed = self.exposed;
        if self.votes.are_clean(core, &self.quorum) {
            let at = (self.ctx.bucket().number, &self.ctx.key[..]);
            let basis = Basis::of(&self.votes, at);
            // Nothing is proposed, so no ballot is needed.
            let turn = self.turn(core, now, Ballot::default());
            if basis.register.log.find(&turn.op).is_some() {
                let found = Proposal::new(core, at, &basis, &turn, &self.change);
                let result = self.outcome(&found, turn.now_ms);
                self.exposed = false;
                self.cancel_reads(effects);
                self.complete(result, effects);
                self.phase = Phase::Over;
                return;
            }
            let ballot = basis.ballot;
            let register = &basis.register;
            let nothing = |tried: Tried| tried.came_to_nothing(&turn.op, ballot, register);
            if matches!(self.task, Task::Write(_)) && self.tried.is_some_and(nothing) {
                self.tried = None;
                self.exposed = false;
            }
        }
        if self.reads_again(now, effects) {
            return;
        }
        if !self.exposed && self.queue_node(core, now).is_some() {
            self.begin_round(core, now, effects)
        } else if self.combined.is_some() {
            self.take_turn(core, now, was_exposed, effects)
        } else if self.exposed {
            self.begin_again(core, now, effects)
        } else {
            self.begin_round(core, now, effects)
        }
    }

    /// Completes a read from the replies, unless it first needs a quorum, a round or a fetch.
    pub(super) fn show(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        let head = self.votes.highest().map(|shown| shown.head);
        let stale = self.is_stale_read();
        if stale && !fault!(core, SessionIgnored) && head.map(|head| head.version) < self.floor {
            core.counts.widened += 1;
            let head_only = !self.wants_value();
            self.task = Task::Read {
                head_only,
                stale: false,
            };
            match self.task.quorum(&self.ctx) {
                Ok(quorum) => self.quorum = quorum,
                Err(error) => return self.fail(error, effects),
            }
            // This replica's reply counts towards the quorum.
            return self.evaluate_read(core, now, effects);
        }
        if !stale && must_settle(core, now, head.as_ref()) {
            return self.begin_round(core, now, effects);
        }
        self.cancel_reads(effects);
        let live = head.is_some_and(|head| head.is_live(core.clock.reached_ms(now)));
        let value = self.votes.value().cloned().filter(|_| live);
        if live && self.wants_value() && value.is_none() {
            return self.begin_fetch(core, now, effects);
        }
        let slot = self.slot();
        let votes = &self.votes;
        core.proposer
            .observe(&slot, votes.accepted(), votes.promised());
        let done = StrongDone {
            stale,
            ..StrongDone::read(head, live, value)
        };
        self.complete(Ok(done), effects);
        self.phase = Phase::Over;
    }

    /// The value size limit for the next request. Only one replica sends a large value. None does
    /// while the read waits for a competing round, because each retry would transfer it again.
    pub(super) fn value_bytes_max(&self) -> Option<u32> {
        let asked = |replica: &Replica| match replica.state {
            ReplicaState::Done | ReplicaState::InFlight { .. } => true,
            ReplicaState::Idle | ReplicaState::Waiting { .. } | ReplicaState::Lost => false,
        };
        let waits = self.open_reads % LOOKS == LOOKS - 1;
        match (self.phase, waits || self.replicas.iter().any(asked)) {
            (Phase::Read, _) if !self.wants_value() => Some(0),
            (Phase::Read, true) if !self.is_stale_read() => Some(SHIPPED_BYTES_MAX as u32),
            (_, _) => self.ctx.read_bytes_max,
        }
    }

    /// Whether the newest value that the replicas reported exceeds the read's size limit.
    pub(super) fn is_over_limit(&self) -> bool {
        let exceeds = |most| {
            self.votes
                .highest()
                .is_some_and(|shown| shown.head.length > most)
        };
        self.ctx.read_bytes_max.is_some_and(exceeds)
    }
}

/// Whether the value has expired, possibly during a fetch or a round. The expiry must be committed
/// before the key is reported as absent.
pub(super) fn must_settle(core: &Core, now: Now, head: Option<&Head>) -> bool {
    let now_ms = core.clock.reached_ms(now);
    !fault!(core, ExpiryUnsettled) && head.is_some_and(|head| head.is_expired(now_ms))
}
