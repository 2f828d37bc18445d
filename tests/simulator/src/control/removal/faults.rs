//! Rules broken on purpose, by falsifying the controller's input.

use super::Run;
use crate::control::index;
use annulet_protocol::auto_remove::{
    AutoRemoveChange, SetAutoRemove, SetMaintenance, UNREACHABLE_PERCENT,
};
use annulet_protocol::survey::{ClusterSummary, Silence};
use annulet_protocol::view::View;

/// A deliberate fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The longest silence that any neighbor reports counts for all of them.
    OneWitness,
    /// The downtimes of a flapping node add up.
    FlapsAddUp,
    /// A jump of a clock counts as silence.
    JumpsCount,
    /// The configured share of unreachable nodes is ignored.
    ShareIgnored,
    /// The delay does not begin again when an outage ends.
    OutageForgotten,
    /// Exemptions are ignored.
    MaintenanceIgnored,
    /// Free disk space is overestimated.
    SpaceIgnored,
}

impl Run {
    /// The view and the summary on which a controller decides.
    pub(super) fn as_reported(
        &self,
        at: usize,
        summary: &ClusterSummary,
    ) -> (View, ClusterSummary) {
        let mut view = self.world.view.clone();
        let mut reported = summary.clone();
        let mut changes = Vec::new();
        match self.fault {
            None | Some(Fault::JumpsCount) => {}
            Some(Fault::OneWitness) => {
                reported.silences.clear();
                for node in &summary.unreachable {
                    let longest = summary.silences_of(*node).iter().map(|one| one.ms).max();
                    let neighbors = self.world.overlay.neighbors(*node).into_iter();
                    let report = |by| Silence::from((*node, by, longest.unwrap_or(0)));
                    reported.silences.extend(neighbors.map(report));
                }
            }
            Some(Fault::FlapsAddUp) => {
                for silence in &mut reported.silences {
                    let total_ms = self.failures.downtime_ms.get(&index(silence.node));
                    silence.ms = silence.ms.max(total_ms.copied().unwrap_or(0));
                }
            }
            Some(Fault::ShareIgnored) => changes.push(AutoRemoveChange::Set(SetAutoRemove {
                after_ms: None,
                unreachable_percent_max: Some(*UNREACHABLE_PERCENT.end()),
            })),
            Some(Fault::OutageForgotten) => reported.unreachable.retain(|_| !self.is_outage(at)),
            Some(Fault::MaintenanceIgnored) => {
                let end = |id| AutoRemoveChange::Maintenance(SetMaintenance { id, on: false });
                changes.extend(view.auto_remove().maintenance.iter().copied().map(end));
                let nodes = self.world.nodes.iter();
                reported.silences = nodes.flat_map(|node| node.heartbeats.silences()).collect();
                reported.silences.sort();
            }
            Some(Fault::SpaceIgnored) => {
                let zones = reported.zones.iter_mut();
                zones.for_each(|zone| zone.spare_bytes = u64::MAX);
            }
        }
        for change in &changes {
            let changed = view.tip.features.change_auto_remove(change);
            changed.expect("a known change");
        }
        (view, reported)
    }
}
