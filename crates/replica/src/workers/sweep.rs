//! Runs the [sweep](crate::repair::sweep) within the budget for routine reads.

use super::{Action, Kind, Node, Notice, Pace, Plan, Settings, Worker};
use crate::repair::sweep::{Found, Sweep};
use crate::storage::{Store, StoreError};

/// The steps between two measurements of the store's size, which list its files.
const STEPS_PER_MEASUREMENT: u64 = 64;
const BETWEEN_PASSES_MS: u64 = 60_000;

/// Reads the whole store, a step at a time.
#[derive(Debug, Default)]
pub struct Sweeper {
    sweep: Option<Sweep>,
    steps: u64,
    /// The cost of this pass so far.
    swept: u64,
}

impl Worker for Sweeper {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::Sweep
    }

    fn delay_ms(&self, settings: &Settings) -> u64 {
        settings.sweep_ms
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<()>,
    ) -> Result<Pace, StoreError> {
        let local = &node.local;
        if self.steps.is_multiple_of(STEPS_PER_MEASUREMENT) {
            // The tables are compressed, but a step is charged for the records that it reads.
            let cost = local.fingerprints.scan_cost().max(local.store.scan_cost());
            node.shared.reads.lock().store_cost = cost;
        }
        self.steps += 1;
        let start = || Sweep::new(node.settings.expired_kept_ms).beginning_anywhere(node.random);
        let sweep = self.sweep.get_or_insert_with(start);
        let found = match sweep.step(local.store, node.view(), local.context.safe_ms) {
            Ok(found) => found,
            // The next step resumes after that part.
            Err(error) => {
                plan.notify(Notice::Unreadable);
                let what = "the sweep cannot read part of the store; check this node's disk";
                plan.fail(what, error);
                return Ok(Pace::after(node.budget().search_ms(1 << 20)));
            }
        };
        let step_ms = node.budget().sweep_ms(found.cost);
        let is_over = found.ends_pass;
        plan.count(found.cost);
        self.swept = if is_over { 0 } else { self.swept + found.cost };
        let left = node
            .shared
            .reads
            .lock()
            .store_cost
            .saturating_sub(self.swept);
        plan.set_backlog(if is_over { 0 } else { left });
        handle_findings(node, found, plan);
        Ok(if is_over {
            Pace::asleep(step_ms + BETWEEN_PASSES_MS)
        } else {
            Pace::after(step_ms)
        })
    }
}

/// Removes the expired values that a step has found, and reports its corrupt records.
pub(super) fn handle_findings<S>(node: &Node<'_, S>, found: Found, plan: &mut Plan<()>) {
    node.shared.record_corrupt(&found.corrupt);
    for key in &found.dropped_early {
        node.local.fingerprints.record_corrupt(key);
    }
    plan.write((), found.tasks);
    if !found.expired_strong.is_empty() {
        plan.start((), Action::Settle(found.expired_strong));
    }
}
