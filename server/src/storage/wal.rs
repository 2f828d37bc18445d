//! Checks RocksDB's write-ahead log before the store opens, to tell a torn tail from earlier
//! damage. RocksDB's recovery modes either refuse both or silently accept both.
//!
//! A log file consists of 32 KiB blocks. A record is one `FULL` fragment, or a `FIRST`, any number
//! of `MIDDLE` and a `LAST` fragment in consecutive blocks. A fragment's header has a masked CRC32C
//! of its type and body (4 bytes), the body's length (2) and the type (1), all little-endian.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// RocksDB adds this to a rotated checksum before it stores it.
const MASK_DELTA: u32 = 0xa282_ead8;

/// The state of a store's write-ahead log.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// Whether a file ends with something other than a complete record. That includes a truncated
    /// record and trailing zeros: either may have been a synced record.
    pub(super) is_torn: bool,
    /// The newest file, if it is torn, and the length of its complete records.
    tail: Option<(PathBuf, u64)>,
}

impl Inspection {
    /// Reads the log files of the store at `path`, and changes nothing.
    ///
    /// # Errors
    /// If a file cannot be read, or if a valid record follows an invalid one.
    pub(super) fn of(path: &Path) -> Result<Self, String> {
        let unreadable = |error| format!("cannot read the write-ahead log: {error}");
        let mut inspection = Self::default();
        for (file, length) in files(path).map_err(unreadable)? {
            let scan = File::open(&file).and_then(scan).map_err(unreadable)?;
            if scan.has_later_record {
                return Err(format!(
                    "the write-ahead log `{}` is corrupt after byte {}, before its last record",
                    file.display(),
                    scan.complete
                ));
            }
            let is_torn = scan.complete < length;
            inspection.is_torn |= is_torn;
            // An older file is left to RocksDB, which refuses a checksum mismatch in it.
            inspection.tail = is_torn.then_some((file, scan.complete));
        }
        Ok(inspection)
    }

    /// Removes the torn tail. The caller must first record durably that there was one.
    pub(super) fn drop_tail(self) -> io::Result<()> {
        let Some((path, length)) = self.tail else {
            return Ok(());
        };
        let file = File::options().write(true).open(&path)?;
        tracing::warn!(
            file = %path.display(),
            bytes = file.metadata()?.len().saturating_sub(length),
            "dropping the torn tail of the write-ahead log"
        );
        file.set_len(length)?;
        file.sync_all()
    }
}

/// The log files that are not empty, oldest first, with their lengths.
fn files(path: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    if !path.exists() {
        return Ok(Vec::new());
    }
    for file in fs::read_dir(path)? {
        let file = file?;
        let name = file.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            files.push((number, file.path(), file.metadata()?.len()));
        }
    }
    files.sort();
    let files = files.into_iter().map(|(_, path, length)| (path, length));
    Ok(files.filter(|(_, length)| *length > 0).collect())
}

/// What one log file holds.
#[derive(Debug, Default, PartialEq, Eq)]
struct Scan {
    /// Bytes up to the end of the last complete record before any invalid fragment.
    complete: u64,
    /// Whether another record starts after an invalid fragment. Later fragments of the same record
    /// do not count, since pages reach the disk in any order.
    has_later_record: bool,
}

fn scan(mut file: impl Read) -> io::Result<Scan> {
    let (mut scan, mut is_broken, mut in_record) = (Scan::default(), false, false);
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    for start in (0u64..).step_by(BLOCK_BYTES) {
        block.clear();
        if (&mut file)
            .take(BLOCK_BYTES as u64)
            .read_to_end(&mut block)?
            == 0
        {
            break;
        }
        let mut at = 0;
        while let Some(header) = Header::at(&block, at) {
            let starts_record = matches!(header.kind, FULL | FIRST);
            if !header.is_valid(&block) {
                is_broken = true;
                scan.has_later_record |= is_followed(&block, &header);
                break;
            }
            is_broken |= starts_record == in_record;
            scan.has_later_record |= is_broken && starts_record;
            in_record = matches!(header.kind, FIRST | MIDDLE);
            at = header.end;
            if !is_broken && !in_record {
                scan.complete = start + at as u64;
            }
        }
        if scan.has_later_record {
            break;
        }
    }
    Ok(scan)
}

/// Whether a record starts in a block after an invalid fragment, whose length may be wrong.
fn is_followed(block: &[u8], invalid: &Header) -> bool {
    let headers = (invalid.body..block.len()).filter_map(|at| Header::at(block, at));
    let mut starts = headers.filter(|header| matches!(header.kind, FULL | FIRST));
    starts.any(|header| {
        let at = header.body - HEADER_BYTES;
        // A stored value may look like a record. Inside the invalid fragment, a record counts only
        // if the checksum proves that the fragment really ends there.
        let is_inside = invalid.is_plausible() && at < invalid.end;
        header.is_valid(block) && (!is_inside || invalid.matches(block, at))
    })
}

/// A fragment's header, with the offsets of its body in the block.
struct Header {
    checksum: u32,
    kind: u8,
    body: usize,
    end: usize,
}

impl Header {
    fn at(block: &[u8], at: usize) -> Option<Self> {
        let [checksum @ .., low, high, kind] = *block.get(at..)?.first_chunk::<HEADER_BYTES>()?;
        let body = at + HEADER_BYTES;
        Some(Self {
            checksum: u32::from_le_bytes(checksum),
            kind,
            body,
            end: body + usize::from(u16::from_le_bytes([low, high])),
        })
    }

    fn is_plausible(&self) -> bool {
        match self.kind {
            FULL | LAST => self.end <= BLOCK_BYTES,
            FIRST | MIDDLE => self.end == BLOCK_BYTES,
            _ => false,
        }
    }

    fn is_valid(&self, block: &[u8]) -> bool {
        self.is_plausible() && self.matches(block, self.end)
    }

    /// Whether the checksum is that of a body that ends at `end`.
    fn matches(&self, block: &[u8], end: usize) -> bool {
        let covered = block.get(self.body - 1..end);
        let masked = |bytes| {
            crc32c::crc32c(bytes)
                .rotate_right(15)
                .wrapping_add(MASK_DELTA)
        };
        covered.is_some_and(|bytes| masked(bytes) == self.checksum)
    }
}
