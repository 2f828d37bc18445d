//! Migrates a store from disk format 1, whose records are ordered by hash, to format 2.
//!
//! The records are copied in steps from the old column family into a new one. After each step the
//! copy is flushed, the position is synced, and then the old files below the position are deleted.
//! Nothing above the synced position ever changes, so a migration resumes after a crash at any
//! point. It is complete when the old column family is dropped.

use super::{Sizes, UNUSED, keys, name_of, options};
use crate::clock;
use annulet_protocol::hash::parse_storage_key;
use annulet_replica::storage::{Family, bucket_of};
use rocksdb::{
    Cache, ColumnFamily, DB, DBCompressionType, DBRawIterator, DBRecoveryMode, Error, Options,
    ReadOptions, WaitForCompactOptions, WriteBatch,
};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

/// The column family that holds the records in format 1.
pub(super) const OLD_RECORDS: &str = "records";

/// Free space that suffices for a store of any size. It covers the old files that outlive their
/// records (level 0, and one for each other level), and one compaction of the new ones.
const SPACE_BYTES_MAX: u64 = 2 << 30;
/// Free space for RocksDB's manifest, options and log files.
const SPACE_BYTES_MIN: u64 = 8 << 20;
/// Time between two progress lines in the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The free space that migrating the store at `path` needs, in bytes. A small store may keep all
/// of its old files until the end, while the new ones are being compacted.
///
/// # Errors
/// If the directory cannot be read.
pub(crate) fn space_needed(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(path)? {
        let file = file?;
        let name = file.path();
        if name
            .extension()
            .is_some_and(|end| end == "sst" || end == "log")
        {
            bytes += file.metadata()?.len();
        }
    }
    Ok((SPACE_BYTES_MIN + 2 * bytes).min(SPACE_BYTES_MAX))
}

/// Reads every record of a format 1 store, without changing any file. A corrupt block hides the
/// keys in its range, so a copy would turn them from errors into absent keys.
///
/// # Errors
/// RocksDB's error for the first part that cannot be read.
pub(crate) fn verify(path: &Path, sizes: Sizes) -> Result<(), String> {
    let cache = Cache::new_lru_cache(sizes.cache / 2);
    let mut database = options::database(path, sizes, false)?;
    // The caller has checked the write-ahead log, and has not dropped a torn tail yet.
    database.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    let families = [(OLD_RECORDS, options::of(Family::Records, sizes, &cache))];
    let db = DB::open_cf_with_opts_for_read_only(&database, path, families, false)?;
    let mut progress = Progress::start("checking the records before migrating to disk format 2");
    let mut found = seek(&db, &[]);
    while let Some(key) = found.key() {
        progress.count(key);
        found.next();
    }
    Ok(found.status()?)
}

/// Migrates a store that has the old column family, or resumes doing so.
pub(super) fn run(path: &Path, database: &Options, sizes: Sizes) -> Result<(), Error> {
    let cache = Cache::new_lru_cache(sizes.cache / 2);
    let mut old = options::of(Family::Records, sizes, &cache);
    old.set_disable_auto_compactions(true);
    let families = Family::ALL.map(|family| {
        let mut options = options::of(family, sizes, &cache);
        // An uncompressed level 0 could be many times as large as the files that it replaces.
        options.set_compression_per_level(&[DBCompressionType::Lz4]);
        (name_of(family), options)
    });
    let others = [(UNUSED, Options::default()), (OLD_RECORDS, old)];
    let mut db = DB::open_cf_with_opts(database, path, others.into_iter().chain(families))?;
    let mut progress = Progress::start("migrating the records to disk format 2");
    while step(&db, sizes.write_buffer / 2, &mut progress)? {}
    db.drop_cf(OLD_RECORDS)?;
    tracing::info!(records = progress.records, "migrated to disk format 2");
    Ok(())
}

/// Copies about `bytes_max` bytes of records. Returns whether there were any.
fn step(db: &DB, bytes_max: usize, progress: &mut Progress) -> Result<bool, Error> {
    let [new, notes] = [Family::Records, Family::Notes].map(|of| family(db, name_of(of)));
    let position = db.get_cf(notes, keys::MIGRATED_NOTE)?;
    let from = position.map_or_else(Vec::new, |key| [&key[..], &[0]].concat());
    let mut copy = WriteBatch::default();
    let mut buckets = BTreeSet::new();
    let mut last = Vec::new();
    let mut found = seek(db, &from);
    while let Some((key, record)) = found.item()
        && copy.size_in_bytes() < bytes_max
    {
        copy.put_cf(new, keys::on_disk(Family::Records, key), record);
        buckets.extend(bucket_of(key));
        key.clone_into(&mut last);
        progress.count(key);
        found.next();
    }
    found.status()?;
    // An iterator keeps its files from being deleted.
    drop(found);
    if copy.is_empty() {
        return Ok(false);
    }
    db.write_without_wal(copy)?;
    db.flush_cf(new)?;
    let mut noted = WriteBatch::default();
    for bucket in buckets {
        noted.put_cf(notes, keys::bucket_note(bucket), []);
    }
    noted.put_cf(notes, keys::MIGRATED_NOTE, &last);
    db.write(noted)?;
    db.flush_wal(true)?;
    db.delete_file_in_range_cf(family(db, OLD_RECORDS), &[][..], &last[..])?;
    // A backlog of compactions would take space without bound.
    db.wait_for_compact(&WaitForCompactOptions::default())?;
    Ok(true)
}

fn seek<'a>(db: &'a DB, from: &[u8]) -> DBRawIterator<'a> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut found = db.raw_iterator_cf_opt(family(db, OLD_RECORDS), options);
    found.seek(from);
    found
}

fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("it was opened with the store")
}

/// Logs the progress of a pass over the old records.
struct Progress {
    activity: &'static str,
    records: u64,
    reported: Instant,
}

impl Progress {
    /// Records between two reads of the clock.
    const CHECKED_EVERY: u64 = 1_024;

    fn start(activity: &'static str) -> Self {
        tracing::info!("{activity}");
        Self {
            activity,
            records: 0,
            reported: clock::now(),
        }
    }

    fn count(&mut self, key: &[u8]) {
        self.records += 1;
        if self.records.is_multiple_of(Self::CHECKED_EVERY)
            && clock::since(self.reported) >= REPORT_INTERVAL
            && let Some((hash, ..)) = parse_storage_key(key)
        {
            self.reported = clock::now();
            // Hashes are uniform, so the position on the ring is the fraction done.
            let percent = hash.0 / (u64::MAX / 100);
            tracing::info!(percent, records = self.records, "{}", self.activity);
        }
    }
}
