//! An in-memory cache of recently read and written records, in front of RocksDB.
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
use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use smallvec::SmallVec;
use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_64;

/// What an entry takes beside its bytes: its place in the cache, and a shared buffer.
const ENTRY_BYTES: u64 = 160;
/// About how many bytes an entry has: shards are made for so many of them.
const ENTRY_USUAL: usize = 400;
/// Keys that share a count of writes: enough that those of one batch seldom meet a reader's.
const STRIPES: usize = 1_024;

/// A storage key. That of a key as long as a UUID lies in its entry: each other place that a look
/// goes to is a miss of the processor's caches, and those are most of what it takes.
type Key = SmallVec<[u8; 48]>;

#[derive(Clone, Debug)]
struct Bytewise;

impl Weighter<Key, Option<Bytes>> for Bytewise {
    fn weight(&self, key: &Key, record: &Option<Bytes>) -> u64 {
        ENTRY_BYTES + (key.len() + record.as_ref().map_or(0, Bytes::len)) as u64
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

/// A cache of stored records and absent keys, by storage key.
pub(super) struct RecordCache {
    records: Cache<Key, Option<Bytes>, Bytewise>,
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

    /// Reads keys; those that are not here by `find`, which may give up. `keeps`: what that found
    /// is kept, since it was asked for and may be again.
    pub(super) fn read(
        &self,
        keys: &[Bytes],
        keeps: bool,
        find: impl FnOnce(&[Bytes]) -> Option<Vec<Entry>>,
    ) -> Option<Vec<Entry>> {
        let mut entries = Vec::with_capacity(keys.len());
        let mut missing = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            let cached = self.records.get(&key[..]);
            if cached.is_none() {
                missing.push(at);
            }
            entries.push(Ok(cached.flatten()));
        }
        if missing.is_empty() {
            return Some(entries);
        }
        let wanted: Vec<_> = missing.iter().map(|at| keys[*at].clone()).collect();
        let turns: Vec<_> = match keeps {
            true => wanted.iter().map(|key| self.stripe(key).turns).collect(),
            false => Vec::new(),
        };
        let found = find(&wanted)?;
        for ((key, turns), entry) in wanted.into_iter().zip(turns).zip(&found) {
            if let Ok(record) = entry {
                let stripe = self.stripe(&key);
                if stripe.turns == turns && stripe.open == 0 {
                    self.records.insert(Key::from_slice(&key), record.clone());
                }
            }
        }
        for (at, entry) in missing.into_iter().zip(found) {
            entries[at] = entry;
        }
        Some(entries)
    }

    /// Takes out what a batch changes; call it before the batch becomes visible.
    pub(super) fn begin(&self, batch: &Batch) {
        for change in batch {
            match change {
                Change::Put(Family::Records, key, _) | Change::Delete(Family::Records, key) => {
                    let mut stripe = self.stripe(key);
                    stripe.turns += 1;
                    stripe.open += 1;
                    self.records.remove(&key[..]);
                }
                Change::DeleteRange(Family::Records, ..) | Change::DeleteBucket(_) => {
                    self.turn_all(1);
                    self.records.clear();
                }
                Change::Put(..) | Change::Delete(..) | Change::DeleteRange(..) => {}
            }
        }
    }

    /// Notes what a batch has left, now that it is visible. Where it is not known whether it is,
    /// this is not called, and its keys are looked for in the store from then on.
    pub(super) fn end(&self, batch: Batch) {
        let hasher = DefaultHashBuilder::default();
        let mut known = HashSet::with_capacity_and_hasher(batch.len(), hasher);
        let mut removes_ranges = false;
        // The last change of a key is the one that counts.
        for change in batch.into_iter().rev() {
            let (key, record) = match change {
                Change::Put(Family::Records, key, record) => (key, Some(record)),
                Change::Delete(Family::Records, key) => (key, None),
                Change::DeleteRange(Family::Records, ..) | Change::DeleteBucket(_) => {
                    removes_ranges = true;
                    self.turn_all(-1);
                    continue;
                }
                Change::Put(..) | Change::Delete(..) | Change::DeleteRange(..) => continue,
            };
            let mut stripe = self.stripe(&key);
            stripe.turns += 1;
            stripe.open -= 1;
            // What came before a range was removed may have been in it.
            if !removes_ranges && known.insert(key.clone()) {
                self.records.insert(Key::from_slice(&key), record);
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

    fn stripe(&self, key: &[u8]) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[xxh3_64(key) as usize % STRIPES])
    }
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
        let found = cache.read(&[key.into()], true, |keys| {
            asked.set(true);
            Some(keys.iter().map(|_| Ok(stored.map(Bytes::from))).collect())
        });
        (found.unwrap().remove(0), asked.get())
    }

    fn write(cache: &RecordCache, batch: Batch) {
        cache.begin(&batch);
        cache.end(batch);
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
        let unkept = cache.read(&["c".into()], false, |_| Some(vec![Ok(None)]));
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
            let found = cache.read(&["a".into()], true, |_| {
                if !begins_before {
                    cache.begin(&batch());
                }
                cache.end(batch());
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
        cache.end(batch);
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
    fn it_keeps_to_its_size_and_gives_up_with_the_store() {
        let cache = RecordCache::new(1 << 20);
        for number in 0..20_000u32 {
            let key = Bytes::from(number.to_be_bytes().to_vec());
            let record = Bytes::from(vec![7; 200]);
            write(&cache, vec![Change::Put(Family::Records, key, record)]);
        }
        assert!(cache.bytes() <= 1 << 20);
        assert_eq!(cache.read(&["other".into()], true, |_| None), None);
    }
}
