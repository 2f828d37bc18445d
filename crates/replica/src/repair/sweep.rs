//! The sweep: an incremental scan of a replica's data for long-expired values and corrupt records.
//!
//! It is slow, and the [search](crate::size_limit::expiry) finds most expired values first.
//!
//! It drops the value of an expired `lww` or `siblings` record and keeps the header, so that large
//! values do not wait for the bucket's grace period. [`super::maintenance`] purges the header
//! later. If a later TTL renewal reached other replicas, repair restores the value. An acceptor
//! must keep what it accepted, so a `strong` value is replaced by a tombstone in a Paxos round.

use crate::rebalance::ownership::OwnershipChange;
use crate::repair::unreadable::{self, Part};
use crate::rules::Task;
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::{Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, parse_storage_key, storage_key};
use annulet_protocol::record::Kind;
use annulet_protocol::view::View;
use bytes::Bytes;

/// The most entries examined in one step.
const STEP: usize = 1_024;
/// The most bytes examined in one step.
const STEP_BYTES: usize = 1 << 20;
/// How long an expired value is kept, in milliseconds. It exceeds any clock skew and any TTL
/// renewal in flight.
pub const EXPIRED_KEPT_MS: u64 = 3_600_000;
/// A shorter strong value waits for the purge, because its tombstone would be almost as large.
pub(crate) const STRONG_BYTES_MIN: u32 = 64;

/// The whole ring.
pub(super) const RING: OwnershipChange = OwnershipChange {
    from: KeyHash(0),
    until: KeyHash(u64::MAX),
    least: 1,
    most: u8::MAX,
    bucket: None,
};

/// The position and settings of the sweep.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// How long an expired value is kept, in milliseconds.
    pub expired_kept_ms: u64,
    /// The storage key that the sweep has reached.
    after: Bytes,
    /// Chooses the bucket and ring position of the first step.
    random_start: Option<u64>,
    /// Whether this pass began at the first record, and so covers all of them.
    is_whole: bool,
}

/// The findings of one step of the sweep.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Found {
    /// The tasks that drop expired values.
    pub tasks: Vec<Task>,
    /// The storage keys of expired strong values. A strong read of each removes the value.
    pub expired_strong: Vec<Bytes>,
    /// The storage keys of corrupt entries.
    pub corrupt: Vec<Bytes>,
    /// The storage keys of values that were dropped before they expired. A scan of their ranges
    /// makes anti-entropy restore them.
    pub dropped_early: Vec<Bytes>,
    /// Whether a full pass has finished. The next step starts a new one.
    pub ends_pass: bool,
    /// What the step takes from the [budget](super::budget).
    pub cost: u64,
    /// The number of records that it has read.
    pub records: u64,
}

impl Default for Sweep {
    fn default() -> Self {
        Self::new(EXPIRED_KEPT_MS)
    }
}

impl Sweep {
    /// A sweep that starts at the first record.
    pub fn new(expired_kept_ms: u64) -> Self {
        Self {
            expired_kept_ms,
            after: Bytes::new(),
            random_start: None,
            is_whole: true,
        }
    }

    /// Starts at a random position instead. A node that always restarts before a pass finishes then
    /// still examines all its data eventually.
    #[must_use]
    pub fn beginning_anywhere(self, random: u64) -> Self {
        Self {
            random_start: Some(random),
            is_whole: false,
            ..self
        }
    }

    /// Examines the next entries, and judges their expiry by safe time.
    ///
    /// # Errors
    /// If a part of the store cannot be read. The next step resumes after that part.
    pub fn step(
        &mut self,
        store: &impl Store,
        view: &View,
        safe_ms: u64,
    ) -> Result<Found, StoreError> {
        if let Some(random) = self.random_start.take() {
            let buckets = store.buckets()?;
            let index = random.checked_rem(buckets.len() as u64);
            let bucket = index.map_or(0, |index| buckets[index as usize]);
            self.after = storage_key(KeyHash(random), bucket, &[]);
        }
        let after = &std::mem::take(&mut self.after);
        let Part {
            entries,
            reached,
            gap,
        } = unreadable::read_on(store, RING, after, STEP, STEP_BYTES)?;
        // The next pass begins with the first record, wherever this one began.
        let ends_pass = reached.is_none() && std::mem::replace(&mut self.is_whole, true);
        self.after = reached.unwrap_or_default();
        if let Some(gap) = gap {
            return Err(gap.why);
        }
        let mut found = Found {
            ends_pass,
            ..Found::default()
        };
        let cutoff = Cutoff {
            safe_ms,
            kept_ms: self.expired_kept_ms,
            strong_bytes_min: STRONG_BYTES_MIN,
        };
        for (key, entry) in entries {
            found.examine(view, cutoff, key, entry);
        }
        Ok(found)
    }
}

/// Which expired values are removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cutoff {
    pub(crate) safe_ms: u64,
    pub(crate) kept_ms: u64,
    pub(crate) strong_bytes_min: u32,
}

impl Cutoff {
    /// Values are removed if they had expired by this time.
    pub(crate) fn until_ms(self) -> u64 {
        self.safe_ms.saturating_sub(self.kept_ms)
    }
}

impl Found {
    /// Adds the findings of one record. Returns the earliest expiry of its removable values.
    pub(crate) fn examine(
        &mut self,
        view: &View,
        cutoff: Cutoff,
        key: Bytes,
        entry: Bytes,
    ) -> Option<u64> {
        self.records += 1;
        self.cost += super::budget::cost(1, (key.len() + entry.len()) as u64);
        let Some((_, number, _)) = parse_storage_key(&key) else {
            self.corrupt.push(key);
            return None;
        };
        let until_ms = cutoff.until_ms();
        let expiry_ms = match view.bucket(number)?.mode {
            Mode::Lww => layout::decode(entry).map(|stored| self.examine_lww(cutoff, &key, stored)),
            Mode::Siblings => layout::siblings::first_expiry_ms(entry).inspect(|ms| {
                if ms.is_some_and(|ms| ms <= until_ms) {
                    let key = key.clone();
                    self.tasks.push(Task::ExpireSiblings { key, until_ms });
                }
            }),
            Mode::Strong => layout::register::decode(entry).map(|acceptor| {
                let head = acceptor.accepted()?.value.register.head;
                if head.length < cutoff.strong_bytes_min {
                    return None;
                }
                if head.is_expired(until_ms) {
                    self.expired_strong.push(key.clone());
                }
                head.expires_at_ms
            }),
        };
        expiry_ms.map_err(|_| self.corrupt.push(key)).ok()?
    }

    fn examine_lww(&mut self, cutoff: Cutoff, key: &Bytes, stored: Stored) -> Option<u64> {
        let head = stored.head;
        let is_dropped = stored.value == StoredValue::Gone;
        if is_dropped && cutoff.safe_ms > 0 && head.is_live(cutoff.safe_ms) {
            self.dropped_early.push(key.clone());
        }
        if is_dropped || head.kind != Kind::Value {
            return None;
        }
        if head.is_expired(cutoff.until_ms()) {
            let key = key.clone();
            self.tasks.push(Task::Expire { key, head });
        }
        head.expiry.map(|expiry| expiry.at_ms).filter(|ms| *ms != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;
    use crate::storage::{Change, Family};
    use crate::testing::three_of_four;
    use annulet_protocol::bucket::Bucket;
    use std::collections::BTreeSet;

    /// The number of steps needed to sweep all records of [`filled`].
    const STEPS: usize = 10;

    /// Corrupt records all over the ring, and their keys.
    fn filled() -> (MemoryStore, BTreeSet<Bytes>) {
        let store = MemoryStore::default();
        let count = (STEPS * STEP) as u64;
        let record = |place: u64| storage_key(KeyHash(u64::MAX / count * place), 1, b"k");
        let keys: BTreeSet<_> = (0..count).map(record).collect();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        (store, keys)
    }

    /// Removes the keys that the next step finds from `left`. Returns whether the pass is complete.
    fn step(sweep: &mut Sweep, store: &MemoryStore, left: &mut BTreeSet<Bytes>) -> bool {
        let view = three_of_four(vec![Bucket::new(1, "swept")]);
        let found = sweep.step(store, &view, 0).unwrap();
        for key in &found.corrupt {
            left.remove(key);
        }
        found.ends_pass
    }

    #[test]
    fn sweep_that_always_restarts_halfway_eventually_covers_every_record() {
        let (store, mut left) = filled();
        for start in 1..=10_u64 {
            // Multiples of the golden ratio lie all over the ring.
            let random = start.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut sweep = Sweep::default().beginning_anywhere(random);
            for _ in 0..STEPS / 2 {
                step(&mut sweep, &store, &mut left);
            }
        }
        assert!(left.is_empty(), "{} are left", left.len());
    }

    #[test]
    fn sweep_pass_covers_every_record_from_any_starting_point() {
        for random in [0, u64::MAX / 3, u64::MAX] {
            let (store, mut left) = filled();
            let mut sweep = Sweep::default().beginning_anywhere(random);
            while !step(&mut sweep, &store, &mut left) {}
            assert!(left.is_empty(), "{} are left", left.len());
        }
    }
}
