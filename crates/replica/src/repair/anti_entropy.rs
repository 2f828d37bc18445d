//! Anti-entropy: a node compares each of its ranges with the other replicas every few seconds, and
//! pulls the records that it lacks.
//!
//! The same passes advance the [`proof`](super::proof) for purging, and recover ranges after a
//! crash. Between passes, the node scans the ranges that have no fingerprints yet, and lists those
//! that have records to purge.
//!
//! The caller runs one loop for each [`Scope`], so that a slow link to another region does not
//! delay this one. A loop carries out the [`Action`] of [`AntiEntropy::next`], and reports the
//! outcome with the method that the action names.
//!
//! # Layout
//! - this file: the pauses between cycles, and the scans in them
//! - `cycle`: one comparison of all ranges; `full`: a repair that an operator requested
//! - `pass`: one pass over a group of ranges; `pull`: finds the differences from one replica
//! - `groups`: narrows a difference down within a large key group
//! - `outcome`: the marks that follow from a pass; `lag`: the state of each peer
//! - `holders`: asks other members for their hints and undrained records before a range is closed
//! - `idle`: skips the buckets in which nothing has changed
//! - `forwarded`: skips the writes that another region is still forwarding

mod cycle;
mod forwarded;
mod full;
mod groups;
mod holders;
mod idle;
mod lag;
mod outcome;
mod pass;
mod pull;
#[cfg(test)]
mod tests;

use super::backlog;
use super::budget::ReadBudget;
use super::fingerprints::{Fingerprints, Totals};
use super::maintenance::{Maintenance, Progress, is_unrecovered, range_state_in, ranges_of};
use crate::rules::{Replica, RequestContext, Task};
use crate::storage::Store;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::RangeId;
use annulet_protocol::repair::status::{BucketShare, FullRepair, LISTED_MAX, RepairReport};
use annulet_protocol::timestamp::Stamp;
use cycle::{Cycles, Findings, Shared};
use full::Full;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The default pause between two passes, in milliseconds.
pub const INTERVAL_MS: u64 = 5_000;
/// A node with more peers than this lengthens the pause in proportion, which bounds its traffic.
pub const PEERS_PER_INTERVAL: usize = 8;
/// The pause is this many times shorter while a proof or a recovery is under way.
const SPEEDUP: u64 = 5;
const SPEEDUP_RECOVERY: u64 = 20;
/// The ranges that are submitted for scanning at a time.
const SCANS_AT_ONCE: usize = 128;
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
    /// A write from another region is probably still being forwarded for this long.
    pub forwarding_ms: u64,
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
            forwarding_ms: 15_000,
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
    pub context: RequestContext<'a>,
    /// Its fingerprints.
    pub fingerprints: &'a Fingerprints,
    /// Whether its disk has space for repaired values.
    pub takes_values: bool,
    /// A monotonic clock, in milliseconds.
    pub mono_ms: u64,
}

impl<S> Local<'_, S> {
    pub(crate) fn partitions(&self) -> u32 {
        self.context.view.table.partitions
    }

    pub(crate) fn totals(&self, range: RangeId) -> Option<Totals> {
        self.fingerprints.totals(self.partitions(), range)
    }

    /// Whether the cluster has several regions.
    fn has_regions(&self) -> bool {
        self.context.view.table.regions.len() > 1
    }

    /// Whether a member is in another region.
    fn is_far(&self, node: NodeId) -> bool {
        let region = |node| self.context.view.member(node).map(|member| &member.region);
        self.has_regions() && region(node) != region(self.replica.node)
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
        let RequestContext { view, marks, .. } = self.context;
        let node = self.replica.node;
        ranges_of(view, node, is_wanted)
            .into_iter()
            .filter_map(move |range| {
                let (range_state, _) = range_state_in(view, marks, node, range)?;
                range_state
                    .complete
                    .then_some((range, range_state.marks.floor))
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

/// One of the two loops of anti-entropy. Only one of them changes the marks of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Compares every range with the replicas in this region, and does all scans. It proves and
    /// recovers the ranges that have no other replicas.
    Region,
    /// Compares the other ranges with all their replicas, and proves and recovers them. It only
    /// sleeps in a cluster of one region.
    Wan,
}

impl Scope {
    /// Both loops.
    pub const ALL: [Self; 2] = [Self::Region, Self::Wan];
}

/// The state of one node's anti-entropy.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    /// Paces purging. The caller keeps it up to date.
    pub budget: ReadBudget,
    timing: Timing,
    /// By scope.
    loops: [Cycles; 2],
    /// The epoch under which the ranges were last tidied.
    tidied_epoch: u64,
    scans: Scans,
    due: Option<Due>,
    full: Option<Full>,
    /// The ranges whose next pass restores values that were dropped before they expired.
    dropped_early: BTreeSet<RangeId>,
    given_up: BTreeSet<NodeId>,
    repaired: u64,
}

/// The ranges that have records to purge.
#[derive(Clone, Debug, Default)]
pub struct Due {
    /// The partition count that they refer to.
    pub partitions: u32,
    /// The most overdue first.
    pub ranges: VecDeque<RangeId>,
    /// An estimate of the dead records that are past their grace period, also in other ranges.
    pub records: u64,
}

impl Due {
    /// The work that purges all of them, for a caller that does not pace it.
    pub fn scan(self) -> Maintenance {
        Maintenance::Scan {
            partitions: self.partitions,
            ranges: self.ranges,
        }
    }
}

/// The ranges that wait to be indexed.
#[derive(Debug, Default)]
struct Scans {
    partitions: u32,
    ranges: VecDeque<RangeId>,
    /// Set while a step is submitted: whether its ranges are the full repair's.
    submitted: Option<bool>,
}

impl AntiEntropy {
    /// The state at the start of a node.
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            ..Self::default()
        }
    }

    /// The next action of a loop.
    pub fn next(&mut self, scope: Scope, local: &Local<'_, impl Store>) -> Action {
        loop {
            let peers = self.peer_count();
            let cycles = &mut self.loops[scope as usize];
            if let Some(work) = cycles.maintenance.pop_front() {
                return Action::Maintain(work);
            }
            let action = if cycles.is_finished() {
                self.end_cycle(scope, local);
                None
            } else if cycles.is_running() {
                let shared = Shared {
                    timing: self.timing,
                    budget: self.budget,
                    pause_ms: self.timing.pause_ms(peers),
                    dropped_early: &mut self.dropped_early,
                };
                cycles.step(local, shared)
            } else {
                let waiting = match scope {
                    Scope::Region => self.scan_or_sleep(local),
                    Scope::Wan => self.sleep(local),
                };
                waiting.or_else(|| self.begin_cycle(scope, local))
            };
            if let Some(action) = action {
                return action;
            }
        }
    }

    /// Handles a peer's answers to an [`Action::Ask`]. `None`: the request failed.
    pub fn handle_answers(
        &mut self,
        scope: Scope,
        local: &Local<'_, impl Store>,
        peer: NodeId,
        answers: Option<Vec<Answer>>,
    ) {
        self.loops[scope as usize].handle_answers(local, peer, answers);
    }

    /// Handles the answers to the tasks of an [`Action::Merge`]. `None`: they were not decided.
    /// Returns the number of records that were merged.
    pub fn handle_merged(&mut self, scope: Scope, answers: Option<&[Answer]>) -> u64 {
        let pass = self.loops[scope as usize].pass();
        let merged = pass.map_or(0, |pass| pass.handle_merged(answers.unwrap_or_default()));
        self.repaired += merged;
        if let Some(full) = self.full.as_mut().filter(|full| !full.report.finished) {
            full.report.records += merged;
        }
        merged
    }

    /// Handles the outcome of an [`Action::Maintain`].
    pub fn handle_progress(&mut self, scope: Scope, progress: Progress) {
        let of_full = self.scans.submitted.take_if(|_| scope == Scope::Region);
        let cycles = &mut self.loops[scope as usize];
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
            Some(rest) => cycles.maintenance.push_front(rest),
            None => {}
        }
        if let Some(pass) = cycles.pass() {
            pass.abandon(progress.unreadable.iter().map(|(range, _)| *range));
        }
    }

    /// Starts a full repair of one bucket or of all: their ranges are scanned again and then
    /// compared. It includes the buckets of an unfinished one. Both loops should then be woken.
    pub fn start_full_repair(&mut self, bucket: Option<u32>) -> FullRepair {
        let full = Full::after(self.full.take(), bucket);
        self.full.insert(full).report
    }

    /// Indexes new ranges without waiting for the end of the next cycle.
    pub fn index_now(&mut self, local: &Local<'_, impl Store>) {
        if self.scans.partitions == local.partitions() {
            self.list_scans(local);
        }
    }

    /// The ranges that the caller must [scan](Maintenance::Scan), if they were listed again. The
    /// list replaces earlier ones.
    pub fn take_due(&mut self) -> Option<Due> {
        self.due.take()
    }

    /// Has the next pass restore the values that those scans found to be dropped too early.
    pub fn restore(&mut self, ranges: impl IntoIterator<Item = RangeId>) {
        self.dropped_early.extend(ranges);
    }

    /// The bytes that this node has read for the listings of its own requests since the last call.
    pub fn take_read_bytes(&mut self) -> u64 {
        self.loops.iter_mut().map(Cycles::take_read_bytes).sum()
    }

    /// The nodes whose `async` writes a recovery has done without since the last call.
    pub fn take_given_up(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.given_up)
    }

    /// The ranges that wait for a scan, or for their comparison in the current cycles.
    pub fn ranges_left(&self) -> u64 {
        let compared: usize = self.loops.iter().map(Cycles::ranges_left).sum();
        (self.scans.ranges.len() + compared) as u64
    }

    /// The number of records pulled from other replicas since the node started.
    pub fn repaired(&self) -> u64 {
        self.repaired
    }

    /// The node's repair status, without the sizes of the buckets.
    pub fn report(&self, node: NodeId, mono_ms: u64) -> RepairReport {
        let mut report = RepairReport::default();
        let [region, wan] = &self.loops;
        // Both loops compare with the peers in this region, but the first is not held up.
        let lags = wan.peers.lags(mono_ms).chain(region.peers.lags(mono_ms));
        let lags: BTreeMap<_, _> = lags.map(|lag| (lag.peer, lag)).collect();
        report.node = node;
        report.lags = lags.into_values().collect();
        let lags = &mut report.lags;
        lags.sort_by_key(|lag| (lag.compared, Reverse(lag.lag_ms)));
        lags.truncate(LISTED_MAX);
        let pause_ms = self.timing.pause_ms(self.peer_count());
        if pause_ms > self.timing.interval_ms {
            lags.iter_mut().for_each(|lag| lag.interval_ms = pause_ms);
        }
        let delays = region.delays.union(&wan.delays);
        report.purge_delays = delays.copied().take(LISTED_MAX).collect();
        report.full_repair = self.full.as_ref().map(Full::progress);
        report
    }

    /// The larger number of peers paces both loops.
    fn peer_count(&self) -> usize {
        let [region, wan] = &self.loops;
        region.peers.count().max(wan.peers.count())
    }

    /// Scans until the next cycle in this region is due. Scans get at most one pause between two
    /// cycles, so that a long scan does not delay repairs.
    fn scan_or_sleep(&mut self, local: &Local<'_, impl Store>) -> Option<Action> {
        let partitions = local.partitions();
        if self.scans.partitions != partitions {
            self.list_scans(local);
            for (scope, cycles) in Scope::ALL.into_iter().zip(&mut self.loops) {
                cycles.peers.expect(scope, local);
            }
        }
        let cycles = &mut self.loops[Scope::Region as usize];
        if let Some(full) = self.full.as_mut().filter(|full| full.scans.is_none()) {
            full.list_scans(local.current_ranges().map(|(range, _)| range));
            cycles.pause_ms = 0;
        }
        let waited_ms = cycles.waited_ms(local.mono_ms);
        let full = self.full.as_mut().and_then(|full| full.scans.as_mut());
        let of_full = self.scans.ranges.is_empty();
        let queue = full.filter(|_| of_full).unwrap_or(&mut self.scans.ranges);
        if !queue.is_empty() && waited_ms < cycles.pause_ms.max(self.timing.interval_ms) {
            let ranges = queue.drain(..queue.len().min(SCANS_AT_ONCE)).collect();
            self.scans.submitted = Some(of_full);
            return Some(Action::Maintain(Maintenance::Scan { partitions, ranges }));
        }
        (waited_ms < cycles.pause_ms).then(|| Action::Sleep(cycles.pause_ms - waited_ms))
    }

    /// Sleeps until the next cycle between regions is due.
    fn sleep(&mut self, local: &Local<'_, impl Store>) -> Option<Action> {
        let cycles = &mut self.loops[Scope::Wan as usize];
        let short_ms = self.timing.interval_ms.min(INTERVAL_MS);
        if !local.has_regions() {
            *cycles = Cycles::default();
            return Some(Action::Sleep(short_ms));
        }
        let mut left_ms = cycles
            .pause_ms
            .saturating_sub(cycles.waited_ms(local.mono_ms));
        // A full repair is compared as soon as the other loop has scanned it.
        if let Some(full) = self
            .full
            .as_ref()
            .filter(|full| full.is_untried(Scope::Wan))
        {
            let poll_ms = short_ms.div_ceil(SPEEDUP_RECOVERY);
            left_ms = left_ms.min(if full.is_scanned() { 0 } else { poll_ms });
        }
        (left_ms > 0).then_some(Action::Sleep(left_ms))
    }

    fn begin_cycle(&mut self, scope: Scope, local: &Local<'_, impl Store>) -> Option<Action> {
        let full = self.full.as_ref().filter(|full| full.is_due(scope));
        self.loops[scope as usize].begin(scope, local, full.map(|full| full.report.number))
    }

    /// Lists the ranges without fingerprints, those to recover first, and those to purge.
    fn list_scans(&mut self, local: &Local<'_, impl Store>) {
        let RequestContext { view, marks, .. } = local.context;
        if self.scans.partitions != local.partitions()
            && let Some(full) = self.full.as_mut().filter(|full| !full.report.finished)
        {
            full.scans = None;
        }
        let mut unindexed = Vec::new();
        let mut due = Vec::new();
        let mut records = 0;
        let idle = &self.loops[Scope::Region as usize].idle;
        for (range, floor) in local.current_ranges_in(|bucket| !idle.contains(local, bucket)) {
            let Some(totals) = local.totals(range) else {
                unindexed.push((!is_unrecovered(view, marks, range), range));
                continue;
            };
            due.extend((totals.due <= floor).then_some((totals.due, range)));
            let due_ms = totals.due.millis();
            if due_ms.saturating_add(view.grace_ms(range.bucket)) <= local.context.now_ms {
                records += backlog::estimate(&totals, local.fingerprints.added_to(range));
            }
        }
        unindexed.sort_unstable();
        due.sort_unstable();
        self.scans.partitions = local.partitions();
        self.scans.ranges = unindexed.into_iter().map(|(_, range)| range).collect();
        self.due = Some(Due {
            partitions: local.partitions(),
            ranges: due.into_iter().map(|(_, range)| range).collect(),
            records,
        });
    }

    fn end_cycle(&mut self, scope: Scope, local: &Local<'_, impl Store>) {
        let Some((findings, number)) = self.loops[scope as usize].end(local) else {
            return;
        };
        self.given_up.extend(&findings.given_up);
        let concluded = self.full.as_mut();
        let concluded = concluded.filter(|full| Some(full.report.number) == number);
        let is_awaited = concluded.is_some_and(|full| !full.conclude(scope, local, &findings));
        let recovering_ranges = local.recovering_ranges();
        if scope == Scope::Region {
            self.list_scans(local);
            let epoch = local.context.view.ordinal();
            let is_new_epoch = std::mem::replace(&mut self.tidied_epoch, epoch) != epoch;
            if is_new_epoch || local.context.marks.loss().is_some() && recovering_ranges == 0 {
                let maintenance = &mut self.loops[scope as usize].maintenance;
                maintenance.push_back(Maintenance::Tidy);
            }
        }
        // A long interval must not hold up a recovery, or the operator's full repair.
        let short_ms = self.timing.interval_ms.min(INTERVAL_MS);
        let is_requested = self.full.as_ref().is_some_and(|full| !full.report.finished);
        let peers = if is_requested { 0 } else { self.peer_count() };
        self.loops[scope as usize].pause_ms = match (recovering_ranges > 0, findings.start_early) {
            (true, _) => short_ms / SPEEDUP_RECOVERY,
            (false, _) if is_awaited => short_ms / SPEEDUP,
            (false, true) => self.timing.pause_ms(peers) / SPEEDUP,
            (false, false) => self.timing.pause_ms(peers),
        };
    }
}

impl<S> Local<'_, S> {
    /// The number of ranges that the node does not serve until it has recovered them.
    pub fn recovering_ranges(&self) -> u64 {
        let RequestContext { view, marks, .. } = self.context;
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
        let ranges = ranges.filter(|(range, _)| is_unrecovered(view, marks, *range));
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
