//! Automatic removal: its settings, its decisions, and the nodes that it has left alone.

use super::{addresses, counted, named};
use crate::units;
use annulet::admin::{Hold, NodeGroup, NodeId, Removal, View};
use annulet_ring::rebalance::auto_remove::obstacle;
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// The most removals that are listed for people.
const REMOVALS_LISTED: usize = 10;

/// The settings, and a warning if the zones keep them from taking effect.
pub(crate) fn settings(view: &View) -> Vec<String> {
    let settings = view.auto_remove();
    let Some(after_ms) = settings.after_ms else {
        return vec!["auto-remove: off".into()];
    };
    let mut lines = vec![format!(
        "auto-remove: after {}, unless more than {} % of the nodes are unreachable",
        duration(after_ms),
        settings.unreachable_percent_max
    )];
    lines.extend(obstacle(view).map(|why| format!("auto-remove: warning: {why}")));
    lines
}

/// The lines of the status. There are none if automatic removal has never been used.
pub(super) fn lines(view: &View, holds: &[NodeGroup<Hold>]) -> Vec<String> {
    let state = view.auto_remove();
    if state.after_ms.is_none() && state.maintenance.is_empty() && state.removals.is_empty() {
        return Vec::new();
    }
    let mut lines = settings(view);
    if !state.maintenance.is_empty() {
        let nodes = named(view, &state.maintenance, state.maintenance.len() as u64);
        lines.push(format!("auto-remove: in maintenance: {nodes}"));
    }
    lines.extend(holds.iter().map(|group| {
        let verb = if group.kind.is_refusal() {
            "REFUSED for"
        } else {
            "keeps"
        };
        let nodes = named(view, &group.nodes, group.count);
        format!("auto-remove: {verb} {nodes}: {}", group.kind.describe())
    }));
    let earlier = state.removals.len().saturating_sub(REMOVALS_LISTED);
    lines.extend(
        state.removals[earlier..]
            .iter()
            .map(|one| removed(view, one)),
    );
    if earlier > 0 {
        let earlier = counted(earlier as u64, "earlier removal");
        lines.push(format!("auto-remove: and {earlier}; --json lists them"));
    }
    lines
}

pub(crate) fn to_json(view: &View, holds: &[NodeGroup<Hold>]) -> Value {
    let state = view.auto_remove();
    let holds = holds.iter().map(|group| {
        json!({
            "reason": group.kind.as_str(),
            "refused": group.kind.is_refusal(),
            "count": group.count,
            "nodes": addresses(view, &group.nodes),
        })
    });
    let removals = state.removals.iter().map(|removal| {
        json!({
            "id": removal.node.to_string(),
            "address": removal.address,
            "at_ms": removal.at_ms,
            "silent_ms": removal.silent_ms,
            "finished": view.member(removal.node).is_none(),
        })
    });
    json!({
        "after_ms": state.after_ms,
        "max_unreachable_percent": state.unreachable_percent_max,
        "maintenance": state.maintenance.iter().map(NodeId::to_string).collect::<Vec<_>>(),
        "warning": state.after_ms.and_then(|_| obstacle(view)),
        "holds": holds.collect::<Vec<_>>(),
        "removals": removals.collect::<Vec<_>>(),
    })
}

fn removed(view: &View, removal: &Removal) -> String {
    /// The end of the year 9999, beyond which a time cannot be formatted.
    const AT_MS_MAX: u64 = 253_402_300_799_000;
    let at = UNIX_EPOCH + Duration::from_millis(removal.at_ms.min(AT_MS_MAX));
    format!(
        "auto-remove: decommissioned {} at {} after {} of silence; {}",
        removal.address,
        humantime::format_rfc3339_seconds(at),
        duration(removal.silent_ms),
        view.member(removal.node)
            .map_or("it has left", |_| "rebuilding")
    )
}

fn duration(ms: u64) -> String {
    units::format_duration(Duration::from_secs(ms / 1_000))
}
