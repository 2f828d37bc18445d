//! Corrupts the write-ahead log of a stopped node, as a power failure can.

use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The types of the fragments that start a record.
const STARTS: [u8; 2] = [1, 2];
/// The byte with which a node pads its log.
pub const PADDING: u8 = 0xa5;

/// A log without its padding.
pub fn unpadded(log: &[u8]) -> &[u8] {
    let last = log.iter().rposition(|byte| *byte != PADDING);
    &log[..last.map_or(0, |last| last + 1)]
}

/// Tears the last record in the data directory of a killed node: its header was written, but its
/// body was not. The record is lost, even if it was synced and acknowledged.
pub fn tear_last_record(data: &Path) {
    tear_from(data, b"");
}

/// Tears the last record that contains `content`, and any background writes after it.
pub fn tear_from(data: &Path, content: &[u8]) {
    let path = newest(data);
    let mut bytes = std::fs::read(&path).expect("reads the log");
    let found = (0..bytes.len()).rfind(|at| bytes[*at..].starts_with(content));
    let found = found.expect("the log has the content");
    let mut at = 0;
    let mut last = 0;
    while let Some(&[.., low, high, kind]) = bytes.get(at..at + HEADER_BYTES) {
        if STARTS.contains(&kind) && at <= found {
            last = at;
        }
        at += HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
        if BLOCK_BYTES - at % BLOCK_BYTES < HEADER_BYTES {
            at = at.next_multiple_of(BLOCK_BYTES);
        }
    }
    bytes[last + HEADER_BYTES..].fill(0);
    std::fs::write(path, bytes).expect("writes the log");
}

/// Appends a torn record that was never synced, so that no earlier write is lost.
pub fn append_torn_record(data: &Path) {
    let path = newest(data);
    let mut bytes = std::fs::read(&path).expect("reads the log");
    bytes.extend([0xde, 0xad, 0xbe, 0xef, 100, 0, STARTS[0]]);
    bytes.extend([0; 100]);
    std::fs::write(path, bytes).expect("writes the log");
}

/// The newest log file that is not empty. A clean stop leaves none.
pub fn newest(data: &Path) -> PathBuf {
    let files = std::fs::read_dir(data.join("store")).expect("a store");
    let files = files.map(|file| file.expect("lists the store").path());
    let logs = files.filter(|file| file.extension().is_some_and(|end| end == "log"));
    let logs = logs.filter(|file| file.metadata().is_ok_and(|file| file.len() > 0));
    logs.max().expect("a log with records")
}
