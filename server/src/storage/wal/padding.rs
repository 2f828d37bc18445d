//! Pads the write-ahead log ahead of RocksDB's position, which makes small syncs faster.
//!
//! Syncing an append also writes the file's size and extents, while syncing an overwrite writes
//! only the data. The padding is not zero, so that zeroed pages still show as damage. RocksDB
//! truncates a log when it closes it, and [`trim`] does so after a crash.
//!
//! RocksDB may close a file just before it is padded. That padding is never synced, so recovery
//! ignores whatever follows a file's last record if the next file continues from there.

use super::{files, scan};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// The byte that pads a log. It is not a fragment type.
pub(super) const BYTE: u8 = 0xa5;
/// The padding that is added at a time.
const STEP_BYTES: usize = 256 << 10;
/// Larger syncs get no padding, because writing their bytes twice would cost more than it saves.
const SYNC_BYTES_MAX: u64 = 16 << 10;

/// Tracks the log file that RocksDB writes to.
#[derive(Debug, Default)]
pub(in crate::storage) struct Padder {
    file: PathBuf,
    /// The file's length after the last call, and whether it ended in padding.
    length: u64,
    is_padded: bool,
}

impl Padder {
    /// Adds padding if the records have used it up. Call it before each sync of the store.
    ///
    /// # Errors
    /// If the log cannot be found or extended. It is still valid then.
    pub(in crate::storage) fn pad(&mut self, path: &Path) -> io::Result<()> {
        let length = length_of(&self.file).ok();
        match length.and_then(|length| length.checked_sub(self.length)) {
            Some(0) if self.is_padded => {}
            // RocksDB has moved on to another file.
            Some(0) | None => {
                self.file = files(path)?.pop().unwrap_or_default();
                (self.length, self.is_padded) = (length_of(&self.file)?, false);
            }
            Some(growth) => {
                (self.length, self.is_padded) = (self.length + growth, false);
                if growth <= SYNC_BYTES_MAX {
                    // An append cannot overwrite a record, even one that is written meanwhile.
                    let mut file = File::options().append(true).open(&self.file)?;
                    file.write_all(&vec![BYTE; STEP_BYTES])?;
                    self.length += STEP_BYTES as u64;
                    self.is_padded = true;
                }
            }
        }
        Ok(())
    }
}

/// After a `stat`, Linux 6.13 and later update a file's timestamps with the next write, which costs
/// the sync as much as a new size.
fn length_of(path: &Path) -> io::Result<u64> {
    File::open(path)?.seek(SeekFrom::End(0))
}

/// Removes the padding that follows a log's last record. RocksDB would take it for corruption.
pub(in crate::storage) fn trim(path: &Path) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut last = [0];
    if file.seek(SeekFrom::End(-1)).is_err() || file.read(&mut last)? == 0 || last != [BYTE] {
        return Ok(());
    }
    file.rewind()?;
    let scan = scan(file)?;
    if scan.is_torn() {
        return Ok(());
    }
    let file = File::options().write(true).open(path)?;
    file.set_len(scan.complete)
}
