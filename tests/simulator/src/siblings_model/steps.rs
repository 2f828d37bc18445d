//! The possible steps and their effects.

use super::records::{AssignDot, Id, NOTHING, OPS, floor, now_ms};
use super::state::{ATTEMPTS_MAX, CRASHER, FALLBACK, REPLICAS, State};
use super::{Act, Broken, Durability, Kind, Search, Source};
use annulet_protocol::timestamp::Stamp;

const PAIRS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

/// A state transition. Operations, attempts and nodes are given by index.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A client reads these nodes to get the context for its write.
    Read { op: u8, servers: u8 },
    /// A client takes its context from an acknowledgement.
    FromAck { op: u8, attempt: u8 },
    /// A node coordinates a put.
    AssignDot { attempt: u8, at: u8 },
    /// A client sends a delete.
    Delete { attempt: u8 },
    /// The record of an attempt reaches a node.
    Relay { attempt: u8, to: u8 },
    /// A replica merges another node's record.
    Push { from: u8, to: u8 },
    /// A replica's record is sent and delayed.
    Hold { from: u8 },
    /// The delayed record arrives.
    Late { to: u8 },
    /// The fallback node drops the hint that it has delivered.
    Drop,
    /// The replica that may crash syncs its record.
    Sync,
    /// That replica crashes and loses its unsynced data.
    Crash,
    /// The crashed replica merges the records of both others.
    Compare,
    /// A week passes.
    Wait,
    /// A replica stops accepting values at or below the floor from non-replicas.
    Close { at: u8 },
    /// A replica merges the records of the others.
    Gather { at: u8 },
    /// A replica raises its floor.
    Raise { at: u8 },
}

impl Search<'_> {
    /// Lists the possible next steps, including some that may change nothing.
    pub(super) fn steps(&self, state: &State, next: &mut Vec<Step>) {
        next.clear();
        for (op, act) in (0..).zip(&self.scenario.acts) {
            if state.ops[usize::from(op)].begun {
                self.attempt_steps(state, op, act, next)
            } else {
                self.begin_steps(state, op, act, next)
            }
        }
        self.transfer_steps(state, next);
        self.crash_steps(state, next);
        self.floor_steps(state, next);
    }

    fn begin_steps(&self, state: &State, op: u8, act: &Act, next: &mut Vec<Step>) {
        match act.source {
            Source::Blind => {}
            Source::Read => {
                let servers = REPLICAS + usize::from(self.scenario.hints);
                let sets = 1u8..1 << servers;
                let few = sets.filter(|set| set.count_ones() <= 2);
                let few = few.filter(|set| !(state.recovering && set >> CRASHER & 1 == 1));
                next.extend(few.map(|servers| Step::Read { op, servers }));
            }
            Source::Ack(of) => {
                let attempts = self.attempts(of).filter(|at| state.is_acknowledged(*at));
                next.extend(attempts.map(|at| Step::FromAck {
                    op,
                    attempt: at as u8,
                }));
            }
        }
    }

    fn attempt_steps(&self, state: &State, op: u8, act: &Act, next: &mut Vec<Step>) {
        let all = self.attempts(usize::from(op));
        let last = all.end;
        for index in all {
            let at = &state.attempts[index];
            let attempt = index as u8;
            match (at.made, act.kind) {
                (false, Kind::Delete) => next.push(Step::Delete { attempt }),
                (false, Kind::Put) if act.at_fallback && index + 1 == last => {
                    next.push(Step::AssignDot {
                        attempt,
                        at: FALLBACK as u8,
                    });
                }
                (false, Kind::Put) => {
                    let to = self.targets(state);
                    next.extend(to.map(|at| Step::AssignDot {
                        attempt,
                        at: at as u8,
                    }));
                }
                (true, _) if !at.waits => {
                    let to = self.targets(state);
                    next.extend(to.map(|to| Step::Relay {
                        attempt,
                        to: to as u8,
                    }));
                    if self.scenario.hints {
                        next.push(Step::Relay {
                            attempt,
                            to: FALLBACK as u8,
                        });
                    }
                }
                (true, _) => {}
            }
        }
    }

    /// The replicas that a message may reach, with only one of those that are interchangeable.
    fn targets<'a>(&self, state: &'a State) -> impl Iterator<Item = usize> + use<'a> {
        // The replica that may crash is not interchangeable with the others.
        let first = usize::from(self.scenario.crash.is_some());
        let untouched = (first..REPLICAS).filter(|at| state.is_untouched(*at));
        let spare = untouched.skip(1).map(|at| 1u8 << at).sum::<u8>();
        (0..REPLICAS).filter(move |at| spare >> at & 1 == 0)
    }

    fn transfer_steps(&self, state: &State, next: &mut Vec<Step>) {
        if self.scenario.pushes {
            let pushes = PAIRS.map(|(from, to)| Step::Push {
                from: from as u8,
                to: to as u8,
            });
            next.extend(pushes);
        }
        if self.scenario.holds {
            match state.held {
                NOTHING => next.extend((0..REPLICAS as u8).map(|from| Step::Hold { from })),
                _ => next.extend((0..REPLICAS as u8).map(|to| Step::Late { to })),
            }
        }
        if self.scenario.hints && state.records[FALLBACK] != NOTHING {
            let from = FALLBACK as u8;
            next.extend(
                self.targets(state)
                    .map(|to| Step::Push { from, to: to as u8 }),
            );
            next.push(Step::Drop);
        }
    }

    fn crash_steps(&self, state: &State, next: &mut Vec<Step>) {
        if self.scenario.crash.is_none() {
            return;
        }
        if !state.crashed {
            next.extend([Step::Sync, Step::Crash]);
        }
        if state.recovering {
            next.push(Step::Compare);
        }
    }

    fn floor_steps(&self, state: &State, next: &mut Vec<Step>) {
        if self.scenario.later && !state.later {
            next.push(Step::Wait);
        }
        if !(self.scenario.floors && state.later) {
            return;
        }
        for at in 0..REPLICAS as u8 {
            let all = (1 << REPLICAS) - 1;
            let has = |set: u8| set >> at & 1 == 1;
            let ready = match self.broken {
                Some(Broken::GatheredEarly) => has(state.closed),
                _ => state.closed == all,
            };
            if !has(state.closed) {
                next.push(Step::Close { at });
            } else if ready && !has(state.gathered) && !state.recovering {
                next.push(Step::Gather { at });
            }
            let proved = state.gathered == all || self.broken == Some(Broken::Unproved);
            if proved && !has(state.raised) {
                next.push(Step::Raise { at });
            }
        }
    }

    /// The state after a step, or `None` if the step is not possible.
    pub(super) fn apply(&mut self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match step {
            Step::Read { op, servers } => self.read(&mut state, usize::from(op), servers)?,
            Step::FromAck { op, attempt } => {
                self.chain(&mut state, usize::from(op), usize::from(attempt))?;
            }
            Step::AssignDot { attempt, at } => {
                self.assign_dot(&mut state, usize::from(attempt), usize::from(at))?;
            }
            Step::Delete { attempt } => {
                let context = state.ops[self.op_of(usize::from(attempt))].context;
                let at = &mut state.attempts[usize::from(attempt)];
                at.made = true;
                at.record = context;
            }
            Step::Relay { attempt, to } => {
                self.relay(&mut state, usize::from(attempt), usize::from(to))?;
            }
            Step::Push { from, to } => {
                self.push(&mut state, usize::from(from), usize::from(to))?;
            }
            Step::Hold { from } => state.held = state.records[usize::from(from)],
            Step::Late { to } => self.take(&mut state, usize::from(to), before.held),
            Step::Drop => self.drop_hint(&mut state)?,
            Step::Sync => sync(&mut state),
            Step::Crash => self.crash(&mut state),
            Step::Compare => {
                state.recovering = false;
                for record in &before.records[1..REPLICAS] {
                    self.take(&mut state, CRASHER, *record);
                }
            }
            Step::Wait => {
                state.later = true;
                // A hint that is older than half of the grace period is quarantined.
                if self.broken != Some(Broken::QuarantinedMerged) {
                    self.reset_fallback(&mut state);
                }
            }
            Step::Close { at } => state.closed |= 1 << at,
            Step::Gather { at } => self.gather(&mut state, usize::from(at)),
            Step::Raise { at } => self.raise(&mut state, usize::from(at)),
        }
        for attempt in 0..ATTEMPTS_MAX {
            if state.is_acknowledged(attempt) {
                state.ops[self.op_of(attempt)].acked = true;
            }
        }
        Some(state)
    }

    fn read(&mut self, state: &mut State, op: usize, servers: u8) -> Option<()> {
        let mut record = NOTHING;
        for at in (0..=FALLBACK).filter(|at| servers >> at & 1 == 1) {
            record = self.records.merge(record, state.records[at]);
        }
        let shown = self.records.shown(record);
        // A delete needs a value to remove.
        if self.scenario.acts[op].kind == Kind::Delete && shown == 0 {
            return None;
        }
        let context = self.records.context(record);
        begin(state, op, context, shown);
        Some(())
    }

    /// A put's reply is a valid context only if its value has no siblings.
    fn chain(&mut self, state: &mut State, op: usize, attempt: usize) -> Option<()> {
        let of = self.op_of(attempt);
        let record = state.attempts[attempt].record;
        let hidden = self.broken == Some(Broken::SiblingsHidden);
        if self.records.shown(record) != 1 << of && !hidden {
            return None;
        }
        let context = self.records.context(record);
        begin(state, op, context, 1 << of);
        Some(())
    }

    fn assign_dot(&mut self, state: &mut State, attempt: usize, at: usize) -> Option<()> {
        let op = self.op_of(attempt);
        let first = self.attempts(op).start;
        if state.ops[op].sent == 0 {
            state.ops[op].sent = 1 + u8::from(state.later);
        }
        let tenure = match at {
            FALLBACK if self.broken == Some(Broken::TenureKept) => 0,
            FALLBACK => state.tenure,
            CRASHER if self.broken == Some(Broken::IncarnationKept) => 0,
            CRASHER => u8::from(state.crashed),
            _ => 0,
        };
        let held = state.records[at];
        let raised = state.raised >> at & 1 == 1;
        let early = raised && self.broken == Some(Broken::DotBelowFloor);
        let from = Stamp::at(now_ms(state.later && !early)).0;
        let separate = self.broken == Some(Broken::RetriedAsAnother);
        let mut assign = AssignDot {
            record: held,
            context: state.ops[op].context,
            op: op as u64 + if separate { OPS * attempt as u64 } else { 0 },
            sent_later: state.ops[op].sent == 2,
            again: attempt > first || at == FALLBACK,
            node: at as u8,
            tenure,
            stamp: Stamp(from + 1 + state.assigned(at)),
        };
        if early {
            // Model a slow clock, and a record that does not have the floor as its base.
            assign.record = NOTHING;
            assign.tenure = u8::MAX;
            assign.sent_later = false;
        }
        let (mut record, dot) = self.records.put(assign)?;
        if early {
            record = self.records.merge(held, record);
        }
        let made = &mut state.attempts[attempt];
        made.made = true;
        made.node = at as u8;
        made.dot = dot;
        made.holders = 1 << at;
        made.done = true;
        made.reached = at != FALLBACK;
        made.record = record;
        if dot.is_some() && self.broken == Some(Broken::DottedAlone) {
            let alone = AssignDot {
                record: NOTHING,
                ..assign
            };
            made.record = self.records.put(alone)?.0;
        }
        self.keep(state, at, record);
        let group = self.scenario.crash == Some(Durability::Group);
        let synced = state.durable == state.records[CRASHER];
        let waits = group && at == CRASHER && !state.crashed && !synced;
        let early_known = self.broken == Some(Broken::KnownUnsynced) && dot.is_none();
        state.attempts[attempt].waits = waits && !early_known;
        Some(())
    }

    /// Stores a node's new record.
    fn keep(&mut self, state: &mut State, at: usize, record: Id) {
        let record = match self.broken {
            Some(Broken::PastForgotten) => self.records.forget(record, u64::MAX),
            _ if state.later => self.records.forget(record, now_ms(true)),
            _ => record,
        };
        state.records[at] = record;
    }

    /// Merges a record into a node's record.
    pub(super) fn take(&mut self, state: &mut State, at: usize, record: Id) {
        #[cfg(feature = "faults")]
        let record = match self.broken {
            Some(Broken::BaseIgnored) => {
                let without = self.records.get(record).without_base();
                self.records.id(without)
            }
            _ => record,
        };
        let merged = self.records.merge(state.records[at], record);
        if merged != state.records[at] {
            self.keep(state, at, merged);
        }
    }

    fn relay(&mut self, state: &mut State, attempt: usize, to: usize) -> Option<()> {
        let Attempted { record, own } = self.attempted(state, attempt);
        let refuses = match to {
            FALLBACK => state.later && self.broken != Some(Broken::LateKept),
            _ => state.closed >> to & 1 == 1 && self.broken != Some(Broken::LateTaken),
        };
        if own && refuses {
            return None;
        }
        self.take(state, to, record);
        let at = &mut state.attempts[attempt];
        at.holders |= 1 << to;
        at.done = true;
        at.reached |= to != FALLBACK;
        // The acknowledgement follows a sync, which also covers all earlier writes.
        if to == CRASHER && self.scenario.crash == Some(Durability::Group) {
            sync(state);
        }
        Some(())
    }

    /// The record of an attempt, and whether the attempt's own value is at or below the floor.
    fn attempted(&self, state: &State, attempt: usize) -> Attempted {
        let record = state.attempts[attempt].record;
        let op = self.op_of(attempt) as u64;
        let mut one = self.records.get(record).iter();
        let own = one.find(|one| one.write.op.sequence % OPS == op);
        let own = own.is_some_and(|one| one.dots.iter().any(|m| m.dot.stamp <= floor()));
        Attempted { record, own }
    }

    fn push(&mut self, state: &mut State, from: usize, to: usize) -> Option<()> {
        let record = state.records[from];
        if from == FALLBACK {
            let old =
                |assigned: &annulet_protocol::siblings::SiblingDot| assigned.dot.stamp <= floor();
            let kept = self.records.get(record);
            let old = kept.iter().any(|one| one.dots.iter().any(old));
            if old && state.closed >> to & 1 == 1 && self.broken != Some(Broken::LateTaken) {
                return None;
            }
            for attempt in &mut state.attempts {
                attempt.reached |= attempt.holders >> FALLBACK & 1 == 1;
            }
        }
        self.take(state, to, record);
        Some(())
    }

    /// Drops the hint once one replica has it, since replicas exchange their records.
    fn drop_hint(&mut self, state: &mut State) -> Option<()> {
        let kept = state.records[FALLBACK];
        let has = (0..REPLICAS).any(|at| {
            let record = state.records[at];
            self.records.merge(record, kept) == record
        });
        self.reset_fallback(state);
        has.then_some(())
    }

    /// Clears the fallback node's hint and makes the node a new actor.
    fn reset_fallback(&self, state: &mut State) {
        state.records[FALLBACK] = NOTHING;
        state.tenure = state.assigned(FALLBACK) as u8;
        for attempt in &mut state.attempts {
            attempt.holders &= !(1 << FALLBACK);
        }
    }

    fn crash(&mut self, state: &mut State) {
        state.crashed = true;
        let asynchronous = self.scenario.crash == Some(Durability::Async);
        state.recovering = asynchronous && self.broken != Some(Broken::NotCompared);
        let durable = state.durable;
        for attempt in &mut state.attempts {
            if attempt.waits {
                // The reply was never sent, so no other node will learn of the attempt.
                attempt.record = NOTHING;
                attempt.holders = 0;
            }
            let has = self.records.merge(durable, attempt.record) == durable;
            if !has {
                // The crashed replica no longer counts toward this attempt's quorum.
                attempt.holders &= !(1 << CRASHER);
            }
        }
        (state.records[CRASHER], state.durable) = (durable, NOTHING);
    }

    fn gather(&mut self, state: &mut State, at: usize) {
        for from in (0..REPLICAS).filter(|from| *from != at) {
            let record = state.records[from];
            self.take(state, at, record);
        }
        state.gathered |= 1 << at;
        if at == CRASHER && self.broken != Some(Broken::GatheredUnsynced) {
            sync(state);
        }
    }

    fn raise(&mut self, state: &mut State, at: usize) {
        state.raised |= 1 << at;
        let raised = self.records.raise(state.records[at]);
        self.keep(state, at, raised);
        // An empty record is not stored, and is returned with the floor as its base.
        let nothing = self.records.get(state.records[at]).is_nothing();
        if nothing && self.broken == Some(Broken::AbsentUnfloored) {
            state.records[at] = NOTHING;
        }
        if at == CRASHER && self.scenario.crash.is_some() && !state.crashed {
            // The floor is durable, and is the base of every record.
            state.durable = self.records.raise(state.durable);
        }
    }
}

struct Attempted {
    record: Id,
    own: bool,
}

/// Starts an operation with this context. Its client has seen the values in `shown` and,
/// transitively, the values that their writers had seen.
fn begin(state: &mut State, op: usize, context: Id, shown: u8) {
    let before = (0..state.ops.len()).filter(|of| shown >> of & 1 == 1);
    let seen = before
        .map(|of| state.ops[of].seen)
        .fold(shown, |a, b| a | b);
    let begun = &mut state.ops[op];
    begun.begun = true;
    begun.context = context;
    begun.seen = seen;
}

fn sync(state: &mut State) {
    if !state.crashed {
        state.durable = state.records[CRASHER];
        state
            .attempts
            .iter_mut()
            .for_each(|attempt| attempt.waits = false);
    }
}
