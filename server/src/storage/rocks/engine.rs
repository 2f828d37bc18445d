//! The operations that the server needs beyond a plain store: cached reads, usage and compaction.
//!
//! # Layout
//! - `reclaim`: a pass that returns dead space; `blobs`: its part for large values
//! - `erase`: a pass that rewrites every file
//! - `garbage`: estimates of dead data; `files`: RocksDB's metadata

mod blobs;
mod erase;
mod files;
mod garbage;
mod reclaim;

pub(super) use reclaim::Space;

use super::keys::on_disk;
use super::{RocksStore, failed};
use crate::storage::{
    Engine, Entry, ErasureStep, Health, NOT_CACHED, Reclaimed, SHORT_BYTES_MAX, Stall, Urgency,
    Usage,
};
use annulet_replica::storage::{Batch, Family, Slice, Span, StoreError};
use bytes::Bytes;
use rocksdb::CStrLike;
use rocksdb::ErrorKind;
use rocksdb::properties::{
    ACTUAL_DELAYED_WRITE_RATE, BACKGROUND_ERRORS, CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS,
    ESTIMATE_PENDING_COMPACTION_BYTES, IS_WRITE_STOPPED, LIVE_SST_FILES_SIZE,
};

/// The families whose large values are stored in blob files.
const WITH_BLOBS: [Family; 2] = [Family::Values, Family::Hints];

impl RocksStore {
    /// Reads records from the memtables and the block cache, until one misses. It reads one at a
    /// time, because a batched read ignores the read tier and waits for the disk.
    fn read_blocks(&self, keys: &[Bytes]) -> Vec<Entry> {
        let family = self.family(Family::Records);
        let mut tries = self.block_hits.should_try();
        let read = |key: &Bytes| {
            // The record cache does not answer for a key that is being written.
            if !tries && !self.records.has_record(key) {
                return NOT_CACHED;
            }
            let key = on_disk(Family::Records, key);
            let entry = match self.db.get_pinned_cf_opt(family, key, &self.in_memory) {
                Err(error) if error.kind() == ErrorKind::Incomplete => NOT_CACHED,
                // Copying it takes as long as answering many small reads.
                Ok(Some(record)) if record.len() > SHORT_BYTES_MAX => NOT_CACHED,
                result => self.entry(result),
            };
            self.block_hits.record(entry.is_err());
            tries &= entry.is_ok();
            entry
        };
        keys.iter().map(read).collect()
    }

    /// An integer property of a family, or 0 if it is unavailable.
    fn number(&self, family: Family, property: impl CStrLike) -> u64 {
        let found = self.db.property_int_value_cf(self.family(family), property);
        found.ok().flatten().unwrap_or(0)
    }

    fn sum(&self, property: &rocksdb::properties::PropName) -> u64 {
        let of = |family| {
            let value = self.db.property_int_value_cf(self.family(family), property);
            value.ok().flatten().unwrap_or(0)
        };
        Family::ALL.into_iter().map(of).sum()
    }
}

impl Engine for RocksStore {
    fn read_asked(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read_anywhere(family, keys, true)
    }

    fn read_cached(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        let missing = |keys: &[Bytes]| vec![NOT_CACHED; keys.len()];
        match family {
            Family::Records => self
                .records
                .read(family, keys, true, |keys| self.read_blocks(keys)),
            Family::Values => self.records.read(family, keys, false, missing),
            Family::Hints | Family::Notes => missing(keys),
        }
    }

    fn range_cached(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = self.read_cached_group(family, span);
        slice.ok_or(StoreError::Busy(String::new()))
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        self.records.has_record(key)
    }

    fn before_write(&self, batch: &Batch, fills_cache: bool) {
        self.records.begin(batch, fills_cache);
    }

    fn write_together(&self, batches: &[&Batch]) -> Result<(), StoreError> {
        let written = self.db.write(self.translate(batches));
        written.map_err(|error| self.write_failed(error))?;
        self.space.count_range_deletions(batches);
        Ok(())
    }

    fn after_write(&self, batch: &Batch) {
        self.records.end(batch);
    }

    fn usage(&self) -> Usage {
        let memory = |family| self.number(family, CUR_SIZE_ALL_MEM_TABLES);
        let records = memory(Family::Records).saturating_sub(self.memtable_filter_bytes);
        Usage {
            memtables: self.sum(CUR_SIZE_ALL_MEM_TABLES),
            unflushed: records + memory(Family::Values) + memory(Family::Hints),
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

    fn health(&self) -> Health {
        // RocksDB keeps these for the whole database, with its default column family.
        let number = |name| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        let stall = match (number(IS_WRITE_STOPPED), number(ACTUAL_DELAYED_WRITE_RATE)) {
            (0, 0) => Stall::None,
            (0, _) => Stall::Delayed,
            _ => Stall::Stopped,
        };
        Health {
            stall,
            background_errors: number(BACKGROUND_ERRORS),
            reclaim_suspended: reclaim::marker(self).exists(),
        }
    }

    fn cancel(&self) {
        self.space.cancel();
        self.db.cancel_all_background_work(false);
        self.space.wait();
    }

    fn disk_bytes(&self) -> u64 {
        self.file_bytes("")
    }

    fn has_grown(&self) -> bool {
        self.space.has_grown(self.extent(), self.file_bytes)
    }

    fn reclaim(&self, urgency: Urgency, room: &dyn Fn() -> u64) -> Result<Reclaimed, StoreError> {
        reclaim::run(self, urgency, room)
    }

    fn erase(&self, position: &[u8], room: &dyn Fn() -> u64) -> Result<ErasureStep, StoreError> {
        erase::step(self, position, room)
    }

    fn flush_memtables(&self) -> Result<(), StoreError> {
        for family in Family::ALL {
            self.db.flush_cf(self.family(family)).map_err(failed)?;
        }
        Ok(())
    }
}

/// The crate has no constant for it.
const LIVE_BLOB_FILE_SIZE: &str = "rocksdb.live-blob-file-size";
