//! Holds a reply until the data behind it is durable.
//!
//! Between a batch's write and its sync, readers can see data that a crash would undo. A reply
//! could then expose a value that never survives. Writes with durability `group` are therefore
//! registered here before they become visible. A reply that touched one of their keys waits for the
//! same sync as the writer's acknowledgement.

use annulet_protocol::hash::KeyHash;
use std::collections::BTreeMap;

/// A position in the sequence of batches, reached when that batch is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SyncPoint(u64);

impl SyncPoint {
    /// The point that is always reached, for replies that need no sync.
    pub const NONE: Self = Self(0);
}

/// Tracks the keys that are written but not yet synced.
#[derive(Debug, Default)]
pub struct DurabilityBarrier {
    begun: u64,
    synced: u64,
    pending: BTreeMap<KeyHash, u64>,
}

impl DurabilityBarrier {
    /// Registers a batch, and returns the point that its acknowledgements wait for. Call it before
    /// the write, so that no reader can see the batch while it is unregistered.
    pub fn begin(&mut self, keys: impl IntoIterator<Item = KeyHash>) -> SyncPoint {
        self.begun += 1;
        for key in keys {
            self.pending.insert(key, self.begun);
        }
        SyncPoint(self.begun)
    }

    /// The point that a reply about these keys waits for. Call it after the read, so that it covers
    /// every unsynced write that the read may have seen.
    pub fn rests_on(&self, keys: impl IntoIterator<Item = KeyHash>) -> SyncPoint {
        if self.pending.is_empty() {
            return SyncPoint::NONE;
        }
        let points = keys
            .into_iter()
            .filter_map(|key| self.pending.get(&key).copied());
        SyncPoint(points.max().unwrap_or(0))
    }

    /// Records that all batches up to `point` are durable.
    pub fn synced(&mut self, point: SyncPoint) {
        debug_assert!(
            point.0 <= self.begun,
            "a batch is registered before its sync"
        );
        self.synced = self.synced.max(point.0);
        let synced = self.synced;
        self.pending.retain(|_, batch| *batch > synced);
    }

    /// Whether a reply that waits for `point` may be sent.
    pub fn is_open(&self, point: SyncPoint) -> bool {
        point.0 <= self.synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_waits_for_the_last_unsynced_write_of_its_keys() {
        let mut gate = DurabilityBarrier::default();
        assert!(gate.is_open(SyncPoint::NONE));
        let first = gate.begin([KeyHash(1), KeyHash(2)]);
        let second = gate.begin([KeyHash(2)]);
        assert_eq!(gate.rests_on([KeyHash(1)]), first);
        assert_eq!(gate.rests_on([KeyHash(1), KeyHash(2)]), second);
        assert_eq!(gate.rests_on([KeyHash(3)]), SyncPoint::NONE);
        gate.synced(first);
        assert!(gate.is_open(first) && !gate.is_open(second));
        assert_eq!(gate.rests_on([KeyHash(1)]), SyncPoint::NONE);
        assert_eq!(gate.rests_on([KeyHash(2)]), second);
        gate.synced(second);
        assert!(gate.is_open(second));
    }
}
