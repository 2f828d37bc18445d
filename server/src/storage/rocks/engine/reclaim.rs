//! One pass that returns the space of dead data to the disk.
//!
//! RocksDB compacts only when enough has been written, so by itself it frees nothing on an idle
//! node or a full disk. A pass looks for garbage, and compacts the parts where that is at least a
//! fixed share, which bounds write amplification. The temporary space of a compaction job depends
//! on the write buffer and not on the size of the store.
//!
//! A routine pass flushes records only if that frees enough space, because RocksDB rewrites the
//! whole base level after a few flushes of any size.
//!
//! A compaction that meets corrupt data makes RocksDB refuse writes, which stops the node. It would
//! do so again after every restart, so a marker file then suspends passes until a requested one
//! succeeds.

use super::blobs::POINTERS_FACTOR;
use super::files::Tables;
use super::garbage::{Region, Survey};
use crate::storage::rocks::{RocksStore, failed};
use crate::storage::{Engine, Reclaimed, Stall, Urgency};
use annulet_protocol::sync::Mutex;
use annulet_replica::storage::{Batch, Change, Family, Store, StoreError};
use rocksdb::properties::{
    CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS, LIVE_SST_FILES_SIZE, NUM_DELETES_ACTIVE_MEM_TABLE,
    NUM_ENTRIES_ACTIVE_MEM_TABLE,
};
use rocksdb::{BottommostLevelCompaction, CompactOptions, ErrorKind, WriteBatch};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Less garbage than this is not worth a compaction.
pub(super) const GARBAGE_BYTES_MIN: u64 = 256 << 10;

/// The state of space reclamation.
#[derive(Debug, Default)]
pub(in crate::storage::rocks) struct Space {
    /// Locked for the length of a pass.
    history: Mutex<History>,
    cancelled: AtomicBool,
    /// The smallest sizes since the last pass.
    settled: Mutex<Option<Extent>>,
    /// The ranges deleted in each family since the store was opened.
    range_deletions: [AtomicU64; Family::ALL.len()],
}

/// The bytes in the files of records, of blob pointers and of large values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    records: u64,
    pointers: u64,
    blobs: u64,
}

/// What earlier passes saw, which spares later ones from looking again.
#[derive(Debug, Default)]
struct History {
    /// RocksDB's sequence number at the start of the last pass.
    sequence: u64,
    families: [Seen; Family::ALL.len()],
}

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// The family's [`Pass::contents`], and the share of garbage that was looked for in them.
    contents: Option<((u64, u64), u64)>,
    /// The sequence number and the share of garbage of the last usual survey.
    survey: Option<(u64, u64)>,
    /// The count of deleted ranges. The first pass has none, and looks for those of an earlier run.
    range_deletions: Option<u64>,
    /// Whether a deleted range may still cover entries.
    has_ranges: bool,
}

/// A pass in progress.
pub(super) struct Pass<'a> {
    pub(super) store: &'a RocksStore,
    /// The share of garbage that is worth a compaction; 0 compacts everything.
    pub(super) percent: u64,
    room: &'a dyn Fn() -> u64,
    sequence: u64,
    background_errors: u64,
}

/// Why a part of a pass ended early.
pub(super) enum Halt {
    NeedsRoom(u64),
    Cancelled,
    Failed(StoreError),
}

impl Space {
    /// Call it after the write, so that a pass that sees the count also sees the tombstones.
    pub(super) fn count_range_deletions(&self, batches: &[&Batch]) {
        for change in batches.iter().copied().flatten() {
            let family = match change {
                Change::DeleteRange(family, ..) => *family,
                Change::DeleteBucket(_) => Family::Records,
                Change::Put(..) | Change::Delete(..) => continue,
            };
            self.range_deletions[family as usize].fetch_add(1, Ordering::Release);
        }
    }

    /// A pass may rewrite all records, but only the pointers and a few files of large values. Each
    /// needs writes in proportion, and at least a file's worth.
    pub(super) fn has_grown(&self, now: Extent, file_bytes: u64) -> bool {
        let mut settled = self.settled.lock();
        let settled = settled.get_or_insert(now);
        settled.records = settled.records.min(now.records);
        settled.blobs = settled.blobs.min(now.blobs);
        now.records - settled.records >= file_bytes.max(settled.records / GROWTH_DIVISOR)
            || now.blobs - settled.blobs >= file_bytes.max(POINTERS_FACTOR * now.pointers)
    }

    /// Makes a running pass end after its current compaction, and later ones do nothing.
    pub(super) fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Waits until no pass is running.
    pub(super) fn wait(&self) {
        drop(self.history.lock());
    }
}

/// See [`Engine::reclaim`].
pub(super) fn run(
    store: &RocksStore,
    urgency: Urgency,
    room: &dyn Fn() -> u64,
) -> Result<Reclaimed, StoreError> {
    let mut history = store.space.history.lock();
    let sequence = store.db.latest_sequence_number();
    let health = store.health();
    let writes = sequence.saturating_sub(std::mem::replace(&mut history.sequence, sequence));
    let percent = match urgency {
        Urgency::Requested => 0,
        _ if health.reclaim_suspended => return Err(StoreError::Corrupt(SUSPENDED.into())),
        Urgency::DiskFull => FULL_PERCENT,
        // RocksDB's own compactions come first.
        _ if health.stall != Stall::None => return Ok(Reclaimed::Done),
        Urgency::Grown => BUSY_PERCENT,
        Urgency::Routine if writes > QUIET_WRITES_MAX => BUSY_PERCENT,
        Urgency::Routine => QUIET_PERCENT,
    };
    let pass = Pass {
        store,
        percent,
        room,
        sequence,
        background_errors: health.background_errors,
    };
    let outcome = pass.run(&mut history.families);
    *store.space.settled.lock() = Some(store.extent());
    match outcome {
        Ok(()) => {
            if health.reclaim_suspended {
                let removed = std::fs::remove_file(marker(store));
                removed.map_err(|error| StoreError::Failed(error.to_string()))?;
            }
            Ok(Reclaimed::Done)
        }
        Err(Halt::NeedsRoom(bytes)) => Ok(Reclaimed::NeedsRoom(bytes)),
        Err(Halt::Failed(error)) if !store.space.is_cancelled() => Err(error),
        Err(Halt::Cancelled | Halt::Failed(_)) => Ok(Reclaimed::Cancelled),
    }
}

/// Runs work that compacts everything it is given, after any pass that is running.
pub(super) fn run_forced<T>(
    store: &RocksStore,
    room: &dyn Fn() -> u64,
    work: impl FnOnce(&Pass<'_>) -> Result<T, Halt>,
) -> Result<T, Halt> {
    let _running = store.space.history.lock();
    let health = store.health();
    if health.reclaim_suspended {
        return Err(Halt::Failed(StoreError::Corrupt(SUSPENDED.into())));
    }
    work(&Pass {
        store,
        percent: 0,
        room,
        sequence: store.db.latest_sequence_number(),
        background_errors: health.background_errors,
    })
}

/// The file that suspends passes.
pub(super) fn marker(store: &RocksStore) -> PathBuf {
    store.db.path().join("RECLAIM_SUSPENDED")
}

impl RocksStore {
    pub(super) fn extent(&self) -> Extent {
        Extent {
            records: self.number(Family::Records, LIVE_SST_FILES_SIZE),
            pointers: self.number(Family::Values, LIVE_SST_FILES_SIZE),
            blobs: self.number(Family::Values, super::LIVE_BLOB_FILE_SIZE),
        }
    }

    /// A write fails with the error of a compaction. Corruption is recorded for the next start.
    pub(super) fn write_failed(&self, error: rocksdb::Error) -> StoreError {
        if error.kind() == ErrorKind::Corruption
            && let Err(error) = std::fs::File::create(marker(self))
        {
            tracing::warn!(%error, "failed to note that a compaction met corrupt data");
        }
        failed(error)
    }

    /// If a read still uses the inputs of a compaction when that ends, RocksDB keeps them until its
    /// next background job, which may never come on an idle node or a full disk.
    fn delete_obsolete_files(&self) -> Result<(), rocksdb::Error> {
        if self.number(Family::Records, OBSOLETE_SST_FILES_SIZE) == 0 {
            return Ok(());
        }
        // Enabling deletions also performs the pending ones, including those of blob files.
        self.db.disable_file_deletions()?;
        self.db.enable_file_deletions()
    }
}

impl Pass<'_> {
    /// Checks that `bytes` are free once obsolete files are deleted, and gives the free space.
    pub(super) fn need(&self, bytes: u64) -> Result<u64, Halt> {
        if self.store.space.is_cancelled() {
            return Err(Halt::Cancelled);
        }
        let deleted = self.store.delete_obsolete_files();
        deleted.map_err(|error| Halt::Failed(failed(error)))?;
        let room = (self.room)();
        if room < bytes {
            Err(Halt::NeedsRoom(bytes))
        } else {
            Ok(room)
        }
    }

    /// Compacts a range, or all keys, down to and including the last level.
    pub(super) fn compact(
        &self,
        family: Family,
        range: Option<(&[u8], &[u8])>,
    ) -> Result<(), Halt> {
        self.compact_up_to(family, range, self.store.newest_file()?)
    }

    /// Merges a range into the last level, and then rewrites its files there that are numbered up
    /// to `newest_file` or were only moved down.
    ///
    /// RocksDB's `ForceOptimized` is meant to do that, but ends at the first job whose files are
    /// all new: <https://github.com/facebook/rocksdb/issues/12702>.
    pub(super) fn compact_up_to(
        &self,
        family: Family,
        range: Option<(&[u8], &[u8])>,
        newest_file: u64,
    ) -> Result<(), Halt> {
        self.compact_range(family, range, BottommostLevelCompaction::Skip)?;
        let tables = self.store.tables(family);
        let mut rewritten = self.store.merged_tables(family);
        rewritten.retain(|number| *number > newest_file);
        for run in tables.last_level_runs(range, &rewritten) {
            self.compact_range(family, Some(run), BottommostLevelCompaction::Force)?;
        }
        Ok(())
    }

    /// RocksDB splits a compaction into jobs of bounded size.
    fn compact_range(
        &self,
        family: Family,
        range: Option<(&[u8], &[u8])>,
        last_level: BottommostLevelCompaction,
    ) -> Result<(), Halt> {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        let store = self.store;
        let (from, until) = range.unzip();
        store
            .db
            .compact_range_cf_opt(store.family(family), from, until, &options);
        // The call has no result.
        if store.health().background_errors > self.background_errors {
            return Err(Halt::Failed(self.diagnose()));
        }
        self.need(0)?;
        // A compaction flushes first.
        self.mark_log()
    }

    /// Finds out why a compaction failed: an empty write returns the error that stops writes.
    fn diagnose(&self) -> StoreError {
        let Err(error) = self.store.db.write(WriteBatch::default()) else {
            let why = "a compaction failed; see `store/LOG` in the data directory";
            return StoreError::Failed(why.into());
        };
        self.store.write_failed(error)
    }

    fn run(&self, seen: &mut [Seen]) -> Result<(), Halt> {
        // A flush that runs out of space stops the node.
        self.need(self.store.sum(CUR_SIZE_ALL_MEM_TABLES))?;
        if self.should_release_log() {
            self.store.flush_memtables().map_err(Halt::Failed)?;
        }
        let mut outcome = Ok(());
        for (family, seen) in Family::ALL.into_iter().zip(seen) {
            match self.reclaim(family, seen) {
                // Another family may free enough for the next pass.
                Err(Halt::NeedsRoom(bytes)) => outcome = Err(Halt::NeedsRoom(bytes)),
                other => other?,
            }
        }
        outcome
    }

    /// Whether to flush all families, which deletes the write-ahead log. While large values keep
    /// arriving, doing so every time would make many small blob files.
    fn should_release_log(&self) -> bool {
        let is_flushed = |family| self.store.number(family, NUM_ENTRIES_ACTIVE_MEM_TABLE) == 0;
        let log = self.store.file_bytes(".log");
        let usage = self.store.usage();
        let suits_values =
            is_flushed(Family::Values) || log >= (usage.tables + usage.blobs) / FLUSH_FRACTION;
        let is_worth_it = self.percent <= FULL_PERCENT
            || is_flushed(Family::Records)
            || (suits_values && log >= usage.tables / LOG_FRACTION);
        self.percent == 0 || (log >= LOG_BYTES_MIN && is_worth_it)
    }

    /// Records wait until a survey finds garbage, and large values until they may replace a fair
    /// share.
    fn should_flush(&self, family: Family) -> bool {
        let number = |property| self.store.number(family, property);
        let entries = number(NUM_ENTRIES_ACTIVE_MEM_TABLE);
        entries > 0
            && match family {
                Family::Records => self.percent <= FULL_PERCENT,
                Family::Values | Family::Hints => {
                    number(NUM_DELETES_ACTIVE_MEM_TABLE) > 0
                        || entries >= number(ESTIMATE_NUM_KEYS) / FLUSH_FRACTION
                }
                // An idle node keeps overwriting a few of them.
                Family::Notes => number(NUM_DELETES_ACTIVE_MEM_TABLE) > 0,
            }
    }

    fn flush(&self, family: Family) -> Result<(), Halt> {
        let flushed = self.store.db.flush_cf(self.store.family(family));
        flushed.map_err(|error| Halt::Failed(failed(error)))?;
        self.mark_log()
    }

    /// Writes a record without changes into the log file that a flush has started. After a crash,
    /// a log without records counts as emptied, and the node would recover for nothing.
    pub(super) fn mark_log(&self) -> Result<(), Halt> {
        let marked = self.store.write_together(&[]);
        marked
            .and_then(|()| self.store.sync())
            .map_err(Halt::Failed)
    }

    /// Changes whenever a search for garbage may find more.
    fn contents(&self, family: Family, tables: &Tables) -> (u64, u64) {
        (tables.fingerprint(), self.unflushed_records(family))
    }

    fn unflushed_records(&self, family: Family) -> u64 {
        match family {
            Family::Records => self.store.number(family, NUM_ENTRIES_ACTIVE_MEM_TABLE),
            Family::Values | Family::Hints | Family::Notes => 0,
        }
    }

    /// Updates `seen` only on success, so that the next pass tries again.
    fn reclaim(&self, family: Family, seen: &mut Seen) -> Result<(), Halt> {
        let range_deletions = &self.store.space.range_deletions[family as usize];
        let range_deletions = Some(range_deletions.load(Ordering::Acquire));
        let may_have_new_ranges = range_deletions != seen.range_deletions;
        if may_have_new_ranges || self.should_flush(family) {
            self.flush(family)?;
        }
        let tables = self.store.tables(family);
        let contents = self.contents(family, &tables);
        let suffices = |percent| self.percent > 0 && percent <= self.percent;
        let is_same = |(before, percent)| before == contents && suffices(percent);
        if !may_have_new_ranges && seen.contents.is_some_and(is_same) {
            return Ok(());
        }
        let counts = tables.counts();
        let has_new_ranges = may_have_new_ranges && counts.deletions > 0;
        let mut next = Seen {
            contents: Some((contents, self.percent)),
            range_deletions,
            has_ranges: seen.has_ranges || has_new_ranges,
            ..*seen
        };
        // The SST files of values hold only pointers.
        if family != Family::Values {
            if has_new_ranges && self.percent > 0 {
                self.reclaim_tables(family, Survey::FINE, true)?;
            }
            let is_recent = |(sequence, percent)| {
                suffices(percent) && self.sequence - sequence <= counts.entries / SURVEY_FRACTION
            };
            if !seen.survey.is_some_and(is_recent) {
                next.has_ranges = self.reclaim_tables(family, Survey::USUAL, next.has_ranges)?;
                next.survey = Some((self.sequence, self.percent));
            }
        }
        if matches!(family, Family::Values | Family::Hints) {
            self.reclaim_blobs(family, has_new_ranges)?;
        }
        *seen = next;
        Ok(())
    }

    /// Returns whether it found entries under a deleted range.
    fn reclaim_tables(
        &self,
        family: Family,
        survey: Survey,
        has_ranges: bool,
    ) -> Result<bool, Halt> {
        let find_regions = || {
            let tables = self.store.tables(family);
            let regions = self.store.survey(family, &tables, survey, has_ranges);
            regions.map_err(Halt::Failed)
        };
        let garbage_of = |region: &Region| region.dead + region.covered;
        let is_worth_it = |region: &Region| {
            let weighted = region.dead + RANGE_WEIGHT * region.covered;
            self.percent == 0
                || (garbage_of(region) >= GARBAGE_BYTES_MIN
                    && weighted * 100 >= region.bytes * self.percent)
        };
        let mut regions = find_regions()?;
        // The dead entries may be in the memtable, and then a flush is enough to drop them.
        if self.percent > FULL_PERCENT
            && self.unflushed_records(family) > 0
            && regions.iter().any(is_worth_it)
        {
            self.flush(family)?;
            regions = find_regions()?;
        }
        let mut garbage: u64 = regions.iter().map(garbage_of).sum();
        // Neighbours go together, because each call first compacts level 0.
        for run in regions.chunk_by(|a, b| is_worth_it(a) == is_worth_it(b)) {
            if is_worth_it(&run[0]) {
                self.need(self.store.tables(family).job_bytes(garbage))?;
                self.compact(family, Some((&run[0].from, &run[run.len() - 1].until)))?;
                garbage -= run.iter().map(garbage_of).sum::<u64>();
            }
        }
        Ok(regions.iter().any(|region| region.covered > 0))
    }
}

/// It covers all column families. The crate has no constant for it.
const OBSOLETE_SST_FILES_SIZE: &str = "rocksdb.obsolete-sst-files-size";
const SUSPENDED: &str = "an earlier compaction met corrupt data; replace this node, or run \
                         `annulet node compact` once the data has been repaired";
/// The share of garbage that is worth a compaction: under load, on a quiet node, on a full disk.
pub(super) const BUSY_PERCENT: u64 = 25;
const QUIET_PERCENT: u64 = 10;
pub(super) const FULL_PERCENT: u64 = 2;
/// Records that have grown by this fraction pay for a pass.
const GROWTH_DIVISOR: u64 = 2;
/// A deleted range counts this many times: an operator waits for its space, and it is rare.
const RANGE_WEIGHT: u64 = 10;
/// The most writes between two passes of a quiet node.
const QUIET_WRITES_MAX: u64 = 1_000;
/// A family is surveyed again once the writes exceed its entries divided by this.
const SURVEY_FRACTION: u64 = 256;
/// Large values are flushed early once they exceed the stored ones divided by this.
const FLUSH_FRACTION: u64 = 32;
/// Records are flushed early once the write-ahead log exceeds the SST files divided by this.
const LOG_FRACTION: u64 = 8;
/// A shorter write-ahead log is not worth a flush.
const LOG_BYTES_MIN: u64 = 512 << 10;
