//! The steps of proposals and nodes. The steps of recoveries are in `recovery`.

use super::records::Delivery;
use super::state::{Life, Phase, State, ballot};
use super::{Broken, Search, has};
use annulet_replica::acceptor::Accepted;

/// A state transition. Nodes, proposals, recoveries and records are given by index.
#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "traces print the fields with `Debug`")]
pub(super) enum Step {
    /// A proposal starts.
    Begin(u8),
    /// A proposal's prepare reaches a voter, whose reply may be lost.
    Prepare(u8, u8, Answer),
    /// A proposal's accept reaches a voter.
    Accept(u8, u8, Answer),
    /// A voter replies to a proposal that another record was decided.
    Decided(u8, u8),
    Conclude(u8),
    /// A node stores a record.
    Take(u8, u8),
    Settle(u8),
    Leave(u8),
    Die(u8),
    /// A node returns, and learns of the newest recovery from the second node.
    Return(u8, Option<u8>),
    Forget(u8),
    /// A recovery asks a node.
    Ask(u8, u8),
    Write(u8),
}

/// Whether a reply arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Came,
    Lost,
}

pub(super) type Steps = Vec<(Step, State)>;

impl Search<'_> {
    /// Lists the possible next steps, each with the resulting state.
    pub(super) fn steps(&self, state: &State, out: &mut Steps) {
        for proposal in 0..self.scenario.proposals.len() {
            match state.proposals[proposal].phase {
                Phase::Waiting => self.begin(state, proposal, out),
                Phase::Preparing | Phase::Accepting | Phase::Over => {
                    self.deliver(state, proposal, out);
                    self.conclude(state, proposal, out);
                }
            }
        }
        for node in 0..self.nodes {
            match state.nodes[node].life {
                Life::Up => {
                    self.learn(state, node, out);
                    self.leave(state, node, out);
                    self.die(state, node, out);
                }
                Life::Dead => self.rejoin(state, node, out),
                Life::Left | Life::Stopped => {}
            }
        }
        for recovery in 0..self.scenario.recoveries {
            self.recover(state, recovery, out);
        }
    }

    /// Whether a node is fenced against all successors of a record.
    fn is_sealed(&self, state: &State, node: usize, base: u8) -> bool {
        state.nodes[node].sealed > self.generation(state, base)
    }

    /// Whether the proposer is still running a proposal.
    fn is_driven(&self, state: &State, proposal: usize) -> bool {
        let by = self.scenario.proposals[proposal];
        let over = state.proposals[proposal].phase == Phase::Over;
        let up = state.nodes[by.node].life == Life::Up;
        !over && up && !self.is_sealed(state, by.node, by.base)
    }

    fn begin(&self, state: &State, proposal: usize, out: &mut Steps) {
        let by = self.scenario.proposals[proposal];
        let node = &state.nodes[by.node];
        let own = own_record(proposal);
        let hold = self.up(state) & self.holders(state, by.base);
        let receipts = self.decides(state, own, hold) || self.breaks(Broken::NoReceipts);
        if node.acts == by.base && node.newest == by.base && receipts {
            let mut after = *state;
            after.proposals[proposal].phase = Phase::Preparing;
            if self.is_driven(&after, proposal) {
                out.push((Step::Begin(proposal as u8), after));
            }
        }
    }

    /// Delivers a proposal's messages to the voters that hold its base. A voter that lacks the base
    /// must receive it first.
    fn deliver(&self, state: &State, proposal: usize, out: &mut Steps) {
        let by = self.scenario.proposals[proposal];
        let voters = self.voters(state, by.base) & self.up(state);
        let driven = self.is_driven(state, proposal);
        for node in (0..self.nodes).filter(|node| has(voters, *node)) {
            let newest = state.nodes[node].newest;
            if newest != by.base {
                if driven && self.holds(state, newest, by.base) {
                    self.send_decided(state, proposal, node, out);
                }
                continue;
            }
            if self.is_sealed(state, node, by.base) {
                continue;
            }
            self.prepare(state, proposal, node, out);
            let sent = state.proposals[proposal].phase != Phase::Preparing;
            if sent && state.proposals[proposal].value > 0 {
                self.accept(state, proposal, node, out);
            }
        }
    }

    /// A voter replies with the decided record, and the proposer stores it.
    fn send_decided(&self, state: &State, proposal: usize, node: usize, out: &mut Steps) {
        let by = self.scenario.proposals[proposal];
        let mut next = state.nodes[node].newest;
        while self.before(state, next) != by.base {
            next = self.before(state, next);
        }
        let mut after = *state;
        self.take(&mut after, by.node, next, Delivery::Offered);
        end(&mut after, proposal);
        out.push((Step::Decided(proposal as u8, node as u8), after));
    }

    fn prepare(&self, state: &State, proposal: usize, node: usize, out: &mut Steps) {
        let mut after = *state;
        let at = &mut after.nodes[node];
        let mut acceptor = at.acceptor();
        if acceptor.prepare(ballot(number(proposal))).is_err() {
            return;
        }
        at.become_acceptor(&acceptor);
        let accepted = at.accepted;
        let value = at.value;
        let step = |answer| Step::Prepare(proposal as u8, node as u8, answer);
        out.push((step(Answer::Lost), after));
        let asking = state.proposals[proposal].phase == Phase::Preparing;
        if !asking || !self.is_driven(state, proposal) {
            return;
        }
        let running = &mut after.proposals[proposal];
        running.answered |= 1 << node;
        if accepted > running.ballot {
            running.ballot = accepted;
            running.value = value;
        }
        out.push((step(Answer::Came), after));
    }

    fn accept(&self, state: &State, proposal: usize, node: usize, out: &mut Steps) {
        let by = self.scenario.proposals[proposal];
        let mut after = *state;
        let value = state.proposals[proposal].value;
        let mut acceptor = after.nodes[node].acceptor();
        let accept = Accepted {
            ballot: ballot(number(proposal)),
            value,
            next: None,
        };
        if acceptor.accept(accept).is_err() {
            return;
        }
        after.nodes[node].become_acceptor(&acceptor);
        let running = &mut after.proposals[proposal];
        if !has(after.decided, value.into()) {
            running.granted |= 1 << node;
            if self.decides(state, by.base, running.granted) {
                after.decided |= 1 << value;
                // Further votes for the record change nothing.
                after.proposals.iter_mut().for_each(|other| {
                    if other.value == value && other.phase != Phase::Preparing {
                        other.granted = 0;
                    }
                });
            }
        }
        let step = |answer| Step::Accept(proposal as u8, node as u8, answer);
        out.push((step(Answer::Lost), after));
        if self.is_driven(state, proposal) {
            after.proposals[proposal].answered |= 1 << node;
            out.push((step(Answer::Came), after));
        }
    }

    fn conclude(&self, state: &State, proposal: usize, out: &mut Steps) {
        let by = self.scenario.proposals[proposal];
        let running = &state.proposals[proposal];
        let enough = self.decides(state, by.base, running.answered);
        if !enough || !self.is_driven(state, proposal) {
            return;
        }
        let mut after = *state;
        match running.phase {
            Phase::Preparing => {
                let after = &mut after.proposals[proposal];
                after.phase = Phase::Accepting;
                after.ballot = 0;
                after.answered = 0;
                if running.value == 0 || self.breaks(Broken::OwnRecordKept) {
                    after.value = own_record(proposal);
                }
            }
            Phase::Accepting => {
                self.take(&mut after, by.node, running.value, Delivery::Offered);
                end(&mut after, proposal);
            }
            Phase::Waiting | Phase::Over => return,
        }
        out.push((Step::Conclude(proposal as u8), after));
    }

    /// A node stores a record, or begins to serve under its newest one.
    fn learn(&self, state: &State, node: usize, out: &mut Steps) {
        let here = state.nodes[node];
        for record in self.records(state) {
            let reported = self.is_written(record) || self.holders(state, record) != 0;
            let mut after = *state;
            if !reported || self.holds(state, here.newest, record) {
                continue;
            }
            let taken = self.take(&mut after, node, record, Delivery::Offered);
            if taken || after.nodes[node].life == Life::Stopped {
                out.push((Step::Take(node as u8, record), after));
            }
        }
        let held = self.decides(state, here.newest, self.holders(state, here.newest));
        let sealed = self.is_sealed(state, node, here.newest);
        if here.acts != here.newest && !sealed && (held || self.breaks(Broken::ActedEarly)) {
            let mut after = *state;
            after.nodes[node].acts = here.newest;
            out.push((Step::Settle(node as u8), after));
        }
    }

    /// A former voter leaves once it serves under an epoch without it. It never becomes a voter
    /// again, because a decommissioning node is not an active member.
    fn leave(&self, state: &State, node: usize, out: &mut Steps) {
        if self.scenario.recoveries > 0 {
            return;
        }
        let here = state.nodes[node];
        let last = if self.breaks(Broken::LeftEarly) {
            here.newest
        } else {
            here.acts
        };
        let keeps = |record: u8| has(self.voters(state, record), node);
        let records = || self.records(state).filter(|record| keeps(*record));
        let was = records().any(|record| self.holds(state, last, record));
        let stays = records().any(|record| self.holds(state, record, last));
        if was && !stays {
            let mut after = *state;
            after.nodes[node].life = Life::Left;
            out.push((Step::Leave(node as u8), after));
        }
    }

    fn die(&self, state: &State, node: usize, out: &mut Steps) {
        let mut after = *state;
        after.nodes[node].life = Life::Dead;
        after.deaths += 1;
        let bounded = self.scenario.recoveries > 0 || self.enough_live(&after);
        if state.deaths < self.scenario.deaths && bounded {
            out.push((Step::Die(node as u8), after));
        }
        let here = &mut after.nodes[node];
        let voted = here.promised > 0;
        if self.breaks(Broken::VotesForgotten) && !state.forgotten && voted {
            here.promised = 0;
            here.accepted = 0;
            here.value = 0;
            here.life = Life::Up;
            after.forgotten = true;
            after.deaths = state.deaths;
            out.push((Step::Forget(node as u8), after));
        }
    }
}

/// The record of a proposal.
pub(super) fn own_record(proposal: usize) -> u8 {
    proposal as u8 + 1
}

/// The ballot number of a proposal.
fn number(proposal: usize) -> u8 {
    proposal as u8 + 1
}

/// Finishes a proposal. Its accept messages, if it sent any, may still arrive.
fn end(state: &mut State, proposal: usize) {
    let running = &mut state.proposals[proposal];
    if running.phase == Phase::Preparing {
        running.value = 0;
    }
    running.phase = Phase::Over;
    running.ballot = 0;
    running.answered = 0;
}
