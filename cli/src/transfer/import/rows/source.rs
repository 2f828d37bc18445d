//! The bytes of a file of rows, without a byte order mark and with UTF-16 converted to UTF-8.

use crate::files;
use std::io::{self, BufReader, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An open file, and a sample from which its layout is detected.
pub(super) struct Source {
    /// The first [`SAMPLE_BYTES`] of `text`.
    pub(super) sample: Vec<u8>,
    pub(super) text: Text,
    /// How much of the file has been read, before any conversion.
    pub(super) bytes_read: Arc<AtomicU64>,
}

pub(super) type Text = BufReader<Box<dyn Read + Send>>;

impl Source {
    pub(super) fn open(file: impl Read + Send + 'static) -> Result<Self, String> {
        let bytes_read = Arc::default();
        let file = Counted(file, Arc::clone(&bytes_read));
        let mut text = files::decode(file).map_err(|error| error.to_string())?;
        let mut sample = Vec::new();
        let read = text
            .by_ref()
            .take(SAMPLE_BYTES as u64)
            .read_to_end(&mut sample);
        // The error is reported at the row that it interrupts.
        let text = Cursor::new(sample.clone())
            .chain(Failed(read.err()))
            .chain(text);
        Ok(Self {
            sample,
            text: BufReader::new(Box::new(text)),
            bytes_read,
        })
    }
}

/// Explains why a sample cannot be the start of a text file.
pub(super) fn why_not_text(sample: &[u8]) -> Option<&'static str> {
    if let Some(why) = super::dumps::why_unreadable(sample) {
        return Some(why);
    }
    match sample {
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            Some("the file is a workbook or a ZIP archive; save the sheet as CSV, or unpack it")
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some("the file is compressed; decompress it first")
        }
        [0, ..] | [_, 0, ..] => Some(
            "the file is binary, UTF-32, or UTF-16 without a byte order mark; save it as UTF-8",
        ),
        _ => None,
    }
}

/// Counts lines that end in LF, CRLF or CR.
#[derive(Default)]
pub(super) struct LineCounter {
    ended: u64,
    after_cr: bool,
    has_seen_lf: bool,
}

impl LineCounter {
    /// The number of the line that the next byte is on.
    pub(super) fn line(&self) -> u64 {
        self.ended + 1
    }

    /// Advances by one byte. Inside quotes, a lone CR ends a line only in a file without LF.
    pub(super) fn advance(&mut self, byte: u8, is_quoted: bool) {
        let is_cr = byte == b'\r' && !(is_quoted && self.has_seen_lf);
        self.ended += u64::from(is_cr || byte == b'\n' && !self.after_cr);
        self.has_seen_lf |= byte == b'\n';
        self.after_cr = is_cr;
    }
}

struct Counted<R>(R, Arc<AtomicU64>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(into)?;
        self.1.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

/// An empty reader that first returns its error.
struct Failed(Option<io::Error>);

impl Read for Failed {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), Err)
    }
}

pub(super) const SAMPLE_BYTES: usize = 256 << 10;
