//! The on-disk store: RocksDB, with one column family for each of the replica's families.
//!
//! # Layout
//! - this file: opening, point reads and writes; `ranges`: range reads
//! - `keys`: the order of keys on disk; `migration`: converts the previous order
//! - `options`: RocksDB's options; `engine`: cached reads, usage and compaction
//! - `hit_rate`: whether a read is worth trying in the block cache

mod engine;
mod hit_rate;
mod keys;
pub(super) mod migration;
mod options;
mod ranges;

use crate::clock;
use crate::config::Compression;
use crate::storage::cache::RecordCache;
use crate::storage::wal::padding::{self, Padder};
use crate::storage::{Engine, Entry, wal};
use annulet_protocol::sync::Mutex;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError, bucket_of};
use bytes::Bytes;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBPinnableSlice, Error, ErrorKind, Options,
    ReadOptions, ReadTier, WriteBatch,
};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

const RECORDS: &str = "records_by_bucket";
const VALUES: &str = "values";
const HINTS: &str = "hints";
const NOTES: &str = "notes";
/// RocksDB opens this one whether it is used or not.
const UNUSED: &str = "default";

/// The shortest time between two log lines about unreadable keys. Clients may read such a key
/// thousands of times a second.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The store's limits on memory, open files and threads.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The bytes of the record cache and the block cache, which get half each.
    pub cache: usize,
    /// The bytes of the memtables.
    pub write_buffer: usize,
    /// Data files kept open.
    pub open_files: u32,
    /// Threads for flushes and compactions.
    pub background_jobs: usize,
}

/// The store, backed by RocksDB.
pub struct RocksStore {
    db: DB,
    /// The sequence number up to which the write-ahead log is known to be durable.
    synced: AtomicU64,
    /// `None` if padding does not pay on this file system.
    padder: Option<Mutex<Padder>>,
    /// The buckets that may have records. Each also has a note, so that listing them reads no
    /// record, which could be corrupt or lie behind many deleted ones.
    buckets: RwLock<BTreeSet<u32>>,
    records: RecordCache,
    cache: Cache,
    anywhere: ReadOptions,
    in_memory: ReadOptions,
    block_hits: hit_rate::HitRate,
    blob_compression: Compression,
    memtable_filter_bytes: u64,
    /// The target size of a file of records.
    file_bytes: u64,
    space: engine::Space,
    /// When an unreadable key was last logged.
    logged: Mutex<Option<Instant>>,
}

impl RocksStore {
    /// [`RocksStore::open_with`] the default compression.
    ///
    /// # Errors
    /// If the store cannot be opened or migrated.
    pub fn open(path: &Path, sizes: Sizes, create: bool) -> Result<Self, String> {
        Self::open_with(path, sizes, Compression::default(), create)
    }

    /// Opens the store in a directory, creating it if it is missing and `create` is set. A store of
    /// disk format 1 is migrated.
    ///
    /// # Errors
    /// If the store cannot be opened or migrated.
    pub fn open_with(
        path: &Path,
        sizes: Sizes,
        blob_compression: Compression,
        create: bool,
    ) -> Result<Self, String> {
        if create {
            make_private(path).map_err(|error| error.to_string())?;
        }
        let cache = Cache::new_hyper_clock_cache(sizes.cache / 2, 0);
        let mut options = options::database(path, sizes, create).map_err(String::from)?;
        let there = if path.join("CURRENT").exists() {
            DB::list_cf(&options, path).map_err(String::from)?
        } else if create {
            Vec::new()
        } else {
            return Err("the store does not exist, or its file CURRENT is missing".into());
        };
        let has = |family| there.iter().any(|name| name == family);
        let is_old = has(migration::OLD_RECORDS);
        for (family, is_there) in [(RECORDS, has(RECORDS) || is_old), (VALUES, has(VALUES))] {
            if !create && !is_there {
                return Err(format!("column family `{family}` is missing"));
            }
        }
        // The first stores had no other families.
        options.create_missing_column_families(true);
        sync_log(path).map_err(|error| format!("cannot sync the write-ahead log: {error}"))?;
        if is_old {
            let migrated = migration::run(path, &options, sizes);
            migrated.map_err(|error| format!("the migration to disk format 2 stopped: {error}"))?;
        }
        let family = |family| {
            let mut options = options::of(family, sizes, &cache);
            options.set_blob_compression_type(options::compression_type(blob_compression));
            ColumnFamilyDescriptor::new(name_of(family), options)
        };
        let unused = ColumnFamilyDescriptor::new(UNUSED, Options::default());
        let families = std::iter::once(unused).chain(Family::ALL.map(family));
        let db = DB::open_cf_descriptors(&options, path, families).map_err(String::from)?;
        let mut in_memory = ReadOptions::default();
        in_memory.set_read_tier(ReadTier::BlockCache);
        let store = Self {
            synced: AtomicU64::new(db.latest_sequence_number()),
            padder: (!options::FileSystem::of(db.path()).copies_on_write).then(Mutex::default),
            db,
            buckets: RwLock::default(),
            records: RecordCache::new(sizes.cache / 2),
            cache,
            anywhere: ReadOptions::default(),
            in_memory,
            block_hits: Default::default(),
            blob_compression,
            memtable_filter_bytes: options::memtable_filter_bytes(sizes),
            file_bytes: options::file_bytes(sizes),
            space: engine::Space::default(),
            logged: Mutex::default(),
        };
        let notes = Span::prefix(&keys::BUCKET_NOTES, usize::MAX, usize::MAX);
        let notes = store.range(Family::Notes, &notes);
        let notes = notes.map_err(|error| error.to_string())?.entries;
        let numbers = notes.iter().filter_map(|(key, _)| key.last_chunk());
        *store.listed_mut() = numbers.copied().map(u32::from_be_bytes).collect();
        Ok(store)
    }

    /// No panic can leave the set half changed, so a poisoned lock is still usable.
    fn listed(&self) -> RwLockReadGuard<'_, BTreeSet<u32>> {
        self.buckets.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn listed_mut(&self) -> RwLockWriteGuard<'_, BTreeSet<u32>> {
        self.buckets.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Translates batches to disk keys, and updates the list of buckets.
    fn translate(&self, batches: &[&Batch]) -> WriteBatch {
        let bytes = batches.iter().copied().map(bytes_of).sum();
        let mut changes = WriteBatch::with_capacity_bytes(bytes);
        changes.put_log_data(wal::sync_marker(self.synced.load(Ordering::Relaxed)));
        let handles = Family::ALL.map(|family| self.family(family));
        let notes = handles[Family::Notes as usize];
        let mut puts_records = false;
        let mut listed = None;
        for change in batches.iter().copied().flatten() {
            match change {
                Change::Put(family, key, value) => {
                    let bucket = bucket_of(key).filter(|_| *family == Family::Records);
                    puts_records |= bucket.is_some();
                    if let Some(bucket) = bucket.filter(|bucket| listed != Some(*bucket)) {
                        if !self.listed().contains(&bucket) {
                            self.listed_mut().insert(bucket);
                            changes.put_cf(notes, keys::bucket_note(bucket), []);
                        }
                        listed = Some(bucket);
                    }
                    let handle = handles[*family as usize];
                    changes.put_cf(handle, keys::on_disk(*family, key), value);
                }
                Change::Delete(family, key) => {
                    changes.delete_cf(self.family(*family), keys::on_disk(*family, key));
                }
                Change::DeleteRange(family, from, until) => {
                    let span = Span {
                        from: from.clone(),
                        until: until.clone(),
                        ..Span::prefix(&[], 1, 1)
                    };
                    for range in self.disk_ranges(*family, &span) {
                        // Range tombstones slow reads down, and most small buckets need none.
                        let may_skip = *family == Family::Records && !puts_records;
                        if !(may_skip && self.is_range_empty(*family, &range)) {
                            changes.delete_range_cf(self.family(*family), range.0, range.1);
                        }
                    }
                }
                Change::DeleteBucket(bucket) => {
                    let (from, until) = keys::bounds(*bucket, &[], None);
                    changes.delete_range_cf(self.family(Family::Records), from, until);
                    changes.delete_cf(notes, keys::bucket_note(*bucket));
                    self.listed_mut().remove(bucket);
                    listed = None;
                }
            }
        }
        changes
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        // `open` opened each, and none is ever dropped.
        let family = self.db.cf_handle(name_of(family));
        family.expect("every family is open")
    }

    /// Reads from the cache or the disk. With `keeps`, the results are cached.
    fn read_anywhere(&self, family: Family, keys: &[Bytes], keeps: bool) -> Vec<Entry> {
        let find = |keys: &[Bytes]| {
            let handle = self.family(family);
            let on_disk = |key: &Bytes| keys::on_disk(family, key);
            let found = match keys {
                [] => Vec::new(),
                [key] => vec![
                    self.db
                        .get_pinned_cf_opt(handle, on_disk(key), &self.anywhere),
                ],
                keys => {
                    let keys: Vec<_> = keys.iter().map(on_disk).collect();
                    self.db
                        .batched_multi_get_cf_opt(handle, &keys, false, &self.anywhere)
                }
            };
            found.into_iter().map(|found| self.entry(found)).collect()
        };
        match family {
            Family::Records => self.records.read(family, keys, keeps, find),
            // Checks for corruption must see what is on disk.
            Family::Values if keeps => self.records.read(family, keys, keeps, find),
            Family::Values | Family::Hints | Family::Notes => find(keys),
        }
    }

    fn entry(&self, found: Result<Option<DBPinnableSlice<'_>>, Error>) -> Entry {
        match found {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            // Only this key fails: others may be intact, and the other replicas have this one.
            Err(error) => {
                if self.may_log() {
                    tracing::error!(
                        %error,
                        "failed to read a key from disk; reporting it as corrupt"
                    );
                }
                Err(unreadable(error))
            }
        }
    }

    /// Rate-limits the log line about unreadable keys.
    fn may_log(&self) -> bool {
        // The update is atomic, so a poisoned lock is still usable.
        let mut logged = self.logged.lock();
        let may = logged.is_none_or(|at| clock::since(at) >= LOG_INTERVAL);
        if may {
            *logged = Some(clock::now());
        }
        may
    }
}

impl std::fmt::Debug for RocksStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksStore")
            .field("path", &self.db.path())
            .finish_non_exhaustive()
    }
}

impl Store for RocksStore {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read_anywhere(family, keys, false)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.read_span(family, span)
    }

    fn is_surely_empty(&self, family: Family, span: &Span) -> bool {
        let ranges = self.disk_ranges(family, span);
        ranges
            .iter()
            .all(|range| self.is_range_empty(family, range))
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        Ok(self.listed().iter().copied().collect())
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.before_write(&batch, true);
        self.write_together(&[&batch])?;
        self.after_write(&batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let sequence = self.db.latest_sequence_number();
        if let Some(padder) = &self.padder {
            // A panic leaves at worst a wrong length, which the next call corrects.
            let mut padder = padder.lock();
            if let Err(error) = padder.pad(self.db.path()) {
                tracing::debug!(%error, "failed to pad the write-ahead log");
            }
        }
        self.db.flush_wal(true).map_err(failed)?;
        self.synced.fetch_max(sequence, Ordering::Relaxed);
        Ok(())
    }
}

/// The approximate encoded size of a batch, to avoid reallocations while it is built.
fn bytes_of(batch: &Batch) -> usize {
    /// The most overhead per change.
    const CHANGE: usize = 16;
    let bytes = |change: &Change| match change {
        Change::Put(_, key, value) => key.len() + value.len(),
        Change::Delete(_, key) => key.len(),
        Change::DeleteRange(..) | Change::DeleteBucket(_) => 0,
    };
    let changes = batch.iter().map(|change| CHANGE + bytes(change));
    changes.sum::<usize>() + 2 * CHANGE
}

/// Creates the directory with access for its owner only, because values are stored unencrypted.
fn make_private(path: &Path) -> std::io::Result<()> {
    let mut directory = std::fs::DirBuilder::new();
    directory.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut directory, 0o700);
    directory.create(path)
}

/// Trims and syncs the existing write-ahead log. A killed node may have left its tail in the page
/// cache, and RocksDB syncs only what it writes itself. The node could otherwise serve data that a
/// power cut then loses.
fn sync_log(path: &Path) -> std::io::Result<()> {
    for file in std::fs::read_dir(path)? {
        let file = file?.path();
        if file.extension().is_some_and(|kind| kind == "log") {
            padding::trim(&file)?;
            std::fs::File::open(file)?.sync_all()?;
        }
    }
    Ok(())
}

fn name_of(family: Family) -> &'static str {
    match family {
        Family::Records => RECORDS,
        Family::Values => VALUES,
        Family::Hints => HINTS,
        Family::Notes => NOTES,
    }
}

/// Only an error that RocksDB reports as corruption is certain to be corruption.
fn unreadable(error: Error) -> StoreError {
    match error.kind() {
        ErrorKind::Corruption => StoreError::Corrupt(error.into_string()),
        _ => StoreError::Unreadable(error.into_string()),
    }
}

fn failed(error: Error) -> StoreError {
    StoreError::Failed(error.into_string())
}
