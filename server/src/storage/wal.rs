//! Checks RocksDB's write-ahead log before the store opens, to tell a torn tail from corruption.
//! RocksDB's recovery modes either refuse both or silently accept both.
//!
//! A power cut can keep any subset of the unsynced pages, so valid records may follow the damage.
//! Every batch therefore starts with a [`sync_marker`], and damage is corruption only if a later
//! marker shows that it had been synced. A record without a marker counts as such proof.
//!
//! A log file consists of 32 KiB blocks. A record is one `FULL` fragment, or a `FIRST`, any number
//! of `MIDDLE` and a `LAST` fragment in consecutive blocks. A fragment's header has a masked CRC32C
//! of its type and body (4 bytes), the body's length (2) and the type (1). A record is one batch:
//! its first sequence number (8), the number of changes (4), and its entries. All numbers are
//! little-endian. [`padding`] may follow the last record.

pub(super) mod padding;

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
/// RocksDB's tag of log data, which recovery skips, and the length of a marker.
const MARKER_ENTRY: [u8; 2] = [3, 8];
/// The bytes of a batch up to the end of its marker.
const PREFIX_BYTES: usize = 12 + MARKER_ENTRY.len() + 8;

/// The log data that says that all changes up to this sequence number are durable.
pub(super) fn sync_marker(sequence: u64) -> [u8; 8] {
    sequence.to_le_bytes()
}

/// The state of a store's write-ahead log.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// Whether any record is incomplete or missing. It may have been synced, if no later record
    /// says otherwise.
    pub(super) is_torn: bool,
    /// Whether there is any log file, and any complete record.
    has_files: bool,
    has_records: bool,
    /// The files from the first unsynced damage on, with the lengths to keep.
    tail: Vec<(PathBuf, u64)>,
    /// The older files that have all of their records and damaged padding, in the same form.
    padded: Vec<(PathBuf, u64)>,
}

impl Inspection {
    /// Reads the log files of the store at `path`, and changes nothing.
    ///
    /// # Errors
    /// If a file cannot be read, or has synced damage before its last record.
    pub(super) fn of(path: &Path) -> Result<Self, String> {
        let unreadable = |error| format!("cannot read the write-ahead log: {error}");
        let files = files(path).map_err(unreadable)?;
        let scans = files.iter().map(|file| File::open(file).and_then(scan));
        let scans: Vec<_> = scans.collect::<Result<_, _>>().map_err(unreadable)?;
        let mut inspection = Self {
            has_files: !files.is_empty(),
            has_records: scans.iter().any(|scan| scan.next.is_some()),
            ..Self::default()
        };
        for (index, scan) in scans.iter().enumerate() {
            let is_torn = scan.is_torn();
            let later_files = scans[index + 1..].iter().find_map(|later| later.first);
            let following = scan.after_corruption.or(later_files);
            if !is_torn && (following.is_none() || following == scan.next) {
                continue;
            }
            if scan.after_corruption.is_none() && later_files.is_some() && later_files == scan.next
            {
                let complete = (files[index].clone(), scan.complete);
                inspection.padded.push(complete);
                continue;
            }
            let missing = scan.next.or(following.map(|next| next.saturating_sub(1)));
            let synced = scans[index..].iter().filter_map(|scan| scan.synced).max();
            if following.is_none() || synced < missing {
                let lengths = std::iter::once(scan.complete).chain(std::iter::repeat(0));
                inspection.tail = files[index..].iter().cloned().zip(lengths).collect();
                inspection.is_torn = true;
                break;
            }
            if scan.after_corruption.is_some() {
                return Err(format!(
                    "the write-ahead log `{}` is corrupt after byte {}, before its last record",
                    files[index].display(),
                    scan.complete
                ));
            }
            // The end of a synced file is left to RocksDB, which refuses a checksum mismatch.
            // A gap is not refused, because a power cut can bring back a file that was obsolete.
            inspection.is_torn |= is_torn || scan.next.is_some_and(|next| Some(next) < following);
        }
        Ok(inspection)
    }

    /// Checks the log of a run that did not stop cleanly. A record follows every start and every
    /// flush, so a log without any was most likely emptied. It counts as torn.
    ///
    /// # Errors
    /// If there is no file. RocksDB creates the next one before it deletes the last.
    pub(super) fn expect_records(&mut self) -> Result<(), String> {
        if !self.has_files {
            return Err(
                "the write-ahead log, `store/*.log`, is missing after a crash, and with it \
                        the last writes; if the files were moved or rotated, put them back"
                    .into(),
            );
        }
        if !self.has_records {
            tracing::warn!("the write-ahead log is empty after a crash, so writes may be missing");
            self.is_torn = true;
        }
        Ok(())
    }

    /// Removes the torn tail. The caller must first record durably that there was one.
    pub(super) fn drop_tail(self) -> io::Result<()> {
        for (path, length) in self.padded {
            File::options().write(true).open(path)?.set_len(length)?;
        }
        // Newest first, so that the damage is found again if this is interrupted.
        for (path, length) in self.tail.into_iter().rev() {
            let file = File::options().write(true).open(&path)?;
            let bytes = file.metadata()?.len().saturating_sub(length);
            if bytes > 0 {
                tracing::warn!(
                    file = %path.display(),
                    bytes,
                    "dropping the torn tail of the write-ahead log"
                );
                file.set_len(length)?;
                file.sync_all()?;
            }
        }
        Ok(())
    }
}

/// The log files, oldest first.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    if !path.exists() {
        return Ok(Vec::new());
    }
    for file in fs::read_dir(path)? {
        let file = file?;
        let name = file.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            files.push((number, file.path()));
        }
    }
    files.sort();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// What one log file holds.
#[derive(Debug, Default)]
struct Scan {
    length: u64,
    /// Bytes up to the last one that is not padding.
    written: u64,
    /// Bytes up to the end of the last complete record before any invalid fragment.
    complete: u64,
    /// The sequence number that follows that record.
    next: Option<u64>,
    /// The sequence numbers of the first record, and of the first after an invalid fragment.
    first: Option<u64>,
    after_corruption: Option<u64>,
    /// The highest sequence number that any record shows to be synced.
    synced: Option<u64>,
    is_broken: bool,
    has_markers: bool,
}

impl Scan {
    /// Whether anything but padding follows the last complete record.
    fn is_torn(&self) -> bool {
        self.complete < self.written
    }

    /// Takes the start of a record. Returns the sequence number that follows the record.
    fn take(&mut self, prefix: &[u8]) -> Option<u64> {
        let (sequence, rest) = prefix.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let sequence = u64::from_le_bytes(*sequence);
        let marker = rest.strip_prefix(&MARKER_ENTRY);
        let synced = match marker.and_then(<[u8]>::first_chunk) {
            Some(marker) => {
                self.has_markers = true;
                u64::from_le_bytes(*marker)
            }
            None if !self.is_broken => sequence.saturating_sub(1),
            // It is part of a stored value, or its marker is in another fragment.
            None if self.has_markers || prefix.len() < PREFIX_BYTES => return None,
            None => u64::MAX,
        };
        self.synced = self.synced.max(Some(synced));
        self.first.get_or_insert(sequence);
        if self.is_broken {
            self.after_corruption.get_or_insert(sequence);
        }
        sequence.checked_add(u32::from_le_bytes(*count).into())
    }
}

fn scan(mut file: impl Read) -> io::Result<Scan> {
    let mut scan = Scan::default();
    let mut in_record = false;
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut prefix = Vec::new();
    loop {
        block.clear();
        let mut next_block = (&mut file).take(BLOCK_BYTES as u64);
        if next_block.read_to_end(&mut block)? == 0 {
            return Ok(scan);
        }
        let mut next = Header::at(&block, 0);
        while let Some(header) = next {
            if !header.is_valid(&block) {
                scan.is_broken = true;
                next = record_after(&block, &header);
                continue;
            }
            let body = &block[header.body..header.end];
            let starts_record = matches!(header.kind, FULL | FIRST);
            scan.is_broken |= starts_record == in_record;
            in_record = matches!(header.kind, FIRST | MIDDLE);
            if !scan.is_broken {
                prefix.extend(body.iter().take(PREFIX_BYTES - prefix.len()));
                if !in_record {
                    scan.next = scan.take(&prefix).or(scan.next);
                    scan.complete = scan.length + header.end as u64;
                    prefix.clear();
                }
            } else if starts_record {
                scan.take(body);
            }
            next = Header::at(&block, header.end);
        }
        if let Some(last) = block.iter().rposition(|byte| *byte != padding::BYTE) {
            scan.written = scan.length + last as u64 + 1;
        }
        scan.length += block.len() as u64;
    }
}

/// The first record that starts in a block after an invalid fragment, whose length may be wrong.
fn record_after(block: &[u8], invalid: &Header) -> Option<Header> {
    let headers = (invalid.body..block.len()).filter_map(|at| Header::at(block, at));
    let mut starts = headers.filter(|header| matches!(header.kind, FULL | FIRST));
    starts.find(|header| {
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
