//! The cycles of one loop. A cycle compares all ranges, in passes of at most [`RANGES_MAX`].

use super::forwarded::Forwarded;
use super::holders::{Holders, Waiting};
use super::idle::IdleBuckets;
use super::lag::Peers;
use super::pass::Pass;
use super::{Action, Local, Scope, Timing, outcome};
use crate::repair::budget::ReadBudget;
use crate::repair::maintenance::{Maintenance, is_unrecovered};
use crate::rules::RequestContext;
use crate::storage::Store;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_protocol::repair::status::PurgeDelay;
use annulet_protocol::repair::{RANGES_MAX, RangeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The state of one loop. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct Cycles {
    pub(super) peers: Peers,
    pub(super) idle: IdleBuckets,
    pub(super) delays: BTreeSet<PurgeDelay>,
    pub(super) pause_ms: u64,
    /// Work that must be finished before the loop does anything else.
    pub(super) maintenance: VecDeque<Maintenance>,
    holders: Holders,
    cycle: Option<Cycle>,
    /// When the last cycle ended, and the last one that skipped nothing. `None`: before the first.
    ended_ms: Option<u64>,
    complete_ms: Option<u64>,
}

/// What both loops share.
pub(super) struct Shared<'a> {
    pub(super) timing: Timing,
    pub(super) budget: ReadBudget,
    /// The usual pause between two cycles.
    pub(super) pause_ms: u64,
    pub(super) dropped_early: &'a mut BTreeSet<RangeId>,
}

#[derive(Debug)]
struct Cycle {
    scope: Scope,
    partitions: u32,
    stage: Stage,
    ranges: VecDeque<RangeId>,
    /// How many of the first of them are recovering. Those get passes of their own, because marks
    /// change only when a pass ends.
    recovering: usize,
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
    Finished,
}

/// The findings of one cycle's passes.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) began_ms: u64,
    /// For each peer, the ranges that could not be pulled from it.
    pub(super) unpulled: BTreeMap<NodeId, Vec<RangeId>>,
    /// Peers that did not answer, and are not asked again in this cycle.
    pub(super) silent: BTreeSet<NodeId>,
    /// Silent peers without which a range of an `async` bucket has recovered.
    pub(super) given_up: BTreeSet<NodeId>,
    /// Peers whose version has no anti-entropy.
    pub(super) outdated: BTreeSet<NodeId>,
    pub(super) delays: BTreeSet<PurgeDelay>,
    pub(super) waiting: Waiting,
    /// Whether the next cycle can complete work in progress, and so should start early.
    pub(super) start_early: bool,
    /// Whether a pass may have left writes to forwarding.
    pub(super) is_partial: bool,
    /// The bytes that listings have read on this node, and that were not reported yet.
    pub(super) read_bytes: u64,
}

impl Cycles {
    pub(super) fn is_running(&self) -> bool {
        self.cycle.is_some()
    }

    /// Whether [`Self::end`] is due.
    pub(super) fn is_finished(&self) -> bool {
        let stage = self.cycle.as_ref().map(|cycle| cycle.stage);
        stage == Some(Stage::Finished)
    }

    pub(super) fn take_read_bytes(&mut self) -> u64 {
        let taken = |cycle: &mut Cycle| std::mem::take(&mut cycle.findings.read_bytes);
        self.cycle.as_mut().map_or(0, taken)
    }

    pub(super) fn ranges_left(&self) -> usize {
        let in_pass = |cycle: &Cycle| cycle.pass.as_ref().map_or(0, |pass| pass.ranges.len());
        let left = |cycle: &Cycle| cycle.ranges.len() + in_pass(cycle);
        self.cycle.as_ref().map_or(0, left)
    }

    pub(super) fn pass(&mut self) -> Option<&mut Pass> {
        self.cycle.as_mut()?.pass.as_mut()
    }

    /// The time since the last cycle.
    pub(super) fn waited_ms(&mut self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(*self.ended_ms.get_or_insert(now_ms))
    }

    /// Begins a cycle, which may conclude the full repair of this number.
    pub(super) fn begin(
        &mut self,
        scope: Scope,
        local: &Local<'_, impl Store>,
        full: Option<u64>,
    ) -> Option<Action> {
        self.cycle = Some(Cycle {
            scope,
            partitions: local.partitions(),
            stage: Stage::PendingWrites,
            ranges: VecDeque::new(),
            recovering: 0,
            spacing_ms: BTreeMap::new(),
            pass: None,
            full,
            findings: Findings {
                began_ms: local.mono_ms,
                ..Findings::default()
            },
        });
        self.holders.ask(scope, local, self.peers.count())
    }

    /// Advances the cycle. `None`: call it again.
    pub(super) fn step(
        &mut self,
        local: &Local<'_, impl Store>,
        shared: Shared<'_>,
    ) -> Option<Action> {
        let cycle = self.cycle.as_mut()?;
        let timing = shared.timing;
        if cycle.partitions != local.partitions() {
            self.cycle = None;
        } else if cycle.stage == Stage::PendingWrites {
            cycle.stage = Stage::Versions;
            return self.idle.ask(local, self.peers.nodes(), timing);
        } else if cycle.stage == Stage::Versions {
            let restored: BTreeSet<_> = shared.dropped_early.iter().map(|r| r.bucket).collect();
            let is_wanted = |bucket| cycle.full.is_some() || restored.contains(&bucket);
            self.idle
                .select(local, &mut cycle.findings, timing, is_wanted);
            let ranges = local.current_ranges_in(|bucket| !self.idle.contains(local, bucket));
            let ranges: Vec<_> = ranges.map(|(range, _)| range).collect();
            cycle.spacing_ms = outcome::spacing_ms(local, &ranges, shared.budget);
            let RequestContext { view, marks, .. } = local.context;
            let is_recovering = |range: &RangeId| is_unrecovered(view, marks, *range);
            let (recovering, others): (_, Vec<_>) = ranges.into_iter().partition(is_recovering);
            cycle.recovering = recovering.len();
            cycle.ranges = [recovering, others].concat().into();
            cycle.stage = Stage::Ranges;
        } else if let Some(pass) = &mut cycle.pass {
            if let Some(action) = pass.next(local, &mut cycle.findings, &self.peers) {
                return Some(action);
            }
            let policy = outcome::Policy {
                holders: &self.holders,
                timing,
                peers: &self.peers,
                spacing_ms: &cycle.spacing_ms,
                follows_writes: shared.budget.follows_writes,
            };
            self.idle.handle_pass(local, pass);
            let changes = policy.conclude(local, pass, &mut cycle.findings);
            if !changes.is_empty() {
                let work = Maintenance::mark(cycle.partitions, changes);
                self.maintenance.push_back(work);
            }
            shared.dropped_early.extend(pass.unrestored());
            cycle.pass = None;
        } else if cycle.ranges.is_empty() {
            cycle.stage = Stage::Finished;
        } else {
            let left = Some(cycle.recovering).filter(|count| *count > 0);
            let count = left.unwrap_or(cycle.ranges.len()).min(RANGES_MAX);
            cycle.recovering = cycle.recovering.saturating_sub(count);
            let ranges = cycle.ranges.drain(..count);
            let complete_ms = *self.complete_ms.get_or_insert(local.mono_ms);
            // A full repair postpones and skips nothing.
            let is_routine = cycle.full.is_none();
            let timeout_ms = if is_routine { 4 * shared.pause_ms } else { 0 };
            let forwarded = is_routine.then(|| Forwarded::new(local, timing, complete_ms));
            let pass = Pass::new(cycle.scope, local, ranges, timeout_ms, forwarded);
            cycle.pass.insert(pass).restore(shared.dropped_early);
        }
        None
    }

    pub(super) fn handle_answers(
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
            (Stage::Ranges | Stage::Finished, _) => {}
        }
    }

    /// Ends the cycle. Returns its findings, and the number of the full repair that it concludes.
    pub(super) fn end<S>(&mut self, local: &Local<'_, S>) -> Option<(Findings, Option<u64>)> {
        let Cycle {
            mut findings, full, ..
        } = self.cycle.take()?;
        self.peers.end_cycle(&findings);
        self.delays = std::mem::take(&mut findings.delays);
        let waiting = std::mem::take(&mut findings.waiting);
        let drained = self.holders.end_cycle(waiting, local.partitions());
        self.maintenance.extend(drained);
        self.idle.end_cycle();
        self.ended_ms = Some(local.mono_ms);
        if !findings.is_partial {
            self.complete_ms = self.ended_ms;
        }
        Some((findings, full))
    }
}
