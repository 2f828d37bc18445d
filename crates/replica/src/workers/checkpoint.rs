//! Maintains the fingerprints: checkpoints bound the journal that a restart has to read, and scans
//! keep the number of leaves in proportion to the size of each range. It also divides large key
//! groups into blocks.

use super::anti_entropy::report_scan;
use super::{Action, Kind, Node, Notice, Outcome, Pace, Plan, Worker};
use crate::fair::Priority;
use crate::repair::budget;
use crate::repair::fingerprints::DIVISIONS_MAX;
use crate::repair::maintenance::{Maintenance, range_state_in};
use crate::storage::{Store, StoreError};
use annulet_protocol::repair::RangeId;
use std::collections::BTreeMap;

/// The interval between checks whether a checkpoint is due.
const POLL_MS: u64 = 250;

/// Checkpoints the fingerprints, and resizes them in between.
#[derive(Debug, Default)]
pub struct Checkpointer {
    /// The ranges to resize, and whether writes have paid for the scan. After an upgrade or a join,
    /// all ranges need one at once, so those scans keep to the read budget.
    resizes: BTreeMap<RangeId, bool>,
    has_started: bool,
    /// When the budget allows the next step.
    budgeted_ms: u64,
}

impl Worker for Checkpointer {
    /// The range that is scanned.
    type Job = Option<RangeId>;

    fn kind(&self) -> Kind {
        Kind::Checkpoint
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Self::Job>,
    ) -> Result<Pace, StoreError> {
        let local = &node.local;
        for range in local.fingerprints.take_resizes() {
            let is_paid = self.has_started && is_complete(node, range);
            self.resizes.entry(range).or_insert(is_paid);
        }
        self.has_started = true;
        let pace = if local.fingerprints.needs_checkpoint() {
            plan.count(1);
            plan.start(None, Action::Maintain(Maintenance::Checkpoint, None));
            Pace::NOW
        } else {
            self.resize(node, plan)
        };
        plan.set_backlog(self.resizes.len() as u64);
        Ok(pace)
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Self::Job,
        outcome: Outcome,
        plan: &mut Plan<Self::Job>,
    ) {
        let progress = outcome.progress();
        report_scan(node, &progress, plan);
        let Some(range) = job else {
            if progress.bytes > 0 {
                plan.notify(Notice::RepairRead(progress.bytes as u64));
            }
            return;
        };
        if self.resizes.get(&range) == Some(&false) {
            let cost = budget::cost(progress.scanned, progress.bytes as u64);
            self.budgeted_ms = node.local.mono_ms + node.budget().search_ms(cost);
        }
        // After a failure, the range is listed again when it is next stored.
        if progress.rest.is_none() {
            self.resizes.remove(&range);
        }
    }
}

impl Checkpointer {
    fn resize<S>(&mut self, node: &Node<'_, S>, plan: &mut Plan<Option<RangeId>>) -> Pace {
        let local = &node.local;
        let partitions = local.partitions();
        self.resizes
            .retain(|range, _| local.fingerprints.needs_resize(partitions, *range));
        let wait_ms = self.budgeted_ms.saturating_sub(local.mono_ms);
        let mut ranges = self.resizes.iter();
        let next = ranges
            .find(|(range, is_paid)| (**is_paid || wait_ms == 0) && is_complete(node, **range));
        match next {
            Some((&range, is_paid)) => {
                let ranges = [range].into();
                let scan = Maintenance::Scan { partitions, ranges };
                let priority = is_paid.then_some(Priority::Normal);
                plan.count(1);
                plan.start(Some(range), Action::Maintain(scan, priority));
                Pace::NOW
            }
            None => divide(node, plan).unwrap_or_else(|| {
                if wait_ms > 0 && !self.resizes.is_empty() {
                    Pace::after(wait_ms.min(POLL_MS))
                } else {
                    Pace::idle(POLL_MS)
                }
            }),
        }
    }
}

/// Starts a step that divides key groups into blocks, if any are waiting.
fn divide<S>(node: &Node<'_, S>, plan: &mut Plan<Option<RangeId>>) -> Option<Pace> {
    let divisions = node.local.fingerprints.divisions();
    if divisions.is_empty() {
        return None;
    }
    // A key that is deleted and written in turn asks for the same split again and again.
    let is_behind =
        divisions.len() == DIVISIONS_MAX || divisions.iter().any(|one| one.last.is_none());
    plan.count(1);
    let work = Maintenance::Divide(divisions);
    plan.start(None, Action::Maintain(work, Some(Priority::Normal)));
    Some(if is_behind {
        Pace::NOW
    } else {
        Pace::after(POLL_MS)
    })
}

/// A range that is still being streamed does not have its final size yet.
fn is_complete<S>(node: &Node<'_, S>, range: RangeId) -> bool {
    let state = range_state_in(node.view(), node.local.context.marks, node.id(), range);
    state.is_some_and(|(state, _)| state.complete)
}
