//! The on-disk store: RocksDB, with one column family for each of the replica's families.

mod engine;
mod options;

use crate::clock;
use crate::storage::Entry;
use crate::storage::cache::RecordCache;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBPinnableSlice, Error, ErrorKind, Options,
    ReadOptions, ReadTier, WriteBatch,
};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const RECORDS: &str = "records";
const VALUES: &str = "values";
const HINTS: &str = "hints";
const NOTES: &str = "notes";
/// RocksDB opens this one whether it is used or not.
const UNUSED: &str = "default";
/// Families of the first format; a folder of that time is given the others when it is opened.
const FIRST: [Family; 2] = [Family::Records, Family::Values];

/// Most deleted or overwritten entries that a look whether there is anything passes over.
const PASSED_OVER_MAX: u64 = 1_000;
/// Time between two lines of the log about keys that cannot be read: clients may ask for one of
/// them thousands of times a second.
const TOLD_AGAIN: Duration = Duration::from_secs(10);

/// The store's limits on memory and open files.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Records and blocks in memory, half each, in bytes.
    pub cache: usize,
    /// Writes that are not yet in sorted files, in bytes.
    pub write_buffer: usize,
    /// Data files kept open.
    pub open_files: u32,
}

/// The store, backed by RocksDB.
pub struct RocksStore {
    db: DB,
    records: RecordCache,
    cache: Cache,
    anywhere: ReadOptions,
    in_memory: ReadOptions,
    space: engine::Space,
    /// When the log was last told of a key that cannot be read.
    told: Mutex<Option<Instant>>,
}

impl RocksStore {
    /// Opens the store in a folder; with `create` it makes it if there is none.
    ///
    /// # Errors
    /// What RocksDB says.
    pub fn open(path: &Path, sizes: Sizes, create: bool) -> Result<Self, String> {
        if create {
            make_private(path).map_err(|error| error.to_string())?;
        }
        let cache = Cache::new_hyper_clock_cache(sizes.cache / 2, 0);
        let mut options = options::database(sizes, create).map_err(String::from)?;
        if !create {
            if !path.join("CURRENT").exists() {
                return Err("the store does not exist, or its file CURRENT is missing".into());
            }
            let there = DB::list_cf(&options, path).map_err(String::from)?;
            for family in FIRST.map(name_of) {
                if !there.iter().any(|name| name == family) {
                    return Err(format!("column family `{family}` is missing"));
                }
            }
            options.create_missing_column_families(true);
        }
        sync_log(path).map_err(|error| format!("cannot sync the write-ahead log: {error}"))?;
        let family = |family| {
            ColumnFamilyDescriptor::new(name_of(family), options::of(family, sizes, &cache))
        };
        let unused = ColumnFamilyDescriptor::new(UNUSED, Options::default());
        let families = std::iter::once(unused).chain(Family::ALL.map(family));
        let db = DB::open_cf_descriptors(&options, path, families).map_err(String::from)?;
        let mut in_memory = ReadOptions::default();
        in_memory.set_read_tier(ReadTier::BlockCache);
        Ok(Self {
            db,
            records: RecordCache::new(sizes.cache / 2),
            cache,
            anywhere: ReadOptions::default(),
            in_memory,
            space: engine::Space::default(),
            told: Mutex::default(),
        })
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        // `open` opened each, and none is ever dropped.
        let family = self.db.cf_handle(name_of(family));
        family.expect("every family is open")
    }

    /// `keeps`: records are kept in memory, since clients ask for them.
    fn read_anywhere(&self, family: Family, keys: &[Bytes], keeps: bool) -> Vec<Entry> {
        let find = |keys: &[Bytes]| {
            let family = self.family(family);
            let found = match keys {
                [] => Vec::new(),
                [key] => vec![self.db.get_pinned_cf_opt(family, key, &self.anywhere)],
                keys => self
                    .db
                    .batched_multi_get_cf_opt(family, keys, false, &self.anywhere),
            };
            Some(found.into_iter().map(|found| self.entry(found)).collect())
        };
        let found = match family {
            Family::Records => self.records.read(keys, keeps, find),
            Family::Values | Family::Hints | Family::Notes => find(keys),
        };
        found.unwrap_or_default()
    }

    fn entry(&self, found: Result<Option<DBPinnableSlice<'_>>, Error>) -> Entry {
        match found {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            // Whatever the reason: other keys may be well, and the other owners have this one.
            Err(error) => {
                if self.may_tell() {
                    tracing::error!(
                        %error,
                        "failed to read a key from disk; reporting it as corrupt"
                    );
                }
                Err(unreadable(error))
            }
        }
    }

    /// Whether the log is to be told of a key that cannot be read.
    fn may_tell(&self) -> bool {
        // It is a time or none, so a poisoned lock is still good.
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let may = told.is_none_or(|at| clock::since(at) >= TOLD_AGAIN);
        if may {
            *told = Some(clock::now());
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
        let options = reading(span);
        let mut found = self.db.raw_iterator_cf_opt(self.family(family), options);
        let mut slice = Slice::default();
        let mut bytes = 0;
        found.seek(&span.from);
        while let Some((key, value)) = found.item() {
            let bucket = parse_storage_key(key).map(|(_, bucket, _)| bucket);
            if span.bucket.is_some() && span.bucket != bucket {
                found.next();
                continue;
            }
            bytes += key.len() + value.len();
            let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            slice.entries.push((key, value));
            // What follows is not looked at: it may be damaged, and is not asked for.
            if slice.entries.len() >= span.entries_max || bytes >= span.bytes_max {
                slice.cut = true;
                return Ok(slice);
            }
            found.next();
        }
        // Whoever asked says so: it may be tried again in parts.
        let status = found.status();
        status.map_err(unreadable)?;
        Ok(slice)
    }

    fn is_surely_empty(&self, family: Family, span: &Span) -> bool {
        let mut options = reading(span);
        // Where there are more, the status is an error.
        options.set_max_skippable_internal_keys(PASSED_OVER_MAX);
        let mut found = self.db.raw_iterator_cf_opt(self.family(family), options);
        found.seek(&span.from);
        !found.valid() && found.status().is_ok()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut changes = WriteBatch::with_capacity_bytes(bytes_of(&batch));
        for change in &batch {
            match change {
                Change::Put(family, key, value) => changes.put_cf(self.family(*family), key, value),
                Change::Delete(family, key) => changes.delete_cf(self.family(*family), key),
                Change::DeleteRange(family, from, until) => {
                    // No key is as long as this one.
                    let end = || Bytes::from(vec![u8::MAX; 2 * KEY_BYTES_MAX]);
                    let until = until.clone().unwrap_or_else(end);
                    changes.delete_range_cf(self.family(*family), from.clone(), until);
                }
            }
        }
        self.records.begin(&batch);
        self.db.write(changes).map_err(failed)?;
        self.records.end(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(failed)
    }
}

/// How a span is read. It leaves the cache to single keys: an arc is read once.
fn reading(span: &Span) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    if let Some(until) = &span.until {
        options.set_iterate_upper_bound(until.clone());
    }
    options
}

/// About what a batch takes as RocksDB writes it: else it would be copied again and again as it
/// grows.
fn bytes_of(batch: &Batch) -> usize {
    /// What a change takes besides, at most.
    const CHANGE: usize = 16;
    let bytes = |change: &Change| match change {
        Change::Put(_, key, value) => key.len() + value.len(),
        Change::Delete(_, key) => key.len(),
        Change::DeleteRange(_, from, until) => {
            from.len() + until.as_ref().map_or(2 * KEY_BYTES_MAX, Bytes::len)
        }
    };
    let changes = batch.iter().map(|change| CHANGE + bytes(change));
    changes.sum::<usize>() + CHANGE
}

/// Makes the folder for the server's own user only: values lie in it as they are.
fn make_private(path: &Path) -> std::io::Result<()> {
    let mut folder = std::fs::DirBuilder::new();
    folder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut folder, 0o700);
    folder.create(path)
}

/// Makes durable what the log holds. A server that was killed may have left the end of it to the
/// system, which loses it with the power, and RocksDB syncs only what it writes itself: what it
/// read there would be answered, and gone.
fn sync_log(path: &Path) -> std::io::Result<()> {
    for file in std::fs::read_dir(path)? {
        let file = file?.path();
        if file.extension().is_some_and(|kind| kind == "log") {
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

/// Only what RocksDB calls corrupt is damaged for sure.
fn unreadable(error: Error) -> StoreError {
    match error.kind() {
        ErrorKind::Corruption => StoreError::Damaged(error.into_string()),
        _ => StoreError::Unreadable(error.into_string()),
    }
}

fn failed(error: Error) -> StoreError {
    StoreError::Failed(error.into_string())
}
