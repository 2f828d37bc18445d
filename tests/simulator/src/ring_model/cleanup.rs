//! The steps that deliver hints, and that end a bucket move.

use super::state::State;
use super::steps::{GONE, Step, Steps, has};
use super::{Broken, Search};

impl Search<'_> {
    /// The nodes that take hints under an epoch: those of the regions of its current layout.
    pub(super) fn fallbacks(&self, epoch: u8) -> u8 {
        if self.breaks(Broken::LateHints) {
            u8::MAX
        } else {
            self.regions_of(self.epochs[usize::from(epoch)].current)
        }
    }

    /// All nodes of the regions in which a set has nodes.
    fn regions_of(&self, set: u8) -> u8 {
        let regions = [self.remote, !self.remote].into_iter();
        regions.filter(|region| region & set != 0).sum()
    }

    pub(super) fn clean_up(&self, state: &State, out: &mut Steps) {
        let last = self.epochs.len() - 1;
        let replicas = self.epochs[last].current;
        let home = self.regions_of(replicas);
        let nodes = &state.nodes[..self.nodes];
        for (node, at) in nodes.iter().enumerate() {
            self.replay(state, node, out);
            let keeps_hint = has(home, node) || self.breaks(Broken::HintsNotAwaited);
            let is_drained =
                (has(replicas, node) || at.accepted == 0) && (keeps_hint || at.hint == 0);
            if usize::from(at.known) == last && is_drained && !at.confirmed {
                let mut after = *state;
                after.nodes[node].confirmed = true;
                out.push((Step::Confirm(node as u8), after));
            }
        }
        if nodes.iter().all(|at| at.confirmed) {
            let mut after = *state;
            for node in (0..self.nodes).filter(|node| !has(home, *node)) {
                after.nodes[node].empty();
                after.nodes[node].hint = 0;
            }
            after.broken = after.is_gone().then_some(GONE);
            out.push((Step::Erase, after));
        }
    }

    fn replay(&self, state: &State, from: usize, out: &mut Steps) {
        let holder = &state.nodes[from];
        let replicas = self.epochs[usize::from(holder.known)].replicas();
        for to in (0..self.nodes).filter(|to| holder.hint != 0 && has(replicas, *to)) {
            let mut after = *state;
            if self.admits(&mut after.nodes[to], to, holder.known) {
                after.nodes[to].take(holder.hint, state.has_siblings);
                after.nodes[from].hint = 0;
                out.push((Step::Replay(from as u8, to as u8), after));
            }
        }
    }
}
