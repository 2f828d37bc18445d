//! An in-memory cache of recently read and written records, and of recently read large values, in
//! front of RocksDB.
//!
//! Records are ordered by hash within a bucket, so the records of one block are unrelated. A block
//! cache alone holds about thirty unwanted records for each wanted one, and a lookup goes through
//! an index, a filter and a search. This cache needs one lookup. It also caches absent keys,
//! because most first writes look up a record that does not exist.
//!
//! The cache never differs from RocksDB. A write *opens* its keys before it becomes visible, and
//! readers bypass open keys. A reader's result is cached only if no write of its stripe of keys has
//! ended since the read began.

mod slot;

use crate::storage::Entry;
use annulet_replica::storage::layout;
use annulet_replica::storage::{Batch, Change, Family};
use bytes::{Bytes, BytesMut};
use quick_cache::unsync::Cache;
use quick_cache::{DefaultHashBuilder, OptionsBuilder};
use slot::{Bytewise, Slot};
use smallvec::SmallVec;
use std::collections::HashMap;
use std::collections::hash_map::Entry::Occupied;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The typical size of an entry in bytes, for sizing the shards.
const ENTRY_USUAL: usize = 300;
/// A set of shards must fit in the bits of a `u64`.
const SHARDS_MAX: usize = 64;
/// A shard's counters of finished writes. There are enough that a batch rarely invalidates an
/// unrelated read.
const STRIPES: usize = 512;

/// A cache of stored records, absent keys and large values.
///
/// It has its own locks, so that a read takes them once for all its keys. The CPU then overlaps the
/// cache misses of the lookups, which a lock for each key would prevent.
pub(super) struct RecordCache {
    shards: Box<[RwLock<Shard>]>,
}

struct Shard {
    slots: Cache<u64, Slot, Bytewise>,
    /// The number of writes in progress, by key hash. They may or may not be visible yet.
    open: HashMap<u64, u32, DefaultHashBuilder>,
    /// The number of range deletions in progress.
    ranges_open: u32,
    ended: [u64; STRIPES],
}

impl Shard {
    fn new(bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(bytes / ENTRY_USUAL)
            .weight_capacity(bytes as u64)
            .build();
        let options = options.expect("a capacity is given");
        Self {
            slots: Cache::with_options(options, Bytewise, Default::default(), Default::default()),
            open: HashMap::default(),
            ranges_open: 0,
            ended: [0; STRIPES],
        }
    }

    fn is_open(&self, hash: u64) -> bool {
        self.ranges_open > 0 || !self.open.is_empty() && self.open.contains_key(&hash)
    }

    fn put(&mut self, hash: u64, family: Family, key: &Bytes, entry: Option<&Bytes>) {
        if let Some(mut slot) = self.slots.get_mut(&hash)
            && slot.overwrite(family, key, entry)
        {
            return;
        }
        // If the new slot does not fit, the previous one must not stay.
        self.slots.remove(&hash);
        self.slots.insert(hash, Slot::new(family, key, entry));
    }
}

impl RecordCache {
    /// A cache of about `bytes` bytes.
    pub(super) fn new(bytes: usize) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let count = (2 * cores).next_power_of_two().min(SHARDS_MAX);
        let shard = |_| RwLock::new(Shard::new(bytes / count));
        Self {
            shards: (0..count).map(shard).collect(),
        }
    }

    /// Its current size.
    pub(super) fn bytes(&self) -> u64 {
        let shards = self.shards.iter();
        shards.map(|shard| read(shard).slots.weight()).sum()
    }

    /// Whether a record, or its absence, is cached. It can be wrong about colliding hashes.
    pub(super) fn has_record(&self, key: &[u8]) -> bool {
        let hash = hash(Family::Records, key);
        read(self.shard(hash)).slots.contains_key(&hash)
    }

    /// Reads keys of [`Family::Records`] or [`Family::Values`]. Misses go to `find`, whose
    /// results are cached if `keeps` is set.
    pub(super) fn read(
        &self,
        family: Family,
        keys: &[Bytes],
        keeps: bool,
        find: impl FnOnce(&[Bytes]) -> Vec<Entry>,
    ) -> Vec<Entry> {
        let (mut entries, missing) = self.look_up(family, keys);
        if missing.is_empty() {
            return entries;
        }
        let wanted: Vec<_> = missing.iter().map(|miss| keys[miss.at].clone()).collect();
        for (Miss { at, hash, ended }, entry) in missing.into_iter().zip(find(&wanted)) {
            if let (true, Ok(found)) = (keeps, &entry) {
                let mut shard = write(self.shard(hash));
                if shard.ended[stripe(hash)] == ended && !shard.is_open(hash) {
                    shard.put(hash, family, &keys[at], found.as_ref());
                }
            }
            entries[at] = entry;
        }
        entries
    }

    /// Works in short loops over all keys, so that their memory is fetched in parallel.
    fn look_up(&self, family: Family, keys: &[Bytes]) -> (Vec<Entry>, Vec<Miss>) {
        let hashes: SmallVec<u64, 32> = keys.iter().map(|key| hash(family, key)).collect();
        let needed = hashes
            .iter()
            .fold(0, |bits, hash| bits | 1u64 << self.index(*hash));
        let lock = |(index, shard)| (needed >> index & 1 == 1).then(|| read(shard));
        let locked: SmallVec<_, 8> = self.shards.iter().enumerate().map(lock).collect();
        let shard = |hash| locked[self.index(hash)].as_deref();
        let slot = |hash: &u64| shard(*hash).filter(|s| !s.is_open(*hash))?.slots.get(hash);
        let slots: SmallVec<_, 32> = hashes.iter().map(slot).collect();
        let bytes = slots.iter().flatten().map(|slot| slot.prefetch()).sum();
        let mut buffer = BytesMut::with_capacity(bytes);
        let mut missing = Vec::new();
        let entry = |(at, slot): (usize, &Option<&Slot>)| {
            let cached = slot.and_then(|slot| slot.entry(family, &keys[at], &mut buffer));
            if cached.is_none() {
                let hash = hashes[at];
                let ended = shard(hash).map_or(0, |shard| shard.ended[stripe(hash)]);
                missing.push(Miss { at, hash, ended });
            }
            Ok(cached.flatten())
        };
        (slots.iter().enumerate().map(entry).collect(), missing)
    }

    /// Opens the keys of a batch; call it before the batch becomes visible. `keeps`: its records
    /// are cached, which happens now, while their slots are still in the CPU cache.
    pub(super) fn begin(&self, batch: &Batch, keeps: bool) {
        for change in batch {
            match Effect::of(change) {
                Effect::Key(family, key, entry) => {
                    let hash = hash(family, key);
                    let mut shard = write(self.shard(hash));
                    *shard.open.entry(hash).or_default() += 1;
                    // Large values are cached only once they are read. So are purged and evicted
                    // keys, which would displace live ones.
                    let is_live = entry.is_some_and(|entry| !layout::is_gone(entry));
                    if keeps && is_live && family == Family::Records {
                        shard.put(hash, family, key, entry)
                    } else {
                        drop(shard.slots.remove(&hash))
                    }
                }
                Effect::Range => {
                    for mut shard in self.shards.iter().map(write) {
                        shard.ranges_open += 1;
                        shard.slots.clear();
                    }
                }
                Effect::None => {}
            }
        }
    }

    /// Closes the keys of a batch that is now visible. After a failed write this is not called, so
    /// its keys bypass the cache from then on.
    pub(super) fn end(&self, batch: &Batch) {
        for change in batch {
            match Effect::of(change) {
                Effect::Key(family, key, _) => {
                    let hash = hash(family, key);
                    let mut shard = write(self.shard(hash));
                    shard.ended[stripe(hash)] += 1;
                    match shard.open.entry(hash) {
                        Occupied(open) if *open.get() == 1 => drop(open.remove()),
                        open => drop(open.and_modify(|count| *count -= 1)),
                    }
                }
                Effect::Range => {
                    for mut shard in self.shards.iter().map(write) {
                        shard.ranges_open -= 1;
                        shard.ended.iter_mut().for_each(|ended| *ended += 1);
                    }
                }
                Effect::None => {}
            }
        }
    }

    fn index(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.shards.len() - 1)
    }

    fn shard(&self, hash: u64) -> &RwLock<Shard> {
        &self.shards[self.index(hash)]
    }
}

/// A key that is not cached: its index among the keys, and its stripe's count at the lookup.
struct Miss {
    at: usize,
    hash: u64,
    ended: u64,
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

fn stripe(hash: u64) -> usize {
    hash as usize % STRIPES
}

/// A panic leaves a key open at worst, so a poisoned lock is still usable.
fn read(shard: &RwLock<Shard>) -> RwLockReadGuard<'_, Shard> {
    shard.read().unwrap_or_else(PoisonError::into_inner)
}

fn write(shard: &RwLock<Shard>) -> RwLockWriteGuard<'_, Shard> {
    shard.write().unwrap_or_else(PoisonError::into_inner)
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
            keys.iter().map(|_| Ok(stored.map(Bytes::from))).collect()
        });
        (found[0].clone(), asked.get())
    }

    fn write(cache: &RecordCache, batch: Batch) {
        cache.begin(&batch, true);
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
        assert_eq!(read(&cache, "a", None), (Ok(None), true), "a purged key");
        write(&cache, vec![put("b", "\x01\x10 an evicted value's header")]);
        assert_eq!(read(&cache, "b", None), (Ok(None), true));
        let unkept = cache.read(Family::Records, &["c".into()], false, |_| vec![Ok(None)]);
        assert_eq!(unkept, vec![Ok(None)]);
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
                cache.begin(&batch(), true);
            }
            let found = cache.read(Family::Records, &["a".into()], true, |_| {
                if !begins_before {
                    cache.begin(&batch(), true);
                }
                cache.end(&batch());
                vec![Ok(Some("old".into()))]
            });
            assert_eq!(found, vec![Ok(Some("old".into()))]);
            assert_eq!(read(&cache, "a", None), (Ok(Some("new".into())), false));
            write(&cache, vec![Change::DeleteBucket(1)]);
        }
        // It reads while the write is neither visible nor known to be.
        let batch = vec![put("a", "new")];
        cache.begin(&batch, true);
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
            let find = |_: &[Bytes]| vec![Ok(Some(stored.into()))];
            let found = cache.read(Family::Values, &["a".into()], true, find);
            found[0].clone().unwrap().unwrap()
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
    fn a_write_that_is_not_cached_leaves_no_older_record() {
        let cache = RecordCache::new(1 << 20);
        let too_long = Change::Put(Family::Records, "a".into(), vec![0; 2 << 20].into());
        for (change, keeps) in [(too_long, true), (put("a", "2"), false)] {
            write(&cache, vec![put("a", "1")]);
            let batch = vec![change];
            cache.begin(&batch, keeps);
            cache.end(&batch);
            assert_eq!(read(&cache, "a", None), (Ok(None), true));
        }
    }

    #[test]
    fn the_cache_keeps_to_its_size_and_holds_no_errors() {
        let cache = RecordCache::new(1 << 20);
        for number in 0..20_000u32 {
            let key = Bytes::from(number.to_be_bytes().to_vec());
            let record = Bytes::from(vec![7; 200]);
            write(&cache, vec![Change::Put(Family::Records, key, record)]);
        }
        assert!(cache.bytes() <= 1 << 20);
        cache.read(Family::Records, &["other".into()], true, |_| {
            vec![crate::storage::NOT_CACHED]
        });
        assert!(!cache.has_record(b"other"));
    }
}
