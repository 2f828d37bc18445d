//! The operations that the server needs beyond a plain store: cached reads, usage and compaction.

use super::keys::on_disk;
use super::{RocksStore, failed, name_of};
use crate::storage::{Engine, Entry, Health, SHORT_BYTES_MAX, Stall, Usage};
use annulet_replica::storage::{Family, StoreError};
use bytes::Bytes;
use rocksdb::ErrorKind;
use rocksdb::properties::{
    ACTUAL_DELAYED_WRITE_RATE, BACKGROUND_ERRORS, CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS,
    ESTIMATE_PENDING_COMPACTION_BYTES, IS_WRITE_STOPPED, LIVE_SST_FILES_SIZE,
};
use std::sync::atomic::{AtomicBool, Ordering};

/// Such files that one compaction takes at most, as a rule.
pub(super) const POINTER_FILES_AT_ONCE: u64 = 8;
/// The part of the files of long values that compaction moves values out of, the oldest ones.
const GC_AGE_CUTOFF: &str = "blob_garbage_collection_age_cutoff";
pub(super) const GC_AGE_CUTOFF_USUAL: f64 = 0.25;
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

/// The state of space reclamation.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// Whether compaction collects garbage among long values, of each of [`WITH_BLOBS`].
    collects: [AtomicBool; WITH_BLOBS.len()],
}

impl RocksStore {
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
                match self.db.get_pinned_cf_opt(
                    family,
                    on_disk(Family::Records, key),
                    &self.in_memory,
                ) {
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
        }
    }

    fn cancel(&self) {
        self.db.cancel_all_background_work(false);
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
        for (family, collects) in WITH_BLOBS.into_iter().zip(&self.space.collects) {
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
        for (family, collects) in WITH_BLOBS.into_iter().zip(&self.space.collects) {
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
