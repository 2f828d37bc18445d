//! The on-disk store: RocksDB, with one column family for each of the replica's families.

use crate::clock;
use crate::storage::cache::RecordCache;
use crate::storage::{Engine, Entry, SHORT_BYTES_MAX, Usage};
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_replica::storage::layout::INLINE_VALUE_BYTES_MAX;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;
use rocksdb::properties::{
    CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS, ESTIMATE_PENDING_COMPACTION_BYTES,
    LIVE_SST_FILES_SIZE,
};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBPinnableSlice, DBRecoveryMode, DataBlockIndexType, Error, ErrorKind,
    Options, ReadOptions, ReadTier, WriteBatch,
};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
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

/// Bits of filter a key; about one read in a hundred of an absent key still looks into a file.
const FILTER_BITS: f64 = 10.0;
/// Size of the log's files together that forces the oldest memtables out, which bounds the time of
/// recovery.
const WAL_BYTES_MAX: u64 = 256 << 20;
/// How much is written between two hints to the system to write it out.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// Longest sorted file of a family whose values lie elsewhere, some ten thousand of them.
const POINTERS_BYTES: u64 = 2 << 20;
/// Such files that one compaction takes at most, as a rule.
const POINTER_FILES_AT_ONCE: u64 = 8;
/// The part of the files of long values that compaction moves values out of, the oldest ones.
const GC_AGE_CUTOFF: &str = "blob_garbage_collection_age_cutoff";
const GC_AGE_CUTOFF_USUAL: f64 = 0.25;
/// Whether compaction does so.
const GC_ENABLED: &str = "enable_blob_garbage_collection";
/// It does so once such a part of a family's long values is garbage, until less than such a part
/// is: where nothing was overwritten, moving values costs as much as writing them, and gains
/// nothing.
const GARBAGE_MOST: f64 = 0.2;
const GARBAGE_LEAST: f64 = 0.1;
/// It does so, too, while there are over so many files that are shorter than this on average: each
/// takes memory, and a look at all of them time.
const FILES_MANY: u64 = 1_000;
const FILE_SHORT: u64 = 32 << 20;
/// Families whose long values lie in files of their own.
const WITH_BLOBS: [Family; 2] = [Family::Values, Family::Hints];
/// Files straight out of memory that compaction waits for.
const NEWEST_FILES: i32 = 8;
const INFO_LOG_BYTES_MAX: usize = 10 << 20;
const INFO_LOGS_MAX: usize = 4;
const BACKGROUND_JOBS_MAX: usize = 4;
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
    /// Whether compaction collects garbage among long values, of each of [`WITH_BLOBS`].
    collects: [AtomicBool; WITH_BLOBS.len()],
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
        let mut options = database_options(sizes, create).map_err(String::from)?;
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
            let options = match family {
                Family::Records => records_options(sizes, &cache),
                Family::Values => values_options(sizes, &cache, 0),
                Family::Hints => values_options(sizes, &cache, INLINE_VALUE_BYTES_MAX as u64),
                Family::Notes => family_options(sizes, &cache),
            };
            ColumnFamilyDescriptor::new(name_of(family), options)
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
            collects: Default::default(),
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

    /// Sets options of a family while it is open. They take effect although they cannot be noted,
    /// on a disk that is full.
    fn set(&self, family: Family, options: &[(&str, &str)]) {
        let handle = self.family(family);
        if let Err(error) = self.db.set_options_cf(handle, options) {
            tracing::warn!(%error, "failed to save the store's options");
        }
    }

    /// A number that RocksDB tells of a family.
    fn number(&self, family: Family, property: &str) -> u64 {
        let found = self.db.property_int_value_cf(self.family(family), property);
        found.ok().flatten().unwrap_or(0)
    }

    /// Bytes of long values that one compaction moves at most, roughly.
    fn moved_at_once(&self, family: Family) -> u64 {
        let blobs = self.number(family, LIVE_BLOB_FILE_SIZE);
        let live = self.db.live_files().unwrap_or_default();
        let of_family = live
            .iter()
            .filter(|file| file.column_family_name == name_of(family));
        let files = of_family.count().max(1) as u64;
        let together = files.min(POINTER_FILES_AT_ONCE);
        blobs / files * together
    }

    /// Rewrites what is not in its place yet, and what a delete concerns.
    fn compact(&self, family: Family) {
        let [from, until]: [Option<&[u8]>; 2] = [None, None];
        self.db.compact_range_cf(self.family(family), from, until);
    }

    fn sum(&self, property: &rocksdb::properties::PropName) -> u64 {
        let of = |family| {
            let value = self.db.property_int_value_cf(self.family(family), property);
            value.ok().flatten().unwrap_or(0)
        };
        Family::ALL.into_iter().map(of).sum()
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

impl Engine for RocksStore {
    fn read_asked(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read_anywhere(family, keys, true)
    }

    /// One by one: a batched read waits for the disk whatever tier it is told.
    fn read_cached(&self, keys: &[Bytes]) -> Option<Vec<Entry>> {
        self.records.read(keys, true, |keys| {
            let family = self.family(Family::Records);
            let mut found = Vec::with_capacity(keys.len());
            for key in keys {
                match self.db.get_pinned_cf_opt(family, key, &self.in_memory) {
                    Err(error) if error.kind() == ErrorKind::Incomplete => return None,
                    // It is not copied for nothing.
                    Ok(Some(record)) if record.len() > SHORT_BYTES_MAX => return None,
                    result => found.push(self.entry(result)),
                }
            }
            Some(found)
        })
    }

    fn usage(&self) -> Usage {
        Usage {
            memtables: self.sum(CUR_SIZE_ALL_MEM_TABLES),
            tables: self.sum(LIVE_SST_FILES_SIZE),
            blobs: WITH_BLOBS
                .map(|family| self.number(family, LIVE_BLOB_FILE_SIZE))
                .iter()
                .sum(),
            cache: self.cache.get_usage() as u64 + self.records.bytes(),
            pending_compaction: self.sum(ESTIMATE_PENDING_COMPACTION_BYTES),
            keys: self.sum(ESTIMATE_NUM_KEYS),
        }
    }

    fn changes(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Deletes lie in memory until that is full, and in young files until there are enough of
    /// them: while nothing new is written, neither happens. So both are driven on. Old files that
    /// no delete concerns are not rewritten.
    ///
    /// A file of long values goes when nothing points to it any more. What is alive in it is moved
    /// out of the way if there is room for what one compaction moves.
    fn reclaim(&self, room: u64) -> Result<bool, StoreError> {
        // Without room for what is in memory, to write it would be the end of the server.
        if self.sum(CUR_SIZE_ALL_MEM_TABLES) > room {
            return Ok(false);
        }
        self.settle()?;
        self.compact(Family::Records);
        for (family, collects) in WITH_BLOBS.into_iter().zip(&self.collects) {
            let moves = self.moved_at_once(family) <= room / 2;
            if moves {
                self.set(family, &[(GC_ENABLED, "true"), (GC_AGE_CUTOFF, "1")]);
            }
            self.compact(family);
            if moves {
                let usual = GC_AGE_CUTOFF_USUAL.to_string();
                let collects = collects.load(Ordering::Relaxed).to_string();
                self.set(family, &[(GC_ENABLED, &collects), (GC_AGE_CUTOFF, &usual)]);
            }
        }
        Ok(true)
    }

    fn tend(&self) {
        for (family, collects) in WITH_BLOBS.into_iter().zip(&self.collects) {
            let now = collects.load(Ordering::Relaxed);
            let blobs = Blobs {
                files: self.number(family, BLOB_FILES),
                bytes: self.number(family, LIVE_BLOB_FILE_SIZE),
                garbage: self.number(family, LIVE_BLOB_FILE_GARBAGE_SIZE),
            };
            let next = blobs.are_to_be_collected(now);
            if next != now {
                self.set(family, &[(GC_ENABLED, &next.to_string())]);
                collects.store(next, Ordering::Relaxed);
            }
        }
    }

    fn settle(&self) -> Result<(), StoreError> {
        for family in Family::ALL {
            self.db.flush_cf(self.family(family)).map_err(failed)?;
        }
        Ok(())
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

/// The crate has no constants for them.
const BLOB_FILES: &str = "rocksdb.num-blob-files";
const LIVE_BLOB_FILE_SIZE: &str = "rocksdb.live-blob-file-size";
const LIVE_BLOB_FILE_GARBAGE_SIZE: &str = "rocksdb.live-blob-file-garbage-size";

/// Files of a family's long values.
#[derive(Clone, Copy, Debug)]
struct Blobs {
    files: u64,
    /// Bytes of all of them, and how many of these nothing points to any more.
    bytes: u64,
    garbage: u64,
}

impl Blobs {
    /// Whether compaction is to move what is alive out of the oldest ones from now on.
    fn are_to_be_collected(self, now: bool) -> bool {
        let part = self.garbage as f64 / (self.bytes as f64).max(1.0);
        let many = self.files > FILES_MANY && self.bytes / self.files < FILE_SHORT;
        many || part >= if now { GARBAGE_LEAST } else { GARBAGE_MOST }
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

/// A write whose sync fails must never be tried again behind our back: with no automatic
/// resumption, every error of the log or a flush ends writing until the next start.
fn database_options(sizes: Sizes, create: bool) -> Result<Options, Error> {
    // A store whose disk is full must open: what its log holds is not written out for that.
    const TEXT: &str = "max_bgerror_resume_count=0;avoid_flush_during_recovery=true;\
         strict_bytes_per_sync=true";
    let mut options = Options::default().get_options_from_string(TEXT)?;
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_paranoid_checks(true);
    // An unsynced tail of the log may be torn by a crash; damage anywhere before it means that
    // acknowledged writes are gone, and the store does not open.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_wal_bytes_per_sync(BYTES_PER_SYNC);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_db_write_buffer_size(sizes.write_buffer);
    // Whoever reads an arc to copy it reads long values one after the other: the system is to read
    // ahead of that, as it does unless it is told that all reads are at random.
    options.set_advise_random_on_open(false);
    options.set_max_open_files(i32::try_from(sizes.open_files).unwrap_or(i32::MAX));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    options.set_max_background_jobs(cores.clamp(2, BACKGROUND_JOBS_MAX) as i32);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(INFO_LOGS_MAX);
    options.set_stats_persist_period_sec(0);
    // One writer thread writes: nothing is gained by several writing to a memtable at a time.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    Ok(options)
}

fn family_options(sizes: Sizes, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_pin_top_level_index_and_filter(true);
    // Index and filter in parts: of a large file only the parts in use take memory.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_whole_key_filtering(true);
    // Ribbon filters are smaller, Bloom filters cheaper to build: the newest files are rebuilt
    // soon.
    table.set_hybrid_ribbon_filter(FILTER_BITS, 1);
    table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    table.set_data_block_hash_ratio(0.75);
    table.set_format_version(6);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_write_buffer_size(sizes.write_buffer / 4);
    options.set_max_write_buffer_number(3);
    options
}

fn records_options(sizes: Sizes, cache: &Cache) -> Options {
    let mut options = family_options(sizes, cache);
    // Records are short and written again and again: what is overwritten in memory gets into no
    // file, and the newest files are merged seldom, and so not worth compressing.
    options.set_write_buffer_size(sizes.write_buffer / 4 * 3);
    options.set_level_zero_file_num_compaction_trigger(NEWEST_FILES);
    options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::Lz4]);
    // Files that are merged are given up afterwards: the reserve of the disk has room for so much.
    options.set_max_compaction_bytes(4 * sizes.write_buffer as u64);
    // Most writes first look for a record that is not there.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.05);
    options
}

/// What has so many bytes is long: it lies in blob files that compaction does not rewrite. They are
/// not compressed: what is long mostly is already, and its reader would wait for it.
fn values_options(sizes: Sizes, cache: &Cache, least: u64) -> Options {
    let mut options = family_options(sizes, cache);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(least);
    options.set_blob_compression_type(DBCompressionType::None);
    // Until there is something to collect.
    options.set_enable_blob_gc(false);
    options.set_blob_gc_age_cutoff(GC_AGE_CUTOFF_USUAL);
    options.set_blob_gc_force_threshold(0.5);
    // Compaction of one file moves the old values that it points to, and gives up their room only
    // afterwards: short files, little room.
    options.set_target_file_size_base(POINTERS_BYTES);
    options.set_max_compaction_bytes(POINTER_FILES_AT_ONCE * POINTERS_BYTES);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn garbage_is_collected_from_a_fifth_on_down_to_a_tenth() {
        let mut collects = false;
        for (garbage, expected) in [(0, false), (19, false), (20, true), (11, true), (9, false)] {
            let blobs = Blobs {
                files: 10,
                bytes: 100,
                garbage,
            };
            collects = blobs.are_to_be_collected(collects);
            assert_eq!(collects, expected, "{garbage}");
        }
    }

    #[test]
    fn many_short_files_are_made_into_longer_ones() {
        let blobs = |files, bytes| Blobs {
            files,
            bytes,
            garbage: 0,
        };
        assert!(!blobs(0, 0).are_to_be_collected(false));
        assert!(!blobs(FILES_MANY, FILES_MANY).are_to_be_collected(false));
        let files = 2 * FILES_MANY;
        assert!(blobs(files, files * FILE_SHORT / 2).are_to_be_collected(false));
        assert!(!blobs(files, files * FILE_SHORT).are_to_be_collected(true));
    }
}
