//! The marks and fingerprints of this node's ranges. Only the writer thread changes them, except
//! that any thread may invalidate the fingerprints of a corrupt range.

use crate::storage::Engine;
use crate::storage::wrap::Plain;
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::repair::marks::{Loss, RangeMarks};
use annulet_replica::rules::FullQuota;
use annulet_replica::storage::{Store, StoreError};
use arc_swap::ArcSwap;
use std::sync::Arc;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Ranges {
    /// Replaced only after the new marks are synced.
    pub(super) marks: ArcSwap<RangeMarks>,
    pub(crate) fingerprints: Fingerprints,
    /// Replaced by the task that measures the buckets.
    pub(crate) full_quotas: ArcSwap<Vec<FullQuota>>,
    /// Wakes that task after a write to a group that may be large.
    pub(crate) groups_changed: Notify,
}

impl Ranges {
    /// Loads them at startup. A `loss` starts a recovery, which is durable when this returns.
    pub(crate) fn open(engine: &dyn Engine, loss: Option<Loss>) -> Result<Self, StoreError> {
        let store = &Plain(engine);
        let mut marks = RangeMarks::load(store)?;
        // A compaction has met corrupt data, which may belong to any range.
        let (fingerprints, mut batch) = if engine.health().reclaim_suspended {
            Fingerprints::discard()
        } else {
            Fingerprints::load(store)
        };
        batch.extend(loss.map(|loss| marks.begin_recovery(loss)));
        if !batch.is_empty() {
            store.write(batch)?;
            store.sync()?;
        }
        let marks = ArcSwap::from_pointee(marks);
        Ok(Self {
            marks,
            fingerprints,
            full_quotas: ArcSwap::default(),
            groups_changed: Notify::new(),
        })
    }

    pub(crate) fn marks(&self) -> Arc<RangeMarks> {
        self.marks.load_full()
    }
}
