//! The bytes of a file of rows, without a byte order mark and with UTF-16 converted to UTF-8.

use std::io::{self, BufRead, BufReader, Cursor, Read};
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
        let mut file = Counted(file, Arc::clone(&bytes_read));
        let (start, failed) = read_up_to(&mut file, 3);
        failed.map_or(Ok(()), |error| Err(error.to_string()))?;
        let after = |mark: usize| Cursor::new(start[mark..].to_vec()).chain(file);
        let mut text: Box<dyn Read + Send> = match start[..] {
            [0xef, 0xbb, 0xbf] => Box::new(after(3)),
            [0xff, 0xfe, ..] => Box::new(Utf16::new(after(2), u16::from_le_bytes)),
            [0xfe, 0xff, ..] => Box::new(Utf16::new(after(2), u16::from_be_bytes)),
            _ => Box::new(after(0)),
        };
        let (sample, failed) = read_up_to(&mut text, SAMPLE_BYTES);
        // The error is reported at the row that it interrupts.
        let text = Cursor::new(sample.clone())
            .chain(Failed(failed))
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

/// Returns what could be read, and the error that stopped the reading, if any.
fn read_up_to(file: &mut impl Read, bytes: usize) -> (Vec<u8>, Option<io::Error>) {
    let mut read = Vec::new();
    let failed = file.take(bytes as u64).read_to_end(&mut read).err();
    (read, failed)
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

/// Reads UTF-16 as UTF-8. Invalid input is an error; characters are never replaced.
struct Utf16<R> {
    file: BufReader<R>,
    unit_of: fn([u8; 2]) -> u16,
    converted: Cursor<String>,
    failed: Failed,
}

impl<R: Read> Utf16<R> {
    fn new(file: R, unit_of: fn([u8; 2]) -> u16) -> Self {
        Self {
            file: BufReader::new(file),
            unit_of,
            converted: Cursor::default(),
            failed: Failed(None),
        }
    }

    fn unit(&mut self) -> io::Result<u16> {
        let mut pair = [0; 2];
        match self.file.read_exact(&mut pair) {
            Ok(()) => Ok((self.unit_of)(pair)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(invalid_utf16()),
            Err(error) => Err(error),
        }
    }

    /// Appends the next characters to `text`, also those before an error.
    fn convert(&mut self, text: &mut String) -> io::Result<()> {
        while text.len() < CONVERTED_BYTES && !self.file.fill_buf()?.is_empty() {
            let first = self.unit()?;
            let is_pair = (0xd800..0xdc00).contains(&first);
            let second = is_pair.then(|| self.unit()).transpose()?;
            for character in char::decode_utf16([first].into_iter().chain(second)) {
                text.push(character.map_err(|_| invalid_utf16())?);
            }
        }
        Ok(())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.converted.fill_buf()?.is_empty() && self.failed.0.is_none() {
            let mut text = String::new();
            self.failed = Failed(self.convert(&mut text).err());
            self.converted = Cursor::new(text);
        }
        (&mut self.converted).chain(&mut self.failed).read(into)
    }
}

fn invalid_utf16() -> io::Error {
    io::Error::other("the file is marked as UTF-16, but is truncated or invalid here")
}

pub(super) const SAMPLE_BYTES: usize = 256 << 10;
const CONVERTED_BYTES: usize = 8 << 10;
