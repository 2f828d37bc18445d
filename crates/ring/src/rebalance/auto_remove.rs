//! Decides which dead nodes to decommission without an operator.
//!
//! The controller surveys the cluster at intervals. It removes a node if all of these hold:
//!
//! 1. The survey did not reach the node, and the node is not in maintenance.
//! 2. Every neighbor that answered has had no contact with it for the configured delay. There are
//!    at least three of them, in at least two zones.
//! 3. For the same time, no survey has found an outage: a whole zone, or more than the configured
//!    share of the nodes, unreachable. Nodes that return late from an outage are therefore kept.
//! 4. The rest of its region has enough zones and enough disk space.
//!
//! All durations come from monotonic clocks, and the shortest one counts, so one correct clock
//! among the neighbors prevents an early removal.
//!
//! A removal is an ordinary decommission. It never marks a node as lost, so a partition with too
//! few surviving replicas still waits for the node or for an operator.

use super::plan::RingChange;
use super::projection::{Disks, Limit, Projector};
use super::reconcile::list_length;
use crate::peers::overlay::Overlay;
use crate::peers::survey;
use annulet_protocol::auto_remove::{Hold, REMOVALS_MAX};
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::ClusterSummary;
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::{BTreeMap, BTreeSet};

/// The fewest neighbors that must confirm a silence, and the fewest zones that they must span.
const WITNESSES_MIN: usize = 3;
const WITNESS_ZONES_MIN: usize = 2;
/// So many zones are enough for any number of replicas: none then has a majority of a partition.
const ZONES_NEEDED_MAX: usize = 3;

/// The controller's state between surveys. A node that becomes the controller starts a new one.
#[derive(Clone, Copy, Debug, Default)]
pub struct AutoRemover {
    /// The first and the last survey of an unbroken series without an outage.
    calm_ms: Option<(u64, u64)>,
}

/// What follows from one survey.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The nodes to decommission, each with the length of its silence in milliseconds.
    pub removed: Vec<(NodeId, u64)>,
    /// The other unreachable nodes that are not being decommissioned yet.
    pub held: Vec<(NodeId, Hold)>,
    /// More nodes are due than fit into one epoch, so the next survey should follow at once.
    pub has_more: bool,
}

/// The pause between two surveys for this delay, in milliseconds.
pub fn interval_ms(after_ms: u64) -> u64 {
    (after_ms / 10).clamp(1_000, 60_000)
}

impl AutoRemover {
    /// Takes a summary of the whole cluster, and the disks that nodes have reported. `now_ms` is a
    /// monotonic time.
    pub fn decide(
        &mut self,
        view: &View,
        overlay: &Overlay,
        summary: &ClusterSummary,
        disks: &Disks,
        now_ms: u64,
    ) -> Decision {
        let settings = view.auto_remove();
        let mut decision = Decision::default();
        let Some(after_ms) = settings.after_ms else {
            self.calm_ms = None;
            return decision;
        };
        let zones = Zones::of(view, summary);
        let mut due = Vec::new();
        let silent = summary.unreachable.iter();
        let silent: Vec<_> = silent.filter_map(|node| view.member(*node)).collect();
        let allowed = view.members.len() * usize::from(settings.unreachable_percent_max);
        let outage =
            (zones.any_is_unreachable().then_some(Hold::ZoneUnreachable))
                .or((silent.len() * 100 > allowed).then_some(Hold::TooManyUnreachable));
        let is_calm = self.calm_for_ms(outage.is_some(), after_ms, now_ms) >= after_ms;
        for member in silent.into_iter().filter(|member| !member.state.is_to_go()) {
            let verdict = match outage {
                _ if settings.is_in_maintenance(member.id) => Err(Hold::Maintenance),
                Some(outage) => Err(outage),
                None => silent_ms(view, overlay, summary, member.id),
            };
            match verdict {
                Err(hold) => decision.held.push((member.id, hold)),
                Ok(ms) if ms < after_ms => decision.held.push((member.id, Hold::Waiting)),
                Ok(_) if !is_calm => decision.held.push((member.id, Hold::Settling)),
                Ok(_) if !zones.has_enough(&member.region) => {
                    decision.held.push((member.id, Hold::TooFewZones));
                }
                Ok(ms) => due.push((member, ms)),
            }
        }
        if !due.is_empty() {
            decision.remove_what_fits(view, &all_disks(view, summary, disks), due);
        }
        decision
    }

    /// For how long the surveys have found no outage. A gap between them breaks the series.
    fn calm_for_ms(&mut self, is_outage: bool, after_ms: u64, now_ms: u64) -> u64 {
        let gap_ms_max = interval_ms(after_ms) + 2 * survey::BUDGET_MS;
        let unbroken = |(_, last_ms): &(u64, u64)| now_ms.abs_diff(*last_ms) <= gap_ms_max;
        let series = self.calm_ms.filter(unbroken);
        let first_ms = series.map_or(now_ms, |(first_ms, _)| first_ms);
        self.calm_ms = (!is_outage).then_some((first_ms, now_ms));
        now_ms.saturating_sub(first_ms)
    }
}

impl Decision {
    /// Removes the due nodes whose data the others can take, beside that of the earlier ones.
    fn remove_what_fits(&mut self, view: &View, disks: &Disks, due: Vec<(&Member, u64)>) {
        let projector = Projector::new(view, disks);
        let mut leaving = Vec::new();
        // A node like one that has not fitted needs no projection of its own.
        let mut too_large = BTreeSet::new();
        for (member, silent_ms) in due {
            if self.removed.len() == REMOVALS_MAX {
                self.has_more = true;
                break;
            }
            leaving.push(RingChange::Leave(member.id));
            let kind = (&member.region, &member.zone, member.capacity);
            let fits = !too_large.contains(&kind)
                && (projector.after(&leaving))
                    .is_ok_and(|after| after.missing_bytes(member.id, Limit::Soft) == 0);
            if fits {
                self.removed.push((member.id, silent_ms));
            } else {
                leaving.pop();
                too_large.insert(kind);
                self.held.push((member.id, Hold::NoSpace));
            }
        }
        self.held.sort_by_key(|(node, _)| *node);
    }
}

/// A disk for every member. One that has not reported its disk gets a part of its zone's totals.
/// An unreachable one holds as much, but has no free space.
fn all_disks(view: &View, summary: &ClusterSummary, reported: &Disks) -> Disks {
    let zones = summary.zones.iter();
    let zones: BTreeMap<_, _> = zones.map(|one| ((&one.region, &one.zone), one)).collect();
    let disk = |member: &Member| {
        let is_up = !summary.is_unreachable(member.id);
        if let Some(disk) = reported.get(&member.id).filter(|_| is_up) {
            return Some((member.id, *disk));
        }
        let zone = zones.get(&(&member.region, &member.zone))?;
        let part = |bytes: u64| {
            let scaled = u128::from(bytes) * u128::from(member.capacity);
            u64::try_from(scaled / u128::from(zone.capacity.max(1))).unwrap_or(u64::MAX)
        };
        let free_bytes = if is_up { part(zone.spare_bytes) } else { 0 };
        let mut disk = DiskSpace::new(free_bytes, free_bytes, 0, 100);
        disk.stored_bytes = part(zone.stored_bytes);
        Some((member.id, disk))
    };
    view.members.iter().filter_map(disk).collect()
}

/// Whether a node's silence is worth reporting. Reports about the others could fill a summary.
pub fn is_removable(view: &View, node: NodeId) -> bool {
    let stays = view.member(node).is_some_and(|one| !one.state.is_to_go());
    stays && !view.auto_remove().is_in_maintenance(node)
}

/// Why the zones of a view would keep automatic removal from acting, if they would.
pub fn obstacle(view: &View) -> Option<String> {
    let summary = ClusterSummary::default();
    let zones = Zones::of(view, &summary);
    let needed = zones.needed().max(WITNESS_ZONES_MIN);
    zones.regions.iter().find_map(|(region, zones)| {
        let place = match *region {
            "" => String::from("the cluster"),
            region => format!("region `{region}`"),
        };
        if zones.len() < needed {
            return Some(format!(
                "{place} has fewer than {needed} zones, so its nodes are not removed"
            ));
        }
        let (zone, _) = zones.iter().find(|(_, zone)| zone.active == 1)?;
        Some(format!(
            "zone `{zone}` of {place} has only one node, and no node is removed while a whole zone \
             is unreachable"
        ))
    })
}

/// For how long no reachable neighbor has had contact with a node, in milliseconds.
fn silent_ms(
    view: &View,
    overlay: &Overlay,
    summary: &ClusterSummary,
    node: NodeId,
) -> Result<u64, Hold> {
    let mut witnesses = overlay.neighbors(node);
    witnesses.retain(|neighbor| !summary.is_unreachable(*neighbor));
    let members = witnesses.iter().filter_map(|node| view.member(*node));
    let zones: BTreeSet<_> = members.map(|one| (&one.region, &one.zone)).collect();
    if witnesses.len() < WITNESSES_MIN || zones.len() < WITNESS_ZONES_MIN {
        return Err(Hold::Unconfirmed);
    }
    let reports = summary.silences_of(node);
    let reported_ms = |witness: &NodeId| {
        let report = reports.iter().find(|report| report.by == *witness);
        report.map_or(0, |report| report.ms)
    };
    Ok(witnesses.iter().map(reported_ms).min().unwrap_or(0))
}

/// The zones that have active nodes, by region and name.
struct Zones<'a> {
    regions: BTreeMap<&'a str, BTreeMap<&'a str, Zone>>,
    replicas: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    active: usize,
    reachable: usize,
}

impl<'a> Zones<'a> {
    fn of(view: &'a View, summary: &ClusterSummary) -> Self {
        let mut zones = Self {
            regions: BTreeMap::new(),
            replicas: list_length(view),
        };
        for member in &view.members {
            if member.state == MemberState::Active {
                let region = zones.regions.entry(&member.region).or_default();
                let zone = region.entry(&member.zone).or_default();
                zone.active += 1;
                zone.reachable += usize::from(!summary.is_unreachable(member.id));
            }
        }
        zones
    }

    /// The fewest zones that a region must keep.
    fn needed(&self) -> usize {
        self.replicas.min(ZONES_NEEDED_MAX)
    }

    fn any_is_unreachable(&self) -> bool {
        let mut zones = self.regions.values().flat_map(BTreeMap::values);
        zones.any(|zone| zone.reachable == 0)
    }

    fn has_enough(&self, region: &str) -> bool {
        let zones = self.regions.get(region);
        zones.is_some_and(|zones| zones.len() >= self.needed())
    }
}

#[cfg(test)]
mod tests;
