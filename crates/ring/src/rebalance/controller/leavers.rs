//! Tracks which decommissioning nodes may hold the only copy of a write.
//!
//! The controller's state is not durable, and other voters may have been the controller meanwhile.
//! So a node counts as dead only if this controller has watched its whole decommission in silence.

use crate::rebalance::replacement::successor;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::{MemberState, View};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Leavers {
    nodes: BTreeMap<NodeId, Leaver>,
    /// A move in a later epoch is another controller's. `None` before the first view.
    own_epoch_max: Option<u64>,
    /// The nodes that were unheard when the last pass began.
    watched: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaver {
    /// It has not answered since its decommission began.
    Unheard,
    /// It may have answered another controller.
    Inherited,
    /// It still had data when it last answered.
    Draining,
    Drained,
}

impl Leavers {
    /// Handles a view that this node sees as the controller.
    pub(super) fn lead(&mut self, view: &View) {
        let table = &view.table;
        let moves = table.changed.iter().map(|changed| changed.epoch);
        let moved = moves.fold(table.epoch, u64::max);
        // A node that was paused or cut off does not notice that another one took over.
        let first = match self.own_epoch_max {
            Some(epoch) if moved <= epoch => Leaver::Unheard,
            Some(_) | None => Leaver::Inherited,
        };
        self.track(view, first);
        self.own_epoch_max = Some(view.epoch.saturating_add(1));
    }

    /// Handles a view that this node sees while another one is the controller.
    pub(super) fn stand_by(&mut self, view: &View) {
        self.track(view, Leaver::Inherited);
        self.doubt(self.unheard().collect());
        // This view is current. A decommission that makes this node the controller is its own.
        self.own_epoch_max = Some(u64::MAX);
    }

    /// Handles the start of a pass. A late one has interrupted only the decommissions that the last
    /// pass knew: an idle controller makes no passes.
    pub(super) fn begin_pass(&mut self, view: &View, is_late: bool) {
        if is_late {
            self.doubt(self.watched.clone());
        }
        self.lead(view);
        self.watched = self.unheard().collect();
    }

    /// Assumes that another controller has heard from these nodes, if this one has not.
    fn doubt(&mut self, nodes: Vec<NodeId>) {
        for node in nodes {
            if let Some(leaver @ Leaver::Unheard) = self.nodes.get_mut(&node) {
                *leaver = Leaver::Inherited;
            }
        }
    }

    pub(super) fn handle_report(&mut self, node: NodeId, is_drained: bool) {
        if let Some(leaver) = self.nodes.get_mut(&node) {
            *leaver = if is_drained {
                Leaver::Drained
            } else {
                Leaver::Draining
            };
        }
    }

    /// The nodes that count as dead until they answer.
    pub(super) fn unheard(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|(node, leaver)| (*leaver == Leaver::Unheard).then_some(*node))
    }

    /// Whether a node that returned might still hand off data.
    pub(super) fn may_have_data(&self, view: &View, node: NodeId) -> bool {
        let member = view.member(node);
        let Some(member) = member.filter(|member| member.state == MemberState::Leaving) else {
            return false;
        };
        match self.nodes.get(&node) {
            Some(Leaver::Unheard | Leaver::Drained) => false,
            Some(Leaver::Inherited) | None => successor(view, member).is_none(),
            Some(Leaver::Draining) => true,
        }
    }

    fn track(&mut self, view: &View, first: Leaver) {
        let leaving = view.members.iter().filter(|one| one.state.is_to_go());
        let known = |node| self.nodes.get(&node).copied().unwrap_or(first);
        self.nodes = leaving.map(|one| (one.id, known(one.id))).collect();
    }
}
