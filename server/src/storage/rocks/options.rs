//! RocksDB's options, for the database and for each column family.

use super::Sizes;
use crate::config::Compression;
use annulet_replica::storage::Family;
use annulet_replica::storage::layout::INLINE_VALUE_BYTES_MAX;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode,
    DataBlockIndexType, Error, Options,
};
use std::path::Path;

/// The size of the base level, and the most input of a compaction job below it, in files. Level 0
/// is merged with the whole base level, so both bound the temporary space of a job.
pub(super) const BASE_LEVEL_FILES: u64 = 2;
pub(super) const JOB_FILES: u64 = 4;
/// Files are as large as the write buffer, up to this size.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The most files of pointers in one compaction job.
const POINTER_JOB_FILES: u64 = 8;
/// Filter bits per key, for about 1% false positives.
const FILTER_BITS: f64 = 10.0;
/// The size of the Bloom filter of the records' memtable, as a share of the memtable's limit.
const MEMTABLE_FILTER_SHARE: f64 = 0.05;
/// The total log size that forces the oldest memtables to flush, which bounds recovery time.
const WAL_BYTES_MAX: u64 = 256 << 20;
/// The bytes written between two requests to the kernel to start writeback.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// The size of an SST file of blob pointers, which holds some ten thousand of them.
const POINTERS_BYTES: u64 = 2 << 20;
/// The number of level 0 files that triggers a compaction.
const NEWEST_FILES: i32 = 8;
/// The numbers of level 0 files of pointers or notes that slow and stop writes. These files are
/// tiny, and collect while another compaction runs.
const TINY_FILES_MAX: (i32, i32) = (128, 192);
/// RocksDB's defaults for the size, and the growth in percent, at which it starts a new manifest.
pub(super) const MANIFEST_LIMITS: [&std::ffi::CStr; 2] = [c"1073741824", c"500"];
const INFO_LOG_BYTES_MAX: usize = 1 << 20;
const INFO_LOGS_MAX: usize = 4;
/// Concurrent flushes and compactions. Each needs temporary disk space, so further threads split a
/// compaction of level 0 instead.
const CONCURRENT_JOBS_MAX: usize = 4;

/// The options of one column family.
pub(super) fn of(family: Family, sizes: Sizes, cache: &Cache) -> Options {
    match family {
        Family::Records => records_options(sizes, cache),
        Family::Values => values_options(sizes, cache, 0),
        Family::Hints => values_options(sizes, cache, INLINE_VALUE_BYTES_MAX as u64),
        Family::Notes => tiny_files_options(sizes, cache),
    }
}

/// A failed sync must never be retried silently. Automatic resumption is off, so any log or flush
/// error stops writes until the next start.
pub(super) fn database(path: &Path, sizes: Sizes, create: bool) -> Result<Options, Error> {
    // The store must open on a full disk, so recovery flushes only if the log exceeds a memtable.
    // The ballast has the space for that.
    let file_system = FileSystem::of(path);
    let text = format!(
        "max_bgerror_resume_count=0;avoid_flush_during_recovery=true;strict_bytes_per_sync={};\
         allow_fallocate={}",
        file_system.has_range_sync,
        file_system.preallocates()
    );
    let mut options = Options::default().get_options_from_string(text)?;
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_paranoid_checks(true);
    // `storage::wal` has removed a torn tail, so any damage that remains is corruption.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    options.set_max_total_wal_size(WAL_BYTES_MAX.min(4 * sizes.write_buffer as u64));
    options.set_wal_bytes_per_sync(BYTES_PER_SYNC);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_db_write_buffer_size(sizes.write_buffer);
    // Streaming reads large values in sequence, so keep the kernel's readahead enabled.
    options.set_advise_random_on_open(false);
    options.set_max_open_files(i32::try_from(sizes.open_files).unwrap_or(i32::MAX));
    let threads = sizes.background_jobs;
    options.set_max_background_jobs(threads.min(CONCURRENT_JOBS_MAX) as i32);
    options.set_max_subcompactions(threads.saturating_sub(CONCURRENT_JOBS_MAX) as u32 + 1);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(INFO_LOGS_MAX);
    options.set_stats_persist_period_sec(0);
    // Only the leader of a group commit writes.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    Ok(options)
}

/// The properties of a store's file system.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FileSystem {
    /// RocksDB uses `sync_file_range`. Otherwise `strict_bytes_per_sync` would make it sync the
    /// whole file after every [`BYTES_PER_SYNC`].
    has_range_sync: bool,
    /// It never overwrites in place, so allocating or padding a file ahead only costs.
    pub(super) copies_on_write: bool,
    /// Allocating a log file would stall its writer until every page is allocated.
    is_in_memory: bool,
}

impl FileSystem {
    fn preallocates(self) -> bool {
        !self.copies_on_write && !self.is_in_memory
    }

    #[cfg(target_os = "linux")]
    pub(super) fn of(path: &Path) -> Self {
        const ZFS: rustix::fs::FsWord = 0x2fc1_2fc1;
        const BTRFS: rustix::fs::FsWord = 0x9123_683e;
        const TMPFS: rustix::fs::FsWord = 0x0102_1994;
        let kind = rustix::fs::statfs(path).ok().map(|found| found.f_type);
        Self {
            has_range_sync: kind.is_some_and(|kind| kind != ZFS),
            copies_on_write: matches!(kind, Some(ZFS | BTRFS)),
            is_in_memory: kind == Some(TMPFS),
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn of(_: &Path) -> Self {
        Self::default()
    }
}

pub(super) fn compression_type(compression: Compression) -> DBCompressionType {
    match compression {
        Compression::None => DBCompressionType::None,
        Compression::Lz4 => DBCompressionType::Lz4,
        Compression::Zstd => DBCompressionType::Zstd,
    }
}

fn family_options(sizes: Sizes, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_pin_top_level_index_and_filter(true);
    // Partitioned indexes and filters: only the parts in use take memory.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    // Shared key prefixes and offsets shrink the indexes, so that more of them stay cached.
    table.set_index_block_restart_interval(16);
    table.set_partition_filters(true);
    table.set_whole_key_filtering(true);
    // Ribbon filters are smaller, but Bloom filters are cheaper for the short-lived level 0 files.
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
    options.set_target_file_size_base(file_bytes(sizes));
    options.set_max_bytes_for_level_base(BASE_LEVEL_FILES * file_bytes(sizes));
    options.set_max_compaction_bytes(JOB_FILES * file_bytes(sizes));
    options
}

pub(super) fn file_bytes(sizes: Sizes) -> u64 {
    FILE_BYTES_MAX.min(sizes.write_buffer as u64)
}

fn records_memtable_bytes(sizes: Sizes) -> usize {
    sizes.write_buffer / 4 * 3
}

/// The memory that the records' memtable takes for its filter, however few records it holds.
pub(super) fn memtable_filter_bytes(sizes: Sizes) -> u64 {
    (records_memtable_bytes(sizes) as f64 * MEMTABLE_FILTER_SHARE) as u64
}

fn records_options(sizes: Sizes, cache: &Cache) -> Options {
    let mut options = family_options(sizes, cache);
    // Records are short and often overwritten. A large memtable absorbs overwrites, and level 0 is
    // compacted rarely and not worth compressing.
    options.set_write_buffer_size(records_memtable_bytes(sizes));
    options.set_level_zero_file_num_compaction_trigger(NEWEST_FILES);
    options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::Lz4]);
    // Most writes first look for a record that is not there.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE);
    options
}

fn tiny_files_options(sizes: Sizes, cache: &Cache) -> Options {
    let mut options = family_options(sizes, cache);
    options.set_level_zero_slowdown_writes_trigger(TINY_FILES_MAX.0);
    options.set_level_zero_stop_writes_trigger(TINY_FILES_MAX.1);
    options
}

/// Values of at least `least` bytes are stored in blob files, which compaction does not rewrite.
fn values_options(sizes: Sizes, cache: &Cache, least: u64) -> Options {
    let mut options = tiny_files_options(sizes, cache);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(least);
    // Garbage is collected only in the steps of `engine::blobs`. The smallest one is one file.
    options.set_enable_blob_gc(false);
    options.set_blob_file_size(file_bytes(sizes));
    options.set_target_file_size_base(POINTERS_BYTES);
    options.set_max_bytes_for_level_base(BASE_LEVEL_FILES * POINTERS_BYTES);
    options.set_max_compaction_bytes(POINTER_JOB_FILES * POINTERS_BYTES);
    options
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn files_on_tmpfs_are_not_preallocated() {
        assert!(!FileSystem::of(Path::new("/dev/shm")).preallocates());
        assert!(FileSystem::default().preallocates());
    }
}
