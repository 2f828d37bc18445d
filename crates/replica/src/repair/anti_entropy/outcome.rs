//! The marks that follow from a pass: the end of a range's recovery, or the next step of its proof.

use super::holders::Holders;
use super::lag::Peers;
use super::pass::{Compared, Pass};
use super::{Findings, Local, STALL_MS, Timing};
use crate::rebalance::stream::is_lost;
use crate::repair::backlog;
use crate::repair::budget::{PurgeDemand, ReadBudget};
use crate::repair::digest::NEVER;
use crate::repair::fingerprints::Totals;
use crate::repair::maintenance::MarkChange;
use crate::repair::marks::{Loss, Marks};
use crate::repair::proof::{Closing, Report};
use crate::rules::RequestContext;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::repair::RangeId;
use annulet_protocol::repair::status::{PurgeDelay, PurgeDelayCause as Cause};
use annulet_protocol::timestamp::Stamp;
use std::collections::BTreeMap;

/// Within the budget, rounds are an eighth of the grace period apart, or this many milliseconds.
const SPACING_MS_MAX: u64 = 3_600_000;
/// A smaller lag of safe time is not reported, in milliseconds.
const SAFE_LAG_MS: u64 = 60_000;

pub(super) struct Policy<'a> {
    pub(super) holders: &'a Holders,
    pub(super) timing: Timing,
    pub(super) peers: &'a Peers,
    /// From [`spacing_ms`].
    pub(super) spacing_ms: &'a BTreeMap<u32, u64>,
    /// See [`ReadBudget::follows_writes`].
    pub(super) follows_writes: bool,
}

/// Each round ends with a scan of its range. This gives the time between two rounds that keeps the
/// scans within the budget, for each bucket with dead records. `ranges` are ordered by bucket.
pub(super) fn spacing_ms<S>(
    local: &Local<'_, S>,
    ranges: &[RangeId],
    budget: ReadBudget,
) -> BTreeMap<u32, u64> {
    let mut demands = BTreeMap::<u32, PurgeDemand>::new();
    for ranges in ranges.chunk_by(|one, other| one.bucket == other.bucket) {
        let bucket = ranges[0].bucket;
        let totals: Vec<_> = ranges
            .iter()
            .filter_map(|range| local.totals(*range))
            .collect();
        let is_due = |range: &Totals| range.due.millis() <= local.context.now_ms;
        if totals.iter().any(is_due) {
            let demand = demands.entry(bucket).or_default();
            totals.into_iter().for_each(|range| demand.add(range));
        }
    }
    budget.purge_spacing_ms(&demands)
}

impl Policy<'_> {
    /// Notes the results of a finished pass, and returns the marks that change.
    pub(super) fn conclude<S>(
        &self,
        local: &Local<'_, S>,
        pass: &Pass,
        findings: &mut Findings,
    ) -> Vec<MarkChange> {
        let safe_ms = local.context.safe_ms.min(pass.time_ms);
        let mut changes = Vec::new();
        for compared in &pass.ranges {
            for (peer, report) in &compared.peers {
                let unpulled = findings.unpulled.entry(*peer).or_default();
                unpulled.extend((!report.pulled).then_some(compared.range));
            }
            if !compared.sets_marks {
                findings.start_early |= compared.postponed;
                continue;
            }
            let own = compared.range_state.marks;
            let marks = if compared.range_state.loss.is_some() || own.stale {
                recovered(local, compared, findings)
            } else {
                self.proved(local, compared, safe_ms, findings)
            };
            invariant!(
                local.replica,
                marks.can_follow(&own),
                "marks rise, in order"
            );
            findings.start_early |= compared.postponed || marks != own;
            changes.extend((marks != own).then_some(MarkChange {
                range: compared.range,
                lists_epoch: compared.replicas.epoch,
                discard: None,
                marks,
            }));
        }
        changes
    }

    /// The marks after the next step of the proof.
    fn proved<S>(
        &self,
        local: &Local<'_, S>,
        compared: &Compared,
        safe_ms: u64,
        findings: &mut Findings,
    ) -> Marks {
        let view = local.context.view;
        let range = compared.range;
        let own = compared.range_state.marks;
        let grace_ms = view.grace_ms(range.bucket).min(self.timing.grace_ms_max);
        let latest = Stamp::at(safe_ms.saturating_sub(grace_ms));
        let due = local.totals(range).map(|totals| totals.due);
        // The floor of a busy range also rises while that waits for its scan. A late scan would
        // otherwise remove little, and hide its backlog from the brake.
        let is_paid = self.is_paid(local, range);
        let is_due = due.is_some_and(|due| (own.floor < due || is_paid) && due <= latest);
        let is_open = own.closed > own.floor;
        let delay = self.delay(local, compared, grace_ms);
        let reported = delay.or_else(|| self.unindexed(local, compared));
        if let Some((cause, node)) = reported.filter(|_| is_due || is_open) {
            let delay = PurgeDelay::new(range.bucket, cause, node);
            findings.delays.insert(delay);
        }
        let of_time = delay_by_time(local.context, own, due, grace_ms);
        findings
            .delays
            .extend(of_time.map(|cause| PurgeDelay::new(range.bucket, cause, None)));
        if let Some((Cause::Rebalancing, _)) = delay {
            return own;
        }
        findings.start_early |= is_open && delay.is_none() && of_time.is_none();
        let spacing_ms = (grace_ms / 8)
            .min(SPACING_MS_MAX)
            .max(self.timing.interval_ms)
            .max(self.budgeted_ms(local, range));
        let is_spaced = own.closed.millis() + spacing_ms <= latest.millis();
        let closing = Closing {
            wanted: (is_due && is_spaced && !is_open && delay.is_none()).then_some(latest),
            // Writes are stamped just above a mark in the future, so all replicas need the same.
            limit: NEVER,
        };
        let reports: Vec<_> = compared.peers.iter().map(|(_, report)| *report).collect();
        let marks = local.replica.advance(own, &reports, closing);
        let marks = within_safe_time(own, marks, &reports, local.context.safe_ms);
        // No holder can vouch for the future, and the mark is already in force on another replica.
        if is_in_future(local.context, marks.closed) {
            return marks;
        }
        let wanted = (marks.closed, grace_ms);
        let closed = self.holders.limit(local, compared, wanted, findings);
        Marks { closed, ..marks }
    }

    /// The time between two rounds that the read budget asks for. A range that has grown pays for
    /// its own scan.
    fn budgeted_ms<S>(&self, local: &Local<'_, S>, range: RangeId) -> u64 {
        let Some(&spacing_ms) = self.spacing_ms.get(&range.bucket) else {
            return 0;
        };
        if self.is_paid(local, range) {
            0
        } else {
            spacing_ms
        }
    }

    fn is_paid<S>(&self, local: &Local<'_, S>, range: RangeId) -> bool {
        let has_grown = |totals| backlog::has_grown(&totals, local.fingerprints.added_to(range));
        (self.follows_writes || local.context.view.evicts(range.bucket))
            && local.totals(range).is_some_and(has_grown)
    }

    /// A peer that has long had no fingerprint for a range, so that no round can end.
    fn unindexed<S>(
        &self,
        local: &Local<'_, S>,
        compared: &Compared,
    ) -> Option<(Cause, Option<NodeId>)> {
        let (peer, _) = compared.peers.iter().find(|(peer, report)| {
            let pulled_ms = self.peers.pulled_ms(*peer, compared.range);
            let since_ms = pulled_ms.or(self.peers.reachable_since_ms(*peer));
            report
                .state
                .is_some_and(|state| state.fingerprint.is_none())
                && since_ms.is_some_and(|ms| ms + STALL_MS <= local.mono_ms)
        })?;
        Some((Cause::Unrepaired, Some(*peer)))
    }

    /// Why this replica does not start a round for a range now.
    fn delay<S>(
        &self,
        local: &Local<'_, S>,
        compared: &Compared,
        grace_ms: u64,
    ) -> Option<(Cause, Option<NodeId>)> {
        let view = local.context.view;
        if view.table.joint(compared.range.partition).is_some() {
            return Some((Cause::Rebalancing, None));
        }
        if !local.context.clock_trusted {
            return Some((Cause::Clock, Some(local.replica.node)));
        }
        let settle_ms = grace_ms.min(self.timing.settle_ms_max);
        let is_settled = |since_ms: u64| since_ms + settle_ms <= local.mono_ms;
        let of_peer = |(peer, report): &(NodeId, Report)| {
            let cause = match report.state {
                None => Cause::Unreachable,
                Some(state) if state.recovering => Cause::Recovering,
                Some(_) if !report.pulled && !compared.postponed => Cause::Unrepaired,
                Some(_) if self.peers.reachable_since_ms(*peer).is_some_and(is_settled) => {
                    return None;
                }
                Some(_) => Cause::Settling,
            };
            Some((cause, Some(*peer)))
        };
        let delay = compared.peers.iter().filter_map(of_peer).min();
        let own = (Cause::Settling, Some(local.replica.node));
        delay.or((!is_settled(0)).then_some(own))
    }
}

/// Holds back the steps of a round whose timestamp has not certainly passed, because it would purge
/// values that have not expired. A floor that another replica has reached is still adopted.
fn within_safe_time(own: Marks, mut marks: Marks, reports: &[Report], safe_ms: u64) -> Marks {
    if marks.merged.millis() > safe_ms {
        marks.merged = own.merged;
    }
    let mut states = reports.iter().filter_map(|report| report.state);
    let is_allowed = marks.floor.millis() <= safe_ms || states.any(|one| one.floor >= marks.floor);
    if !is_allowed || marks.floor > marks.merged {
        marks.floor = own.floor;
    }
    marks
}

/// Whether a mark is ahead of a time that peers have confirmed.
fn is_in_future(context: RequestContext<'_>, mark: Stamp) -> bool {
    context.time_confirmed && context.clock_trusted && mark.millis() > context.now_ms + SKEW_MS_MAX
}

/// The clock fault that holds up the purging of a range whose next record is `due`.
fn delay_by_time(
    context: RequestContext<'_>,
    own: Marks,
    due: Option<Stamp>,
    grace_ms: u64,
) -> Option<Cause> {
    let RequestContext {
        now_ms, safe_ms, ..
    } = context;
    if is_in_future(context, own.closed) {
        return Some(Cause::ClosedInFuture);
    }
    let is_due = due.is_some_and(|due| own.floor < due && due.millis() + grace_ms <= now_ms);
    let cause = if safe_ms > 0 {
        Cause::SafeTime
    } else {
        Cause::Clock
    };
    (is_due && safe_ms + SAFE_LAG_MS < now_ms).then_some(cause)
}

/// The marks of a recovering range after a pass.
///
/// A quorum that counted this replica has majority - 1 other members, so any n - majority + 1 of
/// the others include one of them. That must hold across all regions and within this node's own.
///
/// A replica whose loss was accepted is not needed. After an unclean stop, neither is one that is
/// being decommissioned and does not answer. That gives up the `async` writes that only it has,
/// because the rebuild of all buckets waits for this recovery.
fn recovered<S>(local: &Local<'_, S>, compared: &Compared, findings: &mut Findings) -> Marks {
    let view = local.context.view;
    let node = local.replica.node;
    let mut marks = compared.range_state.marks;
    let pulled = || compared.peers.iter().filter(|(_, report)| report.pulled);
    let states = || pulled().filter_map(|(_, report)| report.state);
    marks.closed = states().fold(marks.closed, |closed, state| closed.max(state.closed));
    if let Some(floor) = compared.outrun {
        if !states().any(|state| state.merged >= floor) {
            return marks;
        }
        marks.merged = floor;
        marks.floor = floor;
    }
    let is_gone = |other: &NodeId| {
        compared.range_state.loss == Some(Loss::Async)
            && view.member(*other).is_some_and(|one| one.state.is_to_go())
            && findings.silent.contains(other)
    };
    let peers = compared.peers.iter().map(|(peer, _)| *peer);
    let gone: Vec<_> = peers.filter(is_gone).collect();
    let is_enough = |replicas: &[NodeId], given_up: &[NodeId]| {
        let is_given_up = |other: NodeId| is_lost(view, other) || given_up.contains(&other);
        let has = |peer: &&NodeId| pulled().any(|(node, _)| node == *peer);
        let others = || replicas.iter().filter(|other| **other != node);
        let needed = if fault!(local.replica, RecoveredFromOne) {
            1
        } else {
            replicas.len() - replicas.len() / 2
        };
        let mut left = others().filter(|other| !is_given_up(**other));
        others().filter(has).count() >= needed || left.all(|other| has(&other))
    };
    let lists = || compared.replicas.regions.iter().map(|list| &list.nodes);
    let all: Vec<_> = lists().flatten().copied().collect();
    let recovers_without = |given_up: &[NodeId]| {
        let mut own = lists().filter(|list| list.contains(&node));
        is_enough(&all, given_up) && own.all(|list| is_enough(list, given_up))
    };
    if recovers_without(&gone) {
        if !view.evicts(compared.range.bucket) && !recovers_without(&[]) {
            findings.given_up.extend(gone);
        }
        marks.stale = false;
        marks.recovered = true;
    }
    marks
}
