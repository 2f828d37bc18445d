//! A pass that rewrites every file of the store, so that deleted data is in none of them.
//!
//! | file | what it keeps | remedy |
//! |---|---|---|
//! | write-ahead log | whole writes | a flush of all families |
//! | SST files | dead records, and the keys of tombstones | a compaction down to the last level |
//! | blob files | dead values | moving the live ones out |
//! | manifest | the first and last key of every former SST file | a new manifest |
//! | info log | the bounds of manual compactions | blanking it |
//!
//! A position is the stage (1 byte), the number of the newest file at the start of the pass
//! (8), and the start of the disk key at which to continue.

use super::reclaim::{Halt, Pass, run_forced};
use crate::storage::rocks::options::{JOB_FILES, MANIFEST_LIMITS};
use crate::storage::rocks::{RocksStore, failed, keys};
use crate::storage::{Engine, ErasureStep};
use annulet_replica::storage::{Change, Family, Store, StoreError};
use bytes::{Buf, BufMut, Bytes};
use rocksdb::AsRawPtr;
use std::ffi::{CStr, c_char};
use std::io::{self, Write};
use std::path::PathBuf;

/// The files of the last level that one step compacts.
const STEP_FILES: usize = 2 * JOB_FILES as usize;
/// A key is cut to its bucket and hash, which reveal nothing of its name.
const KEY_BYTES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Log,
    Tables(Family),
    Blobs(Family),
    Metadata,
}

const STAGES: [Stage; 8] = [
    Stage::Log,
    Stage::Tables(Family::Records),
    Stage::Tables(Family::Values),
    Stage::Blobs(Family::Values),
    Stage::Tables(Family::Hints),
    Stage::Blobs(Family::Hints),
    Stage::Tables(Family::Notes),
    Stage::Metadata,
];

#[derive(Clone, Debug, Default)]
struct Position {
    stage: usize,
    newest_file: u64,
    key: Vec<u8>,
}

/// See [`Engine::erase`].
pub(super) fn step(
    store: &RocksStore,
    position: &[u8],
    room: &dyn Fn() -> u64,
) -> Result<ErasureStep, StoreError> {
    let position = Position::decode(position).unwrap_or_default();
    match run_forced(store, room, |pass| pass.erase_from(position)) {
        Ok(step) => Ok(step),
        Err(Halt::NeedsRoom(bytes)) => Ok(ErasureStep::NeedsRoom(bytes)),
        Err(Halt::Failed(error)) if !store.space.is_cancelled() => Err(error),
        Err(Halt::Cancelled | Halt::Failed(_)) => Ok(ErasureStep::Cancelled),
    }
}

impl Position {
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            stage: Some(bytes.try_get_u8().ok()?.into()).filter(|at| *at < STAGES.len())?,
            newest_file: bytes.try_get_u64().ok()?,
            key: bytes.to_vec(),
        })
    }

    fn encode(&self) -> Bytes {
        let mut bytes = vec![self.stage as u8];
        bytes.put_u64(self.newest_file);
        bytes.extend(&self.key);
        bytes.into()
    }

    fn next_stage(self) -> Self {
        Self {
            stage: self.stage + 1,
            key: Vec::new(),
            ..self
        }
    }
}

impl Pass<'_> {
    fn erase_from(&self, position: Position) -> Result<ErasureStep, Halt> {
        let store = self.store;
        self.need(store.usage().memtables)?;
        let next = match STAGES[position.stage] {
            Stage::Log => {
                self.flush_all()?;
                Position {
                    newest_file: store.newest_file()?,
                    ..position.next_stage()
                }
            }
            Stage::Tables(family) => self.erase_tables(family, position)?,
            Stage::Blobs(family) => {
                let has_old = || {
                    let files = store.blob_files(family);
                    files.iter().any(|file| file.number <= position.newest_file)
                };
                if !self.rewrite_oldest(family, position.newest_file)? && has_old() {
                    self.compact(family, None)?;
                }
                if has_old() {
                    position
                } else {
                    position.next_stage()
                }
            }
            Stage::Metadata => return self.erase_metadata(position.newest_file),
        };
        Ok(ErasureStep::Reached(next.encode()))
    }

    /// Flushes all families after a write, so that the log and the manifest both change.
    fn flush_all(&self) -> Result<(), Halt> {
        let unused = Bytes::from_static(&keys::UNUSED_NOTE);
        let written = self
            .store
            .write(vec![Change::Delete(Family::Notes, unused)]);
        let flushed = written.and_then(|()| self.store.flush_memtables());
        flushed.map_err(Halt::Failed)?;
        self.mark_log()
    }

    /// Newer files can hold deleted data too, so the steps cover all keys, and not only old files.
    fn erase_tables(&self, family: Family, position: Position) -> Result<Position, Halt> {
        let tables = self.store.tables(family);
        let ends = tables.last_level_ranges(1).into_iter();
        let ends = ends.map(|(_, last)| &last[..last.len().min(KEY_BYTES)]);
        // Notes are few, and a name can start early in their keys.
        let mut ends = ends.filter(|end| **end > position.key[..] && family != Family::Notes);
        let end = ends.nth(STEP_FILES - 1);
        let until = end.map_or_else(keys::end, Bytes::copy_from_slice);
        self.need(tables.job_bytes(0))?;
        self.compact_up_to(family, Some((&position.key, &until)), position.newest_file)?;
        Ok(match end {
            Some(end) => Position {
                key: end.to_vec(),
                ..position
            },
            None => position.next_stage(),
        })
    }

    /// Replaces the manifest and the info logs, once no data file of the start is left.
    fn erase_metadata(&self, newest_file: u64) -> Result<ErasureStep, Halt> {
        let store = self.store;
        store.purge_files()?;
        let numbers = store.data_files().map_err(io_failed)?;
        if let Some(old) = numbers.into_iter().find(|n| *n <= newest_file) {
            if !store.is_live(old) {
                return Ok(ErasureStep::Waiting);
            }
            tracing::warn!(
                file = old,
                "an erasure has not replaced a file, and starts again"
            );
            return Ok(ErasureStep::Reached(Position::default().encode()));
        }
        store.limit_manifest([c"0", c"0"])?;
        let flushed = self.flush_all();
        store.limit_manifest(MANIFEST_LIMITS)?;
        flushed?;
        store.purge_files()?;
        store.blank_info_logs().map_err(io_failed)?;
        Ok(ErasureStep::Done)
    }
}

impl RocksStore {
    /// The highest number of an SST or blob file, including those that are being written.
    pub(super) fn newest_file(&self) -> Result<u64, Halt> {
        let numbers = self.data_files().map_err(io_failed)?;
        Ok(numbers.into_iter().max().unwrap_or(0))
    }

    /// Whether an SST or blob file is still part of the store.
    fn is_live(&self, number: u64) -> bool {
        Family::ALL.into_iter().any(|family| {
            let blobs = self.blob_files(family);
            self.tables(family).has_file(number) || blobs.iter().any(|file| file.number == number)
        })
    }

    /// Deletes all obsolete files now, which enabling deletions does as a side effect.
    fn purge_files(&self) -> Result<(), Halt> {
        let disabled = self.db.disable_file_deletions();
        let enabled = disabled.and_then(|()| self.db.enable_file_deletions());
        enabled.map_err(|error| Halt::Failed(failed(error)))
    }

    fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let files = std::fs::read_dir(self.db.path())?;
        files.map(|file| Ok(file?.path())).collect()
    }

    /// The numbers of the SST and blob files in the directory.
    fn data_files(&self) -> io::Result<Vec<u64>> {
        let number = |path: PathBuf| {
            let (stem, kind) = path.file_name()?.to_str()?.split_once('.')?;
            stem.parse().ok().filter(|_| matches!(kind, "sst" | "blob"))
        };
        Ok(self.paths()?.into_iter().filter_map(number).collect())
    }

    /// Deletes the former info logs, and overwrites the one that RocksDB has open with empty lines.
    fn blank_info_logs(&self) -> io::Result<()> {
        for path in self.paths()? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with("LOG.old") {
                std::fs::remove_file(&path)?;
            } else if name == "LOG" {
                let mut file = std::fs::File::options().write(true).open(&path)?;
                file.write_all(&vec![b'\n'; file.metadata()?.len() as usize])?;
                file.sync_all()?;
            }
        }
        std::fs::File::open(self.db.path())?.sync_all()
    }

    /// Sets the size, and the growth in percent, beyond which RocksDB starts a new manifest.
    #[expect(
        unsafe_code,
        reason = "the crate can change only the options of a family"
    )]
    fn limit_manifest(&self, limits: [&CStr; 2]) -> Result<(), Halt> {
        let names = [c"max_manifest_file_size", c"max_manifest_space_amp_pct"].map(CStr::as_ptr);
        let values = limits.map(CStr::as_ptr);
        let mut error: *mut c_char = std::ptr::null_mut();
        // SAFETY: the database is open, and both arrays hold two C strings. RocksDB either leaves
        // `error` null or points it at a C string, which is freed here after its only use.
        unsafe {
            let db = self.db.as_raw_ptr();
            librocksdb_sys::rocksdb_set_db_options(
                db,
                2,
                names.as_ptr(),
                values.as_ptr(),
                &raw mut error,
            );
            if error.is_null() {
                return Ok(());
            }
            let why = CStr::from_ptr(error).to_string_lossy().into_owned();
            librocksdb_sys::rocksdb_free(error.cast());
            Err(Halt::Failed(StoreError::Busy(why)))
        }
    }
}

fn io_failed(error: io::Error) -> Halt {
    Halt::Failed(StoreError::Unreadable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rocks::Sizes;

    #[test]
    fn an_erasure_waits_for_a_read_of_a_replaced_file_and_does_not_start_again() {
        let directory = tempfile::tempdir().unwrap();
        let sizes = Sizes {
            cache: 8 << 20,
            write_buffer: 4 << 20,
            open_files: 512,
            background_jobs: 2,
        };
        let store = RocksStore::open(directory.path(), sizes, true).unwrap();
        let put = Change::Put(Family::Values, "key".into(), "value".into());
        store.write(vec![put]).unwrap();
        store.flush_memtables().unwrap();
        let read = store.db.raw_iterator_cf(store.family(Family::Values));
        let mut position = Bytes::new();
        let mut advance = || loop {
            match step(&store, &position, &|| u64::MAX).unwrap() {
                ErasureStep::Reached(next) => {
                    assert!(next.first() >= position.first(), "it started again");
                    position = next;
                }
                other => return other,
            }
        };
        assert_eq!(advance(), ErasureStep::Waiting);
        drop(read);
        assert_eq!(advance(), ErasureStep::Done);
    }
}
