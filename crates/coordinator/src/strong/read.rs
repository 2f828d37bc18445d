//! The read phase of a strong read: asks a quorum what it has accepted, and checks for agreement.

use super::round::{Basis, Proposal, SHIPPED_BYTES_MAX, Tried};
use super::{Phase, STOPPED_MS, StrongDone, StrongOperation, Task};
use crate::Effects;
use crate::attempts::{Owner, OwnerState};
use crate::client::{Core, Now};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::Head;
use annulet_protocol::session::Known;

/// Looks that find others at work before a round settles what is there.
const LOOKS: u32 = 3;

impl StrongOperation {
    /// The same for a session that has seen this of the key: what any one owner has is not enough
    /// if it is older.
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

    pub(super) fn begin_look(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        self.phase = Phase::Look;
        // An earlier round is over: nobody is given up for it, and nothing of it is proposed again.
        (self.outbid, self.proposal) = (false, None);
        self.votes.clear();
        self.owners.restart(self.order.iter().copied());
        self.look_further(now, effects);
    }

    /// Asks as many owners as a quorum still needs.
    pub(super) fn look_further(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        for node in self.order.clone() {
            let idle = self.owners.is(node, |state| state == OwnerState::Idle);
            if idle && self.wants_look(node) {
                self.send(node, now, effects);
            }
        }
    }

    fn wants_look(&self, node: NodeId) -> bool {
        // Once a quorum has answered and does not agree, another one may complete one that does.
        let answered = self.quorum.is_met(|node| self.votes.has(node));
        // A write needs its outcome before the log forgets it, so it uses the fastest replicas.
        let is_urgent = self.exposed && self.may_queue;
        answered || is_urgent || self.quorum.wants(node, |node| self.counts(node))
    }

    /// Whether enough owners may still show one register, with those that can be asked.
    fn may_become_clean(&self, core: &Core) -> bool {
        self.quorum.is_possible(|node| match self.votes.has(node) {
            true => !self.votes.is_clean(core, node),
            false => {
                let hopeless = self.owners.is(node, |state| match state {
                    OwnerState::Lost | OwnerState::Waiting { .. } => true,
                    OwnerState::InFlight { slow, .. } => slow,
                    OwnerState::Idle | OwnerState::Done => false,
                });
                hopeless || core.peers.is_away(node)
            }
        })
    }

    /// Enough owners have answered a look: what do they say?
    pub(super) fn judge_look(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        if self.quorum.is_met(|node| self.votes.has(node)) {
            if !self.is_read() {
                return self.judge_fate(core, now, effects);
            }
            if self.is_stale_read() || self.votes.are_clean(core, &self.quorum) {
                return self.show(core, now, effects);
            }
            if !self.may_become_clean(core) {
                self.cancel_looks(effects);
                return self.look_again(core, now, effects);
            }
        }
        self.look_further(now, effects);
        self.give_up_if_stuck(core, now, effects);
    }

    /// Others are at work: they get a moment to end, and then a round settles what is there. That
    /// takes the place of theirs, so one that has just begun is waited for. Its client may be far
    /// from the owners, and could not write a key that others near them read all the time.
    fn look_again(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        self.note_contention(now.mono_ms);
        if self.is_update && self.join_queue(core, now, effects) {
            return;
        }
        let begun = self.votes.begun();
        let is_same = std::mem::replace(&mut self.begun, begun) == begun;
        let now_ms = core.clock.corrected_ms(now);
        // Ballots are drawn from the clock.
        let is_new = |b: Ballot| Stamp(b.number).millis().abs_diff(now_ms) < STOPPED_MS;
        let looks = (self.open_looks + 1) % LOOKS;
        if looks == 0 && is_same && begun.is_some_and(is_new) {
            return self.pause(now, LOOKS);
        }
        self.open_looks += 1;
        match looks {
            0 => self.begin_round(core, now, effects),
            looks => self.pause(now, looks),
        }
    }

    /// What is agreed on says what became of a write that may have been accepted: it is in the log,
    /// or it came to nothing, and is as if it had not been tried. What is not clean says nothing.
    fn judge_fate(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        let was_exposed = self.exposed;
        if self.votes.are_clean(core, &self.quorum) {
            let at = (self.start.bucket().number, &self.start.key[..]);
            let basis = Basis::of(&self.votes, at);
            // Nothing is proposed, so this is no round of anybody's.
            let turn = self.turn(core, now, Ballot::default());
            if basis.register.log.find(&turn.op).is_some() {
                let found = Proposal::new(core, at, &basis, (&turn, &self.change));
                let result = self.outcome(&found, turn.now_ms);
                self.exposed = false;
                self.cancel_looks(effects);
                self.complete(result, effects);
                self.phase = Phase::Over;
                return;
            }
            let (ballot, register) = (basis.ballot, &basis.register);
            let nothing = |tried: Tried| tried.came_to_nothing(&turn.op, ballot, register);
            if matches!(self.task, Task::Write(_)) && self.tried.is_some_and(nothing) {
                (self.tried, self.exposed) = (None, false);
            }
        }
        match self.exposed {
            false if self.queue_node(core, now).is_some() => self.begin_round(core, now, effects),
            _ if self.combined.is_some() => self.take_turn(core, now, was_exposed, effects),
            true => self.begin_again(core, now, effects),
            false => self.begin_round(core, now, effects),
        }
    }

    /// Answers a read by what the owners showed, unless its time is over.
    pub(super) fn show(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        let head = self.votes.highest().map(|shown| shown.head);
        let stale = self.is_stale_read();
        if stale && core.heeds_sessions() && head.map(|head| head.version) < self.floor {
            core.counts.widened += 1;
            let head_only = !self.wants_value();
            self.task = Task::Read {
                head_only,
                stale: false,
            };
            match self.task.quorum(&self.start) {
                Ok(quorum) => self.quorum = quorum,
                Err(error) => return self.fail(error, effects),
            }
            // What this owner showed is one of the answers that a quorum needs.
            return self.judge_look(core, now, effects);
        }
        if !stale && self.must_settle(core, now, head.as_ref()) {
            return self.begin_round(core, now, effects);
        }
        self.cancel_looks(effects);
        let live = head.is_some_and(|head| head.is_live(core.clock.reached_ms(now)));
        let value = self.votes.value().cloned().filter(|_| live);
        if live && self.wants_value() && value.is_none() {
            return self.begin_fetch(now, effects);
        }
        let (slot, votes) = (self.slot(), &self.votes);
        core.proposer
            .observe(&slot, votes.accepted(), votes.promised());
        let done = StrongDone {
            stale,
            ..StrongDone::read(head, live, value)
        };
        self.complete(Ok(done), effects);
        self.phase = Phase::Over;
    }

    /// Whether a read has found a value whose time is over, be it that it ended while the value was
    /// fetched or a round was under way: it is absent for good before anybody is told so.
    pub(super) fn must_settle(&self, core: &Core, now: Now, head: Option<&Head>) -> bool {
        let now_ms = core.clock.reached_ms(now);
        core.settles_expiry() && head.is_some_and(|head| head.is_expired(now_ms))
    }

    /// Of a long value one owner sends the whole, the others its head. Nobody sends it while a
    /// round is waited for: it would come with each look.
    pub(super) fn value_bytes_max(&self) -> Option<u32> {
        let asked = |owner: &Owner| match owner.state {
            OwnerState::Done | OwnerState::InFlight { .. } => true,
            OwnerState::Idle | OwnerState::Waiting { .. } | OwnerState::Lost => false,
        };
        let waits = self.open_looks % LOOKS == LOOKS - 1;
        match (self.phase, waits || self.owners.iter().any(asked)) {
            (Phase::Look, _) if !self.wants_value() => Some(0),
            (Phase::Look, true) if !self.is_stale_read() => Some(SHIPPED_BYTES_MAX as u32),
            (_, _) => self.start.read_bytes_max,
        }
    }

    /// Whether the newest value that the replicas reported exceeds the read's size limit.
    pub(super) fn is_over_limit(&self) -> bool {
        let exceeds = |most| {
            self.votes
                .highest()
                .is_some_and(|shown| shown.head.length > most)
        };
        self.start.read_bytes_max.is_some_and(exceeds)
    }
}
