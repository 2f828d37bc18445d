//! Tables that end inside a quote: they were cut short, and so was their last value.

use std::io::{self, Read};

/// The bytes of a table, which fail at their end if a quote is still open there. Whoever reads the
/// table would take the end of the file for the end of the field.
pub(super) struct Closed<R> {
    table: R,
    at: At,
}

/// Where the next byte is, as the reader of the table sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    /// At the beginning of the file, behind so many bytes of a byte order mark.
    File(usize),
    Field,
    Unquoted,
    Quoted,
    /// Behind a quote in quotes: it ends them, unless another one follows.
    Quote,
}

const ORDER_MARK: [u8; 3] = [0xef, 0xbb, 0xbf];

impl At {
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::File(at), _) if ORDER_MARK.get(at) == Some(&byte) => Self::File(at + 1),
            (Self::File(_) | Self::Field | Self::Quote, b'"') => Self::Quoted,
            (Self::Quoted, b'"') => Self::Quote,
            (Self::Quoted, _) => Self::Quoted,
            (_, b',' | b'\n' | b'\r') => Self::Field,
            (_, _) => Self::Unquoted,
        }
    }
}

impl<R> Closed<R> {
    pub(super) fn new(table: R) -> Self {
        Self {
            table,
            at: At::File(0),
        }
    }
}

impl<R: Read> Read for Closed<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.table.read(into)?;
        self.at = into[..read]
            .iter()
            .fold(self.at, |at, byte| at.after(*byte));
        if read == 0 && !into.is_empty() && self.at == At::Quoted {
            let why =
                "the file ends inside a quoted field: it is truncated, and this row is not stored";
            return Err(io::Error::other(why));
        }
        Ok(read)
    }
}
