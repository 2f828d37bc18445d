//! Records of the metadata log: their predecessors, and their relation to a node's log.

use super::state::{Life, PROPOSALS_MAX, RecoveryPhase, State};
use super::{Broken, Search, is_majority};
use annulet_protocol::ids::EpochHash;
use annulet_protocol::metadata::EpochId;
use annulet_ring::metadata::{self, Relation};

/// The record of the first recovery. Lower indexes are the first epoch and the proposals.
pub(super) const RECOVERED: u8 = PROPOSALS_MAX as u8 + 1;

pub(super) const LEFT_SILENTLY: &str = "a node abandoned an epoch that it served under";
pub(super) const UNDONE: &str = "a running node holds an epoch that a recovery discarded";

/// The initial record or a proposed one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) before: u8,
    pub(super) number: u8,
    pub(super) voters: u8,
}

/// The relation of a record to a node's log head.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    /// The node's log contains the record.
    Known,
    /// The record extends the node's log.
    Extends,
    Fork,
}

/// How a node receives a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The record is offered to a running node.
    Offered,
    /// A returning node asks for the record.
    Returning,
}

impl Record {
    /// The first epoch.
    pub(super) fn first(voters: u8) -> Self {
        Self {
            before: 0,
            number: 0,
            voters,
        }
    }

    /// A successor of this record, whose own index is `before`.
    pub(super) fn followed_by(self, before: u8, voters: u8) -> Self {
        Self {
            before,
            number: self.number + 1,
            voters,
        }
    }
}

impl Search<'_> {
    /// All records: the first epoch, the proposed ones, and those that recoveries have written.
    pub(super) fn records<'s>(&self, state: &'s State) -> impl Iterator<Item = u8> + use<'s> {
        let written = (RECOVERED..).zip(&state.recoveries);
        let written = written.filter(|(_, recovery)| recovery.course == RecoveryPhase::Written);
        (0..self.scenario.records.len() as u8).chain(written.map(|(record, _)| record))
    }

    /// The record that this one follows.
    pub(super) fn before(&self, state: &State, record: u8) -> u8 {
        match record.checked_sub(RECOVERED) {
            Some(recovery) => {
                let recovery = &state.recoveries[usize::from(recovery)];
                match recovery.value {
                    0 => recovery.newest,
                    accepted => accepted,
                }
            }
            None => self.scenario.records[usize::from(record)].before,
        }
    }

    pub(super) fn voters(&self, state: &State, record: u8) -> u8 {
        match record.checked_sub(RECOVERED) {
            Some(recovery) => state.recoveries[usize::from(recovery)].voters,
            None => self.scenario.records[usize::from(record)].voters,
        }
    }

    pub(super) fn generation(&self, state: &State, record: u8) -> u8 {
        match record.checked_sub(RECOVERED) {
            Some(recovery) => state.recoveries[usize::from(recovery)].generation,
            None => 0,
        }
    }

    pub(super) fn number(&self, state: &State, record: u8) -> u8 {
        if record < RECOVERED {
            self.scenario.records[usize::from(record)].number
        } else {
            1 + self.number(state, self.before(state, record))
        }
    }

    fn point(&self, state: &State, record: u8) -> EpochId {
        EpochId {
            generation: self.generation(state, record).into(),
            number: self.number(state, record).into(),
            hash: hash(record),
        }
    }

    /// The relation of a record to the log head `newest`.
    pub(super) fn fit(&self, state: &State, newest: u8, record: u8) -> Fit {
        let relation = |ours, theirs| {
            let [here, there] = [ours, theirs].map(|record| self.point(state, record));
            metadata::relation(here, 0, there, |number| {
                let mut at = ours;
                while u64::from(self.number(state, at)) > number {
                    at = self.before(state, at);
                }
                Some(hash(at))
            })
        };
        if let Relation::Same | Relation::Behind = relation(newest, record) {
            return Fit::Known;
        }
        match relation(record, newest) {
            Relation::Same | Relation::Behind => Fit::Extends,
            Relation::Ahead | Relation::Fork | Relation::Abandoned => Fit::Fork,
        }
    }

    /// Whether the log with head `newest` contains a record.
    pub(super) fn holds(&self, state: &State, newest: u8, record: u8) -> bool {
        let number = self.number(state, record);
        let mut at = newest;
        while self.number(state, at) > number {
            at = self.before(state, at);
        }
        at == record
    }

    /// The nodes that hold a record, or held it until they lost their disk.
    pub(super) fn holders(&self, state: &State, record: u8) -> u8 {
        state.nodes_where(|node| self.holds(state, node.newest, record))
    }

    /// The nodes that are up.
    pub(super) fn up(&self, state: &State) -> u8 {
        let all = (1 << self.nodes) - 1;
        all & state.nodes_where(|node| node.life == Life::Up)
    }

    /// Whether a set of nodes counts as a majority of a record's voters.
    pub(super) fn decides(&self, state: &State, record: u8, set: u8) -> bool {
        let voters = self.voters(state, record);
        let one = self.breaks(Broken::OneDecides) && set & voters != 0;
        one || is_majority(voters, set)
    }

    /// Offers a node a record with all its predecessors. Returns whether the node then holds it.
    pub(super) fn take(&self, state: &mut State, node: usize, record: u8, how: Delivery) -> bool {
        let here = state.nodes[node];
        let generation = self.generation(state, record);
        let fit = self.fit(state, here.newest, record);
        if fit == Fit::Known {
            return true;
        }
        if here.sealed > generation && !self.breaks(Broken::VotesSealed) {
            return false;
        }
        let order = |record| (self.generation(state, record), self.number(state, record));
        let higher = order(record) > order(here.newest);
        let passes = self.breaks(Broken::NumbersCompared) && higher;
        if fit == Fit::Fork && !passes {
            if generation < self.generation(state, here.newest) {
                return false;
            }
            if how == Delivery::Offered && self.all_asked(state) {
                state.broken = Some(UNDONE);
            }
            state.nodes[node].life = Life::Stopped;
            return false;
        }
        if !self.holds(state, record, here.acts) {
            state.broken = Some(LEFT_SILENTLY);
        }
        let before = self.before(state, record);
        let at = &mut state.nodes[node];
        at.newest = record;
        at.promised = 0;
        at.accepted = 0;
        at.value = 0;
        if record < RECOVERED {
            // The proposer served under the preceding epoch.
            at.acts = before;
        }
        true
    }

    /// Whether every recovery has asked all live nodes.
    pub(super) fn all_asked(&self, state: &State) -> bool {
        let mut written = state.recoveries.iter();
        written.all(|recovery| recovery.course != RecoveryPhase::Written || recovery.full)
    }
}

fn hash(record: u8) -> EpochHash {
    EpochHash([record; 16])
}
