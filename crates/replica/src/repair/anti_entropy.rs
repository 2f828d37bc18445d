//! Anti-entropy: a node compares each of its ranges with the other replicas every few seconds, and
//! pulls the records that it lacks.
//!
//! The same passes advance the [`proof`](super::proof) for purging, and recover ranges after a
//! crash. Between passes, the node scans the ranges that have no fingerprints yet or have records
//! to purge.
//!
//! The caller loops: it carries out the [`Action`] of [`AntiEntropy::next`], and reports the
//! outcome with the method that the action names.
//!
//! # Layout
//! - this file: scheduling passes and scans
//! - `pass`: one pass over a group of ranges; `pull`: finds the differences from one replica
//! - `outcome`: the marks that follow from a pass; `lag`: the state of each peer
//! - `holders`: asks other members for their hints and undrained records before a range is closed
//! - `idle`: skips the buckets in which nothing has changed

mod holders;
mod idle;
mod lag;
mod outcome;
mod pass;
mod pull;
#[cfg(test)]
mod tests;

use super::budget::ReadBudget;
use super::fingerprints::{Fingerprints, Totals};
use super::maintenance::{Maintenance, Progress, is_unrecovered, ranges_of, standing_in};
use crate::rules::{Moment, Replica, Task};
use crate::storage::Store;
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::status::{BucketShare, FullRepair, LISTED_MAX};
use annulet_protocol::repair::status::{PurgeDelay, RepairReport};
use annulet_protocol::repair::{RANGES_MAX, RangeId};
use holders::{Holders, Waiting};
use idle::IdleBuckets;
use lag::Peers;
use pass::Pass;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The default pause between two passes, in milliseconds.
pub const INTERVAL_MS: u64 = 5_000;
/// A node with more peers than this lengthens the pause in proportion, which bounds its traffic.
pub const PEERS_PER_INTERVAL: usize = 8;
/// The pause is this many times shorter while a proof or a recovery is under way.
const HURRY: u64 = 5;
const HURRY_RECOVERY: u64 = 20;
/// The ranges that are submitted for scanning at a time.
const SCANS_AT_ONCE: usize = 128;
/// A full repair gives up after this many passes with failures.
const FULL_PASSES_MAX: u32 = 10;
/// A range that a replica has not indexed after this many milliseconds is taken to be unreadable.
const STALL_MS: u64 = 120_000;

/// The timing of anti-entropy and purging, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The pause between two passes.
    pub interval_ms: u64,
    /// All replicas must have been reachable for the grace period or this long before a range is
    /// closed further. Hints for a returning replica arrive in that time.
    pub settle_ms_max: u64,
    /// Caps the grace period of every bucket. Simulations use it to purge within a short run.
    pub grace_ms_max: u64,
    /// With this many buckets, a cycle spends a round trip on finding those that it can skip.
    pub skips_from_buckets: usize,
}

impl Timing {
    /// The pause between two passes of a node that shares ranges with this many peers.
    pub fn pause_ms(&self, peers: usize) -> u64 {
        let paced_ms = self.interval_ms.saturating_mul(peers as u64) / PEERS_PER_INTERVAL as u64;
        paced_ms.max(self.interval_ms)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            interval_ms: INTERVAL_MS,
            settle_ms_max: 300_000,
            grace_ms_max: u64::MAX,
            skips_from_buckets: 8,
        }
    }
}

/// The state of the node that anti-entropy reads.
#[derive(Debug)]
pub struct Local<'a, S> {
    /// The node's rules.
    pub replica: &'a Replica,
    /// Its store.
    pub store: &'a S,
    /// Its clock, view and marks.
    pub moment: Moment<'a>,
    /// Its fingerprints.
    pub fingerprints: &'a Fingerprints,
    /// Whether its disk has space for repaired values.
    pub takes_values: bool,
    /// A monotonic clock, in milliseconds.
    pub mono_ms: u64,
}

impl<S> Local<'_, S> {
    pub(crate) fn partitions(&self) -> u32 {
        self.moment.view.table.partitions
    }

    pub(crate) fn totals(&self, range: RangeId) -> Option<Totals> {
        self.fingerprints.totals(self.partitions(), range)
    }

    /// The ranges of which the node is a current replica, with their floors.
    fn current_ranges(&self) -> impl Iterator<Item = (RangeId, Stamp)> {
        self.current_ranges_in(|_| true)
    }

    /// Those of them that belong to the wanted buckets.
    fn current_ranges_in(
        &self,
        is_wanted: impl Fn(u32) -> bool,
    ) -> impl Iterator<Item = (RangeId, Stamp)> {
        let (Moment { view, marks, .. }, node) = (self.moment, self.replica.node);
        ranges_of(view, node, is_wanted)
            .into_iter()
            .filter_map(move |range| {
                let (standing, _) = standing_in((view, marks), node, range)?;
                standing.complete.then_some((range, standing.marks.floor))
            })
    }
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Send these requests at the same time, pass each reply to [`AntiEntropy::handle_answers`],
    /// and wait until all have been answered or have failed.
    Ask(Vec<(NodeId, Vec<Operation>)>),
    /// Decide these tasks in one batch, then call [`AntiEntropy::handle_merged`].
    Merge(Vec<Task>),
    /// Do one step with [`Replica::maintain`], then call [`AntiEntropy::handle_progress`].
    Maintain(Maintenance),
    /// Wait for this many milliseconds. Waking up earlier is harmless.
    Sleep(u64),
}

/// The state of one node's anti-entropy.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    /// Paces purging. The caller keeps it up to date.
    pub budget: ReadBudget,
    timing: Timing,
    peers: Peers,
    idle: IdleBuckets,
    /// The epoch under which the ranges were last tidied.
    tidied_epoch: u64,
    holders: Holders,
    cycle: Option<Cycle>,
    /// When the last cycle ended. `None`: before the first one.
    ended_ms: Option<u64>,
    pause_ms: u64,
    /// Work that must be finished before anything else is done.
    maintenance: VecDeque<Maintenance>,
    scans: Scans,
    full: Option<Full>,
    delays: BTreeSet<PurgeDelay>,
    /// The ranges whose next pass restores values that were dropped before they expired.
    dropped_early: BTreeSet<RangeId>,
    repaired: u64,
}

/// One comparison of all ranges, in passes of at most [`RANGES_MAX`].
#[derive(Debug)]
struct Cycle {
    partitions: u32,
    stage: Stage,
    ranges: VecDeque<RangeId>,
    /// The least time between two purge rounds, by bucket.
    spacing_ms: BTreeMap<u32, u64>,
    pass: Option<Pass>,
    /// The number of the full repair that this cycle concludes.
    full: Option<u64>,
    findings: Findings,
}

/// What a cycle is asking for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    PendingWrites,
    Versions,
    Ranges,
}

/// The findings of one cycle's passes.
#[derive(Debug, Default)]
struct Findings {
    began_ms: u64,
    /// For each peer, the ranges that could not be pulled from it.
    unpulled: BTreeMap<NodeId, Vec<RangeId>>,
    /// Peers that did not answer, and are not asked again in this cycle.
    silent: BTreeSet<NodeId>,
    /// Peers whose version has no anti-entropy.
    outdated: BTreeSet<NodeId>,
    delays: BTreeSet<PurgeDelay>,
    waiting: Waiting,
    /// Whether the next cycle can complete work in progress, and so should start early.
    hurry: bool,
}

/// The ranges that wait to be scanned.
#[derive(Debug, Default)]
struct Scans {
    partitions: u32,
    ranges: VecDeque<RangeId>,
    /// Set while a step is submitted: whether its ranges are the full repair's.
    submitted: Option<bool>,
}

/// A full repair that an operator requested.
#[derive(Debug)]
struct Full {
    report: FullRepair,
    /// `None`: all buckets.
    buckets: Option<BTreeSet<u32>>,
    /// The ranges that are still to be scanned. `None`: they have not been listed yet.
    scans: Option<VecDeque<RangeId>>,
    passes: u32,
    /// The fewest ranges that failed in a pass, and when that pass ended.
    best: Option<(usize, u64)>,
}

impl Full {
    fn includes(&self, range: RangeId) -> bool {
        let buckets = self.buckets.as_ref();
        buckets.is_none_or(|buckets| buckets.contains(&range.bucket))
    }

    fn is_scanned(&self) -> bool {
        !self.report.finished && self.scans.as_ref().is_some_and(VecDeque::is_empty)
    }
}

impl AntiEntropy {
    /// The state at the start of a node.
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            ..Self::default()
        }
    }

    /// The next action.
    pub fn next(&mut self, local: &Local<'_, impl Store>) -> Action {
        loop {
            if let Some(work) = self.maintenance.pop_front() {
                return Action::Maintain(work);
            }
            let Some(cycle) = &mut self.cycle else {
                match self.between_cycles(local) {
                    Some(action) => return action,
                    None => continue,
                }
            };
            if cycle.partitions != local.partitions() {
                self.cycle = None;
            } else if cycle.stage == Stage::PendingWrites {
                cycle.stage = Stage::Versions;
                if let Some(action) = self.idle.ask(local, self.peers.nodes(), self.timing) {
                    return action;
                }
            } else if cycle.stage == Stage::Versions {
                let restored: BTreeSet<_> = self.dropped_early.iter().map(|r| r.bucket).collect();
                let is_wanted = |bucket| cycle.full.is_some() || restored.contains(&bucket);
                self.idle
                    .select(local, &mut cycle.findings, self.timing, is_wanted);
                let ranges = local.current_ranges_in(|bucket| !self.idle.contains(local, bucket));
                let ranges: Vec<_> = ranges.map(|(range, _)| range).collect();
                cycle.spacing_ms = outcome::spacing_ms(local, &ranges, self.budget);
                cycle.ranges = ranges.into();
                cycle.stage = Stage::Ranges;
            } else if let Some(pass) = &mut cycle.pass {
                if let Some(action) = pass.next(local, &mut cycle.findings, &self.peers) {
                    return action;
                }
                let policy = outcome::Policy {
                    holders: &self.holders,
                    timing: self.timing,
                    peers: &self.peers,
                    spacing_ms: &cycle.spacing_ms,
                };
                self.idle.handle_pass(local, pass);
                let changes = policy.conclude(local, pass, &mut cycle.findings);
                if !changes.is_empty() {
                    let work = Maintenance::mark(cycle.partitions, changes);
                    self.maintenance.push_back(work);
                }
                self.dropped_early.extend(pass.unrestored());
                cycle.pass = None;
            } else if cycle.ranges.is_empty() {
                self.end_cycle(local);
            } else {
                let ranges = cycle.ranges.drain(..cycle.ranges.len().min(RANGES_MAX));
                // A full repair postpones nothing.
                let patience_ms = cycle
                    .full
                    .map_or(4 * self.timing.pause_ms(self.peers.count()), |_| 0);
                let pass = cycle.pass.insert(Pass::new(local, ranges, patience_ms));
                pass.restore(&mut self.dropped_early);
            }
        }
    }

    /// Handles a peer's answers to an [`Action::Ask`]. `None`: the request failed.
    pub fn handle_answers(
        &mut self,
        local: &Local<'_, impl Store>,
        peer: NodeId,
        answers: Option<Vec<Answer>>,
    ) {
        let Some(cycle) = &mut self.cycle else { return };
        match (cycle.stage, &mut cycle.pass) {
            (Stage::PendingWrites, _) => {
                self.holders.handle_answers(peer, cycle.partitions, answers)
            }
            (Stage::Versions, _) => self.idle.handle_answers(&mut cycle.findings, peer, answers),
            (Stage::Ranges, Some(pass)) => {
                pass.handle_answers(local, &mut cycle.findings, peer, answers)
            }
            (Stage::Ranges, None) => {}
        }
    }

    /// Handles the answers to the tasks of an [`Action::Merge`]. `None`: they were not decided.
    pub fn handle_merged(&mut self, answers: Option<&[Answer]>) {
        let pass = self.cycle.as_mut().and_then(|cycle| cycle.pass.as_mut());
        let merged = pass.map_or(0, |pass| pass.handle_merged(answers.unwrap_or_default()));
        self.repaired += merged;
        if let Some(full) = self.full.as_mut().filter(|full| !full.report.finished) {
            full.report.records += merged;
        }
    }

    /// Handles the outcome of an [`Action::Maintain`].
    pub fn handle_progress(&mut self, progress: Progress) {
        let of_full = self.scans.submitted.take();
        self.dropped_early.extend(progress.dropped_early);
        match progress.rest {
            Some(Maintenance::Scan { mut ranges, .. }) => {
                let full = self.full.as_mut().and_then(|full| full.scans.as_mut());
                let queue = match of_full {
                    Some(true) => full,
                    _ => Some(&mut self.scans.ranges),
                };
                if let Some(queue) = queue {
                    while let Some(range) = ranges.pop_back() {
                        queue.push_front(range);
                    }
                }
            }
            Some(rest) => self.maintenance.push_front(rest),
            None => {}
        }
        let pass = self.cycle.as_mut().and_then(|cycle| cycle.pass.as_mut());
        if let Some(pass) = pass {
            pass.abandon(progress.unreadable.iter().map(|(range, _)| *range));
        }
    }

    /// Starts a full repair of one bucket or of all: their ranges are scanned again and then
    /// compared. It includes the buckets of an unfinished one.
    pub fn start_full_repair(&mut self, bucket: Option<u32>) -> FullRepair {
        let mut report = FullRepair::default();
        let mut buckets = bucket.map(|bucket| BTreeSet::from([bucket]));
        report.number = 1;
        if let Some(earlier) = self.full.take() {
            report.number += earlier.report.number;
            if !earlier.report.finished {
                let both = buckets.zip(earlier.buckets);
                buckets = both.map(|(one, other)| &one | &other);
            }
        }
        self.full = Some(Full {
            report,
            buckets,
            scans: None,
            passes: 0,
            best: None,
        });
        report
    }

    /// Indexes new ranges without waiting for the end of the next cycle.
    pub fn index_now(&mut self, local: &Local<'_, impl Store>) {
        if self.scans.partitions == local.partitions() {
            self.list_scans(local);
        }
    }

    /// The number of records pulled from other replicas since the node started.
    pub fn repaired(&self) -> u64 {
        self.repaired
    }

    /// The node's repair status, without the sizes of the buckets.
    pub fn report(&self, node: NodeId, mono_ms: u64) -> RepairReport {
        let mut report = RepairReport::default();
        report.node = node;
        report.lags = self.peers.lags(mono_ms);
        let pause_ms = self.timing.pause_ms(self.peers.count());
        if pause_ms > self.timing.interval_ms {
            report
                .lags
                .iter_mut()
                .for_each(|lag| lag.interval_ms = pause_ms);
        }
        report.purge_delays = self.delays.iter().copied().take(LISTED_MAX).collect();
        report.full_repair = self.full.as_ref().map(|full| {
            let left = full.scans.as_ref().map_or(0, VecDeque::len) as u64;
            let mut report = full.report;
            report.scanned = report.ranges.saturating_sub(left);
            report
        });
        report
    }

    /// Scans until the next cycle is due, and then begins it. Scans get at most one pause
    /// between two cycles, so that a long scan does not delay repairs.
    fn between_cycles(&mut self, local: &Local<'_, impl Store>) -> Option<Action> {
        let partitions = local.partitions();
        let ended_ms = *self.ended_ms.get_or_insert(local.mono_ms);
        if self.scans.partitions != partitions {
            self.list_scans(local);
            self.peers.expect(local);
        }
        if let Some(full) = self.full.as_mut().filter(|full| full.scans.is_none()) {
            let ranges = local.current_ranges().map(|(range, _)| range);
            let ranges: VecDeque<_> = ranges.filter(|range| full.includes(*range)).collect();
            full.report.ranges = ranges.len() as u64;
            full.scans = Some(ranges);
            self.pause_ms = 0;
        }
        let waited_ms = local.mono_ms.saturating_sub(ended_ms);
        let full = self.full.as_mut().and_then(|full| full.scans.as_mut());
        let of_full = self.scans.ranges.is_empty();
        let queue = full.filter(|_| of_full).unwrap_or(&mut self.scans.ranges);
        if !queue.is_empty() && waited_ms < self.pause_ms.max(self.timing.interval_ms) {
            let ranges = queue.drain(..queue.len().min(SCANS_AT_ONCE)).collect();
            self.scans.submitted = Some(of_full);
            return Some(Action::Maintain(Maintenance::Scan { partitions, ranges }));
        }
        if waited_ms < self.pause_ms {
            return Some(Action::Sleep(self.pause_ms - waited_ms));
        }
        let full = self.full.as_ref().filter(|full| full.is_scanned());
        self.cycle = Some(Cycle {
            partitions,
            stage: Stage::PendingWrites,
            ranges: VecDeque::new(),
            spacing_ms: BTreeMap::new(),
            pass: None,
            full: full.map(|full| full.report.number),
            findings: Findings {
                began_ms: local.mono_ms,
                ..Findings::default()
            },
        });
        self.holders.ask(local, self.peers.count())
    }

    /// Lists the ranges without fingerprints, those to recover first, and then those to purge.
    fn list_scans(&mut self, local: &Local<'_, impl Store>) {
        let Moment { view, marks, .. } = local.moment;
        if self.scans.partitions != local.partitions()
            && let Some(full) = self.full.as_mut().filter(|full| !full.report.finished)
        {
            full.scans = None;
        }
        let urgency = |(range, floor)| match local.totals(range) {
            None => Some((!is_unrecovered((view, marks), range), None, range)),
            Some(totals) => (totals.due <= floor).then_some((true, Some(totals.due), range)),
        };
        let ranges = local.current_ranges_in(|bucket| !self.idle.contains(local, bucket));
        let mut ranges: Vec<_> = ranges.filter_map(urgency).collect();
        ranges.sort_unstable();
        self.scans.partitions = local.partitions();
        self.scans.ranges = ranges.into_iter().map(|(.., range)| range).collect();
    }

    fn end_cycle(&mut self, local: &Local<'_, impl Store>) {
        let Some(Cycle { findings, full, .. }) = self.cycle.take() else {
            return;
        };
        let concluded = self.full.as_mut();
        let (hurry, mut is_awaited) = (findings.hurry, false);
        if let Some(full) = concluded.filter(|own| Some(own.report.number) == full) {
            let unpulled = findings.unpulled.values().flatten();
            let failed: BTreeSet<_> = unpulled.filter(|range| full.includes(**range)).collect();
            // Ranges that peers are still indexing will succeed later.
            full.passes += u32::from(!findings.hurry || !findings.silent.is_empty());
            full.report.failed = failed.len() as u64;
            let best = full
                .best
                .take()
                .filter(|(fewest, _)| *fewest <= failed.len());
            let (_, progressed_ms) = *full
                .best
                .insert(best.unwrap_or((failed.len(), local.mono_ms)));
            let is_stalled = progressed_ms + STALL_MS <= local.mono_ms;
            full.report.finished =
                failed.is_empty() || full.passes >= FULL_PASSES_MAX || is_stalled;
            is_awaited = !full.report.finished;
        }
        self.peers.end_cycle(&findings);
        self.delays = findings.delays;
        let drained = self.holders.end_cycle(findings.waiting, local.partitions());
        self.maintenance.extend(drained);
        self.idle.end_cycle();
        self.list_scans(local);
        let epoch = local.moment.view.ordinal();
        let is_new_epoch = std::mem::replace(&mut self.tidied_epoch, epoch) != epoch;
        let recovering_ranges = local.recovering_ranges();
        if is_new_epoch || local.moment.marks.loss().is_some() && recovering_ranges == 0 {
            self.maintenance.push_back(Maintenance::Tidy);
        }
        self.ended_ms = Some(local.mono_ms);
        // A long interval must not hold up a recovery, or the operator's full repair.
        let short_ms = self.timing.interval_ms.min(INTERVAL_MS);
        let is_requested = self.full.as_ref().is_some_and(|full| !full.report.finished);
        let peers = if is_requested { 0 } else { self.peers.count() };
        self.pause_ms = match (recovering_ranges > 0, hurry) {
            (true, _) => short_ms / HURRY_RECOVERY,
            (false, _) if is_awaited => short_ms / HURRY,
            (false, true) => self.timing.pause_ms(peers) / HURRY,
            (false, false) => self.timing.pause_ms(peers),
        };
    }
}

impl<S> Local<'_, S> {
    /// The number of ranges that the node does not serve until it has recovered them.
    pub fn recovering_ranges(&self) -> u64 {
        let Moment { view, marks, .. } = self.moment;
        if !view
            .buckets
            .iter()
            .any(|bucket| marks.may_be_recovering(bucket))
        {
            return 0;
        }
        let ranges = self.current_ranges_in(|number| {
            view.bucket(number)
                .is_some_and(|bucket| marks.may_be_recovering(bucket))
        });
        let ranges = ranges.filter(|(range, _)| is_unrecovered((view, marks), *range));
        ranges.count() as u64
    }

    /// The size of the node's share of each bucket, as far as it is indexed.
    pub fn bucket_shares(&self) -> Vec<BucketShare> {
        let mut shares = BTreeMap::<u32, (u64, BucketShare)>::new();
        for (range, _) in self.current_ranges() {
            if let Some(totals) = self.totals(range) {
                let (ranges, share) = shares.entry(range.bucket).or_default();
                *ranges += 1;
                share.bucket = range.bucket;
                share.ring_ppb = *ranges * 1_000_000_000 / u64::from(self.partitions());
                share.keys += totals.keys;
                share.bytes += totals.bytes;
                share.headers += totals.entries.saturating_sub(totals.keys);
            }
        }
        shares.into_values().map(|(_, share)| share).collect()
    }
}
