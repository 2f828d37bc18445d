//! An in-memory cache of recently read and written records, and of recently read large values, in
//! front of RocksDB.
//!
//! Records are ordered by hash within a bucket, so the records of one block are unrelated. A block
//! cache alone holds about thirty unwanted records for each wanted one, and a lookup goes through
//! an index, a filter and a search. This cache needs one lookup. It also caches absent keys,
//! because most first writes look up a record that does not exist.
//!
//! The cache is never staler than RocksDB. A write removes its keys before it becomes visible and
//! inserts them afterwards. A reader's result is cached only if no write has touched its [`Stripe`]
//! since the read began.

use crate::storage::Entry;
use annulet_replica::storage::{Batch, Change, Family};
use bytes::{Buf, Bytes};
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// What an entry takes beside its bytes: its slot in the cache, and its allocation.
const ENTRY_BYTES: u64 = 112;
/// About how many bytes an entry has: shards are made for so many of them.
const ENTRY_USUAL: usize = 300;
/// Keys that share a count of writes: enough that those of one batch seldom meet a reader's.
const STRIPES: usize = 1_024;
/// The bytes before the key of a [`Slot::Packed`]: the key's length, and whether it has a record.
const HEAD_BYTES: usize = 3;

/// A cached entry, which is found by the hash of its key. The time of a lookup is mostly misses of
/// the CPU cache, so slots are small, and a record shares one allocation with its key.
#[derive(Clone, Debug)]
enum Slot {
    /// A head, a storage key, and its record if it has one.
    Packed(Arc<[u8]>),
    /// A storage key and its large value, which is not worth copying.
    Value(Arc<(Bytes, Bytes)>),
}

impl Slot {
    fn new(family: Family, key: &Bytes, entry: Option<&Bytes>) -> Option<Self> {
        if family == Family::Values {
            return Some(Self::Value(Arc::new((key.clone(), entry?.clone()))));
        }
        let [high, low] = u16::try_from(key.len()).ok()?.to_be_bytes();
        let head = [high, low, u8::from(entry.is_some())];
        let record = entry.map_or(&[][..], |record| record);
        Some(Self::Packed([&head, &key[..], record].concat().into()))
    }

    /// The entry, unless the slot belongs to another key with the same hash.
    fn entry(self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        match (self, family) {
            (Self::Packed(packed), Family::Records) => {
                let (&[high, low, has_record], rest) = packed.split_first_chunk()?;
                let length = usize::from(u16::from_be_bytes([high, low]));
                let is_its_own = rest.get(..length) == Some(key);
                is_its_own.then(|| {
                    let mut record = (has_record != 0).then(|| Bytes::from_owner(packed))?;
                    record.advance(HEAD_BYTES + length);
                    Some(record)
                })
            }
            (Self::Value(pair), Family::Values) => (pair.0 == key).then(|| Some(pair.1.clone())),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
struct Bytewise;

impl Weighter<u64, Slot> for Bytewise {
    fn weight(&self, _: &u64, slot: &Slot) -> u64 {
        let bytes = match slot {
            Slot::Packed(packed) => packed.len(),
            Slot::Value(pair) => pair.0.len() + pair.1.len(),
        };
        ENTRY_BYTES + bytes as u64
    }
}

/// Writes of some keys.
#[derive(Debug, Default)]
struct Stripe {
    /// How often one began or ended.
    turns: u64,
    /// Those that began and did not end: they may be visible or not.
    open: u32,
}

/// A cache of stored records, absent keys and large values.
pub(super) struct RecordCache {
    records: Cache<u64, Slot, Bytewise>,
    stripes: Box<[Mutex<Stripe>]>,
}

impl RecordCache {
    /// A cache of about so many bytes.
    pub(super) fn new(bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(bytes / ENTRY_USUAL)
            .weight_capacity(bytes as u64)
            .build();
        Self {
            records: Cache::with_options(
                options.expect("a capacity is given"),
                Bytewise,
                Default::default(),
                Default::default(),
            ),
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
        }
    }

    /// Bytes that it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.records.weight()
    }

    /// Whether a record, or its absence, is cached. It can be wrong about colliding hashes.
    pub(super) fn has_record(&self, key: &[u8]) -> bool {
        self.records.contains_key(&hash(Family::Records, key))
    }

    /// Reads keys of [`Family::Records`] or [`Family::Values`]; those that are not here by `find`,
    /// which may give up. `keeps`: what that found is cached.
    pub(super) fn read(
        &self,
        family: Family,
        keys: &[Bytes],
        keeps: bool,
        find: impl FnOnce(&[Bytes]) -> Option<Vec<Entry>>,
    ) -> Option<Vec<Entry>> {
        let mut entries = Vec::with_capacity(keys.len());
        let mut missing = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            let hash = hash(family, key);
            let cached = self.records.get(&hash);
            let cached = cached.and_then(|slot| slot.entry(family, key));
            if cached.is_none() {
                missing.push((at, hash, keeps.then(|| self.stripe(hash).turns)));
            }
            entries.push(Ok(cached.flatten()));
        }
        if missing.is_empty() {
            return Some(entries);
        }
        let wanted: Vec<_> = missing.iter().map(|(at, ..)| keys[*at].clone()).collect();
        for ((at, hash, turns), entry) in missing.into_iter().zip(find(&wanted)?) {
            if let (Some(turns), Ok(found)) = (turns, &entry)
                && let Some(slot) = Slot::new(family, &keys[at], found.as_ref())
            {
                let stripe = self.stripe(hash);
                if stripe.turns == turns && stripe.open == 0 {
                    self.records.insert(hash, slot);
                }
            }
            entries[at] = entry;
        }
        Some(entries)
    }

    /// Takes out what a batch changes; call it before the batch becomes visible.
    pub(super) fn begin(&self, batch: &Batch) {
        for change in batch {
            match Effect::of(change) {
                Effect::Key(family, key, _) => {
                    let hash = hash(family, key);
                    let mut stripe = self.stripe(hash);
                    stripe.turns += 1;
                    stripe.open += 1;
                    self.records.remove(&hash);
                }
                Effect::Range => {
                    self.turn_all(1);
                    self.records.clear();
                }
                Effect::None => {}
            }
        }
    }

    /// Notes what a batch has left, now that it is visible. Where it is not known whether it is,
    /// this is not called, and its keys are looked for in the store from then on.
    pub(super) fn end(&self, batch: &Batch) {
        let hasher = DefaultHashBuilder::default();
        let mut known = HashSet::with_capacity_and_hasher(batch.len(), hasher);
        let mut removes_ranges = false;
        // The last change of a key is the one that counts.
        for change in batch.iter().rev() {
            match Effect::of(change) {
                Effect::Key(family, key, entry) => {
                    let hash = hash(family, key);
                    // A record may have been in a range that was removed after it. Large values
                    // are cached only once they are read.
                    let is_kept = family == Family::Records && !removes_ranges;
                    let slot =
                        (is_kept && known.insert(hash)).then(|| Slot::new(family, key, entry));
                    let mut stripe = self.stripe(hash);
                    stripe.turns += 1;
                    stripe.open -= 1;
                    if let Some(slot) = slot.flatten() {
                        self.records.insert(hash, slot);
                    }
                }
                Effect::Range => {
                    removes_ranges = true;
                    self.turn_all(-1);
                }
                Effect::None => {}
            }
        }
    }

    /// A write of any keys begins or ends: readers bring nothing back that they found before.
    fn turn_all(&self, open: i32) {
        for stripe in &self.stripes {
            let mut stripe = lock(stripe);
            stripe.turns += 1;
            stripe.open = stripe.open.saturating_add_signed(open);
        }
    }

    fn stripe(&self, hash: u64) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[hash as usize % STRIPES])
    }
}

/// What a change means for the cache.
enum Effect<'a> {
    /// It leaves this entry under a key.
    Key(Family, &'a Bytes, Option<&'a Bytes>),
    /// It may remove any key.
    Range,
    None,
}

impl<'a> Effect<'a> {
    fn of(change: &'a Change) -> Self {
        let (family, effect) = match change {
            Change::Put(family, key, entry) => (*family, Self::Key(*family, key, Some(entry))),
            Change::Delete(family, key) => (*family, Self::Key(*family, key, None)),
            Change::DeleteRange(family, ..) => (*family, Self::Range),
            Change::DeleteBucket(_) => (Family::Records, Self::Range),
        };
        match family {
            Family::Records | Family::Values => effect,
            Family::Hints | Family::Notes => Self::None,
        }
    }
}

fn hash(family: Family, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, family as u64)
}

/// Counts are right after each step, so a poisoned lock is still good.
fn lock(stripe: &Mutex<Stripe>) -> MutexGuard<'_, Stripe> {
    stripe.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;
    use std::cell::Cell;

    fn put(key: &'static str, record: &'static str) -> Change {
        Change::Put(Family::Records, key.into(), record.into())
    }

    /// What is read of a key, and whether the store was asked, which has `stored`.
    fn read(cache: &RecordCache, key: &'static str, stored: Option<&'static str>) -> (Entry, bool) {
        let asked = Cell::new(false);
        let found = cache.read(Family::Records, &[key.into()], true, |keys| {
            asked.set(true);
            Some(keys.iter().map(|_| Ok(stored.map(Bytes::from))).collect())
        });
        (found.unwrap().remove(0), asked.get())
    }

    fn write(cache: &RecordCache, batch: Batch) {
        cache.begin(&batch);
        cache.end(&batch);
    }

    #[test]
    fn what_was_read_or_written_is_found_without_the_store() {
        let cache = RecordCache::new(1 << 20);
        assert_eq!(read(&cache, "a", Some("1")), (Ok(Some("1".into())), true));
        assert_eq!(read(&cache, "a", Some("2")), (Ok(Some("1".into())), false));
        assert_eq!(read(&cache, "none", None), (Ok(None), true));
        assert_eq!(read(&cache, "none", Some("2")), (Ok(None), false));
        write(&cache, vec![put("a", "2"), put("b", "3"), put("a", "4")]);
        assert_eq!(read(&cache, "a", None), (Ok(Some("4".into())), false));
        assert_eq!(read(&cache, "b", None), (Ok(Some("3".into())), false));
        write(&cache, vec![Change::Delete(Family::Records, "a".into())]);
        assert_eq!(read(&cache, "a", Some("4")), (Ok(None), false));
        let unkept = cache.read(Family::Records, &["c".into()], false, |_| {
            Some(vec![Ok(None)])
        });
        assert_eq!(unkept, Some(vec![Ok(None)]));
        assert_eq!(read(&cache, "c", Some("5")), (Ok(Some("5".into())), true));
        assert!(cache.bytes() > 0);
    }

    #[test]
    fn what_a_reader_found_before_a_write_is_not_kept() {
        let cache = RecordCache::new(1 << 20);
        let batch = || vec![put("a", "new")];
        // The write begins after the reader, or before it, and is over before the reader is.
        for begins_before in [false, true] {
            if begins_before {
                cache.begin(&batch());
            }
            let found = cache.read(Family::Records, &["a".into()], true, |_| {
                if !begins_before {
                    cache.begin(&batch());
                }
                cache.end(&batch());
                Some(vec![Ok(Some("old".into()))])
            });
            assert_eq!(found, Some(vec![Ok(Some("old".into()))]));
            assert_eq!(read(&cache, "a", None), (Ok(Some("new".into())), false));
            cache.records.clear();
        }
        // It reads while the write is neither visible nor known to be.
        let batch = vec![put("a", "new")];
        cache.begin(&batch);
        assert_eq!(
            read(&cache, "a", Some("old")),
            (Ok(Some("old".into())), true)
        );
        assert_eq!(
            read(&cache, "a", Some("new")),
            (Ok(Some("new".into())), true)
        );
        cache.end(&batch);
        assert_eq!(read(&cache, "a", None), (Ok(Some("new".into())), false));
    }

    #[test]
    fn nothing_is_known_of_a_range_that_was_removed() {
        let cache = RecordCache::new(1 << 20);
        write(&cache, vec![put("a", "1"), put("b", "2")]);
        let range = Change::DeleteRange(Family::Records, "a".into(), None);
        write(&cache, vec![put("c", "3"), range, put("d", "4")]);
        for key in ["a", "b", "c"] {
            assert_eq!(read(&cache, key, None), (Ok(None), true), "{key}");
        }
        assert_eq!(read(&cache, "d", None), (Ok(Some("4".into())), false));
        // Readers keep what they find again.
        assert_eq!(read(&cache, "e", None), (Ok(None), true));
        assert_eq!(read(&cache, "e", None), (Ok(None), false));
    }

    #[test]
    fn a_large_value_is_cached_from_its_first_read_until_it_changes() {
        let cache = RecordCache::new(1 << 20);
        let value = |stored: &'static str| {
            let find = |_: &[Bytes]| Some(vec![Ok(Some(stored.into()))]);
            let found = cache.read(Family::Values, &["a".into()], true, find);
            found.unwrap().remove(0).unwrap().unwrap()
        };
        write(&cache, vec![put("a", "record")]);
        for change in [
            Change::Put(Family::Values, "a".into(), "written".into()),
            Change::Delete(Family::Values, "a".into()),
            Change::DeleteRange(Family::Values, "a".into(), None),
        ] {
            assert_eq!([value("1"), value("2")], ["1", "1"], "{change:?}");
            write(&cache, vec![change.clone()]);
            assert_eq!(value("3"), "3", "{change:?}");
            write(&cache, vec![change]);
        }
    }

    #[test]
    fn a_slot_is_no_answer_for_another_key_with_the_same_hash() {
        let (key, entry) = (Bytes::from("ab"), Bytes::from("c"));
        let families = [Family::Records, Family::Values];
        for (family, other) in families.into_iter().zip(families.into_iter().rev()) {
            let slot = || Slot::new(family, &key, Some(&entry)).unwrap();
            assert_eq!(slot().entry(family, b"ab"), Some(Some(entry.clone())));
            for (family, key) in [(family, &b"a"[..]), (family, b"abc"), (other, b"ab")] {
                assert_eq!(slot().entry(family, key), None);
            }
        }
    }

    #[test]
    fn it_keeps_to_its_size_and_gives_up_with_the_store() {
        let cache = RecordCache::new(1 << 20);
        for number in 0..20_000u32 {
            let key = Bytes::from(number.to_be_bytes().to_vec());
            let record = Bytes::from(vec![7; 200]);
            write(&cache, vec![Change::Put(Family::Records, key, record)]);
        }
        assert!(cache.bytes() <= 1 << 20);
        assert_eq!(
            cache.read(Family::Records, &["other".into()], true, |_| None),
            None
        );
    }
}
