//! The sweep: an incremental pass over a replica's data that finds long-expired values, corrupt
//! records, and hints that are too old.
//!
//! Tombstones and the headers of expired records are not removed. That would need proof that every
//! replica has them, because a replica that missed one would resurrect the deleted data. The sweep
//! removes only the value of an expired `lww` or `siblings` record. If a later TTL renewal reached
//! other replicas, repair restores the value. Records of `strong` buckets are only checked for
//! corruption.

use crate::hints::store;
use crate::rebalance::ownership::OwnershipChange;
use crate::repair::unreadable::{self, Part};
use crate::rules::Task;
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::{Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, parse_storage_key, storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::HINT_AGE_MS_MAX;
use annulet_protocol::record::Kind;
use annulet_protocol::view::View;
use bytes::Bytes;

/// Most entries looked at in a step.
const STEP: usize = 1_024;
/// Most bytes looked at in a step.
const STEP_BYTES: usize = 1 << 20;
/// How long an expired value is kept, in milliseconds: longer than any clock is off and any renewal
/// is under way.
pub const EXPIRED_KEPT_MS: u64 = 3_600_000;

/// All of the ring.
pub(super) const RING: OwnershipChange = OwnershipChange {
    from: KeyHash(0),
    until: KeyHash(u64::MAX),
    least: 1,
    most: u8::MAX,
};

/// The position and settings of the sweep.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// How long an expired value is kept, in milliseconds.
    pub expired_kept_ms: u64,
    /// How long a record is kept for an owner that is away, in milliseconds.
    pub hint_age_ms_max: u64,
    place: Place,
    /// It began with the first record, so at the end everything was looked at.
    is_whole: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// Among the records, at a bucket and ring position chosen by this random number.
    Anywhere(u64),
    /// Among the records, after this storage key.
    Records(Bytes),
    /// Among the hints of this owner, after this storage key.
    Hints(NodeId, Bytes),
}

/// The findings of one step of the sweep.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Found {
    /// What is to be noted.
    pub tasks: Vec<Task>,
    /// Entries that cannot be read, by storage key.
    pub damaged: Vec<Bytes>,
    /// Everything was looked at once; the next step begins anew.
    pub over: bool,
}

impl Default for Sweep {
    fn default() -> Self {
        Self::new(EXPIRED_KEPT_MS)
    }
}

impl Sweep {
    /// A look that begins with the first record.
    pub fn new(expired_kept_ms: u64) -> Self {
        Self {
            expired_kept_ms,
            hint_age_ms_max: HINT_AGE_MS_MAX,
            place: Place::Records(Bytes::new()),
            is_whole: true,
        }
    }

    /// The same, but it begins anywhere in the ring, by a random number, and comes to what lies
    /// before that later. So a server that is always restarted before it has looked at everything
    /// still comes to all of it in the end.
    #[must_use]
    pub fn beginning_anywhere(self, random: u64) -> Self {
        Self {
            place: Place::Anywhere(random),
            is_whole: false,
            ..self
        }
    }

    /// Looks at the next entries.
    ///
    /// # Errors
    /// What the store says of a part that cannot be read; the next step goes on behind it.
    pub fn step(
        &mut self,
        store: &impl Store,
        view: &View,
        now_ms: u64,
    ) -> Result<Found, StoreError> {
        let start = Place::Records(Bytes::new());
        match std::mem::replace(&mut self.place, start) {
            Place::Anywhere(random) => {
                let buckets = store.buckets()?;
                let index = random.checked_rem(buckets.len() as u64);
                let bucket = index.map_or(0, |index| buckets[index as usize]);
                let after = storage_key(KeyHash(random), bucket, &[]);
                self.records(store, view, now_ms, &after)
            }
            Place::Records(after) => self.records(store, view, now_ms, &after),
            Place::Hints(owner, after) => self.hints(store, now_ms, owner, &after),
        }
    }

    fn records(
        &mut self,
        store: &impl Store,
        view: &View,
        now_ms: u64,
        after: &Bytes,
    ) -> Result<Found, StoreError> {
        let Part {
            entries,
            reached,
            gap,
        } = unreadable::read_on(store, RING, after, (STEP, STEP_BYTES))?;
        self.place = match reached {
            Some(reached) => Place::Records(reached),
            None => Place::Hints(NodeId(0), Bytes::new()),
        };
        if let Some(gap) = gap {
            return Err(gap.why);
        }
        let mut found = Found::default();
        for (key, entry) in entries {
            self.look(view, now_ms, key, entry, &mut found);
        }
        Ok(found)
    }

    fn look(&self, view: &View, now_ms: u64, key: Bytes, entry: Bytes, found: &mut Found) {
        let Some((_, number, _)) = parse_storage_key(&key) else {
            found.damaged.push(key);
            return;
        };
        let Some(bucket) = view.bucket(number) else {
            return;
        };
        let until_ms = now_ms.saturating_sub(self.expired_kept_ms);
        let expired = match bucket.mode {
            Mode::Lww => expired_record(&key, entry, until_ms),
            Mode::Siblings => expired_siblings(&key, entry, until_ms),
            // Promises stay for ever, with whatever the register is.
            Mode::Strong => layout::register::decode(entry).map(|_| None),
        };
        match expired {
            Ok(task) => found.tasks.extend(task),
            Err(_) => found.damaged.push(key),
        }
    }

    fn hints(
        &mut self,
        store: &impl Store,
        now_ms: u64,
        owner: NodeId,
        after: &[u8],
    ) -> Result<Found, StoreError> {
        let tally = store::Tally::of(store)?;
        let Some((&owner, _)) = tally.waiting.range(owner..).next() else {
            return Ok(Found {
                // The next look begins with the first record, wherever this one began.
                over: std::mem::replace(&mut self.is_whole, true),
                ..Found::default()
            });
        };
        let waiting = store::waiting_for(store, owner, after, STEP)?;
        let old_ms = now_ms.saturating_sub(self.hint_age_ms_max);
        let aged = waiting.iter().filter(|waiting| waiting.since_ms < old_ms);
        let tasks = aged.map(|waiting| Task::SetAside {
            key: waiting.key.clone(),
        });
        let found = Found {
            tasks: tasks.collect(),
            ..Found::default()
        };
        self.place = match waiting.last().filter(|_| waiting.len() == STEP) {
            Some(last) => Place::Hints(owner, last.key.clone()),
            None => Place::Hints(NodeId(owner.0.saturating_add(1)), Bytes::new()),
        };
        Ok(found)
    }
}

/// What is to be done about a record whose value had expired by then.
fn expired_record(key: &Bytes, entry: Bytes, until_ms: u64) -> Result<Option<Task>, String> {
    let Stored { head, value } = layout::decode(entry)?;
    let gone = value == StoredValue::Gone || head.kind == Kind::Tombstone;
    let key = key.clone();
    let expired = !gone && head.is_expired(until_ms);
    Ok(expired.then_some(Task::Expire { key, head }))
}

/// The same of concurrent values.
fn expired_siblings(key: &Bytes, entry: Bytes, until_ms: u64) -> Result<Option<Task>, String> {
    let expired = layout::siblings::any_expired(entry, until_ms)?;
    let key = key.clone();
    Ok(expired.then_some(Task::ExpireSiblings { key, until_ms }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hints::store::{HintRecord, StoredHint, Tally};
    use crate::storage::memory::MemoryStore;
    use crate::storage::{Change, Family};
    use crate::testing::three_of_four;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::clock::Stamp;
    use annulet_protocol::siblings::Siblings;
    use std::collections::BTreeSet;

    /// Steps that it takes to look at all records of [`filled`].
    const STEPS: usize = 10;

    /// Corrupt records all over the ring, and a hint that is too old; and the
    /// keys of all that is to be found.
    fn filled() -> (MemoryStore, BTreeSet<Bytes>) {
        let store = MemoryStore::default();
        let count = (STEPS * STEP) as u64;
        let record = |place: u64| storage_key(KeyHash(u64::MAX / count * place), 1, b"k");
        let mut keys: BTreeSet<_> = (0..count).map(record).collect();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        let kept = StoredHint {
            since_ms: 0,
            epoch: 1,
            aside: false,
            owners: vec![NodeId(2)],
            record: HintRecord::Siblings {
                record: Siblings::default(),
                tenure: Stamp(1),
            },
        };
        let hint = storage_key(KeyHash(7), 2, b"k");
        let mut tally = Tally::default();
        tally.add(&hint, &kept);
        let notes = kept.notes(&hint).chain([(Tally::key(), tally.encode())]);
        let put = |(note, value)| Change::Put(Family::Notes, note, value);
        store.write(notes.map(put).collect()).unwrap();
        keys.insert(hint);
        (store, keys)
    }

    /// Strikes out what the next step finds, and says whether everything was looked at.
    fn step(sweep: &mut Sweep, store: &MemoryStore, left: &mut BTreeSet<Bytes>) -> bool {
        let view = three_of_four(vec![Bucket::new(1, "swept")]);
        let found = sweep.step(store, &view, 2 * HINT_AGE_MS_MAX).unwrap();
        for key in found.tasks.iter().map(Task::key).chain(&found.damaged) {
            left.remove(key);
        }
        found.over
    }

    #[test]
    fn a_server_that_is_always_restarted_half_way_comes_to_everything_in_the_end() {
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
    fn a_look_is_over_when_it_has_come_to_everything_wherever_it_began() {
        for random in [0, u64::MAX / 3, u64::MAX] {
            let (store, mut left) = filled();
            let mut sweep = Sweep::default().beginning_anywhere(random);
            while !step(&mut sweep, &store, &mut left) {}
            assert!(left.is_empty(), "{} are left", left.len());
        }
    }
}
