//! Clears a gained token range of stale data from an earlier assignment, so that it starts empty.

use crate::rebalance::ownership::OwnershipChange;
use crate::repair::unreadable::{self, Part};
use crate::rules::Task;
use crate::storage::{Family, Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::cmp::Reverse;

/// Maximum entries scanned per step, and maximum whole ranges cleared per step.
const STEP: usize = 1_024;
/// Maximum bytes scanned per step.
const STEP_BYTES: usize = 1 << 20;

/// The progress of clearing the gained token ranges.
#[derive(Clone, Debug, Default)]
pub struct RangeClearer {
    at: Option<(OwnershipChange, Bytes)>,
}

impl RangeClearer {
    /// Returns the next tasks, to be applied as one batch. `unready` lists the gained ranges that
    /// are not yet cleared, in any order.
    ///
    /// Whole ranges go first and together, so that they share one fsync while clients wait.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn step(
        &mut self,
        store: &impl Store,
        view: &View,
        unready: &[OwnershipChange],
    ) -> Result<Vec<Task>, StoreError> {
        let ready = |range_change: &OwnershipChange, empty| Task::Ready {
            range_change: *range_change,
            note: range_change.gained_note(),
            empty,
        };
        let wholes = unready
            .iter()
            .filter(|range_change| range_change.is_whole());
        let mut wholes: Vec<_> = wholes.collect();
        if !wholes.is_empty() {
            self.at = None;
            // Widest first, because it waits for no other: see `OwnershipChange::waits_for`.
            wholes.sort_by_key(|range_change| Reverse(range_change.until.0 - range_change.from.0));
            let wholes = wholes.into_iter().take(STEP);
            let ready = |range_change| ready(range_change, is_empty(store, range_change));
            return Ok(wholes.map(ready).collect());
        }
        let Some(range_change) = unready.first().copied() else {
            return Ok(Vec::new());
        };
        let after = match self.at.take() {
            Some((of, after)) if of == range_change => after,
            _ => Bytes::new(),
        };
        // Unreadable data stays in place and is refused as corrupt. It cannot resurrect a purged
        // key later, because the node inherits no marks until it has read the whole range and
        // discarded its old records.
        let Part {
            entries, reached, ..
        } = unreadable::read_on(store, range_change, &after, STEP, STEP_BYTES)?;
        let covered = |key: &Bytes| {
            let (hash, number, _) = parse_storage_key(key)?;
            Some(range_change.covers(view.bucket(number)?, hash))
        };
        let keys = entries.into_iter().map(|(key, _)| key);
        let keys = keys.filter(|key| covered(key) == Some(true));
        let mut tasks: Vec<_> = keys.map(|key| Task::Vacate { key, digest: None }).collect();
        self.at = reached.map(|reached| (range_change, reached));
        if self.at.is_none() {
            tasks.push(ready(&range_change, false));
        }
        Ok(tasks)
    }
}

/// Whether a range is certainly empty, as most gained ranges are. The range deletion is then
/// skipped, because it would invalidate the store's cache. Nothing writes to a range until it is
/// ready.
///
/// A range that was drained key by key is still deleted. Otherwise every streamed page would scan
/// past the storage engine's tombstones.
fn is_empty(store: &impl Store, range_change: &OwnershipChange) -> bool {
    let span = range_change.span(1, 1);
    let is_empty = |family| store.is_surely_empty(family, &span);
    is_empty(Family::Records) && is_empty(Family::Values)
}
