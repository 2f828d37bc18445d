//! The steps of recoveries (forced reconfigurations) and of returning nodes.

use super::records::{Delivery, Fit, RECOVERED};
use super::state::{Life, Recovery, RecoveryPhase, State};
use super::steps::{Step, Steps};
use super::{Broken, Search, has};

/// The highest generation that is explored.
const GENERATION_MAX: u8 = 3;

impl Search<'_> {
    /// Whether a record is one that a recovery writes.
    pub(super) fn is_written(&self, record: u8) -> bool {
        record >= RECOVERED
    }

    pub(super) fn recover(&self, state: &State, recovery: usize, out: &mut Steps) {
        let running = &state.recoveries[recovery];
        // Recoveries are interchangeable, so they begin in index order.
        let waits = recovery > 0 && state.recoveries[recovery - 1].generation == 0;
        if running.course != RecoveryPhase::Asking || state.deaths == 0 || waits {
            return;
        }
        let up = self.up(state);
        for node in (0..self.nodes).filter(|node| has(up & !running.asked, *node)) {
            if let Some(after) = self.ask(state, recovery, node) {
                out.push((Step::Ask(recovery as u8, node as u8), after));
            }
        }
        let full = up & !running.asked == 0;
        if running.asked != 0 && (full || self.scenario.partial) {
            let mut after = *state;
            let written = &mut after.recoveries[recovery];
            written.course = RecoveryPhase::Written;
            written.full = full;
            written.voters = voters(running.asked);
            out.push((Step::Write(recovery as u8), after));
        }
    }

    /// A node is fenced and replies.
    fn ask(&self, state: &State, recovery: usize, node: usize) -> Option<State> {
        let mut after = *state;
        let here = &mut after.nodes[node];
        let running = &mut after.recoveries[recovery];
        let of_record = self.generation(state, here.newest);
        let heard = if self.breaks(Broken::GenerationReused) {
            of_record
        } else {
            of_record.max(here.sealed)
        };
        if running.asked == 0 {
            running.generation = running.generation.max(1 + heard);
        }
        if heard >= running.generation {
            if !self.breaks(Broken::NotAskedAgain) {
                *running = Recovery {
                    generation: 1 + heard,
                    ..Recovery::default()
                };
                return (running.generation <= GENERATION_MAX).then_some(after);
            }
            running.generation = 1 + heard;
        }
        if running.generation > GENERATION_MAX {
            return None;
        }
        if !self.breaks(Broken::Unsealed) {
            here.sealed = here.sealed.max(running.generation);
        }
        let first = running.asked == 0;
        running.asked |= 1 << node;
        let fit = if first {
            Fit::Extends
        } else {
            self.fit(state, running.newest, here.newest)
        };
        match fit {
            Fit::Fork => {
                running.course = RecoveryPhase::Shown;
                return Some(after);
            }
            Fit::Extends => {
                running.newest = here.newest;
                running.ballot = 0;
                running.value = 0;
            }
            Fit::Known => {}
        }
        if here.newest == running.newest && here.accepted > running.ballot {
            running.ballot = here.accepted;
            running.value = here.value;
        }
        Some(after)
    }

    /// A crashed node returns with its disk. After a recovery, it asks a node that holds the newest
    /// recovered record.
    pub(super) fn rejoin(&self, state: &State, node: usize, out: &mut Steps) {
        if !self.scenario.returns {
            return;
        }
        let written = self.records(state).filter(|record| *record >= RECOVERED);
        let newest = written.max_by_key(|record| self.generation(state, *record));
        let Some(newest) = newest else {
            let mut after = *state;
            after.nodes[node].life = Life::Up;
            out.push((Step::Return(node as u8, None), after));
            return;
        };
        let reported_by = self.up(state) & self.holders(state, newest);
        for by in (0..self.nodes).filter(|by| has(reported_by, *by)) {
            let mut after = *state;
            let record = state.nodes[by].newest;
            if self.take(&mut after, node, record, Delivery::Returning) {
                after.nodes[node].life = Life::Up;
            }
            if after.nodes[node].life != Life::Dead {
                out.push((Step::Return(node as u8, Some(by as u8)), after));
            }
        }
    }
}

/// The voters of a recovered record: three of the nodes that replied, or one if there are fewer.
fn voters(asked: u8) -> u8 {
    let count = if asked.count_ones() < 3 { 1 } else { 3 };
    let nodes = (0..u8::BITS as usize).filter(|node| has(asked, *node));
    nodes.take(count).fold(0, |set, node| set | 1 << node)
}
