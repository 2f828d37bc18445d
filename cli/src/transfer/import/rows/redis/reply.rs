//! Reads RESP2 replies in bounded memory.

use crate::output;
use std::io::{self, BufRead, ErrorKind, Read};

#[derive(Debug, PartialEq)]
pub(super) enum Reply {
    Nil,
    Integer(i64),
    /// A simple string or a bulk string.
    String(Vec<u8>),
    /// The server's message, escaped for a terminal.
    Error(String),
    Array(Vec<Self>),
    /// A reply over the limit, which was read to its end and discarded.
    TooLarge,
}

/// The next cursor of a scan, unless it has ended, and the items of this page.
type Page = (Option<Vec<u8>>, Vec<Vec<u8>>);

impl Reply {
    /// Reads one reply. Each element counts as its length plus [`ELEMENT_BYTES`].
    pub(super) fn read(input: &mut impl BufRead, bytes_max: usize) -> io::Result<Self> {
        let mut remaining = Some(bytes_max);
        let reply = read_element(input, &mut remaining, DEPTH_MAX)?;
        Ok(remaining.map_or(Self::TooLarge, |_| reply))
    }

    pub(super) fn into_string(self) -> Option<Vec<u8>> {
        match self {
            Self::String(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(super) fn into_strings(self) -> Option<Vec<Vec<u8>>> {
        match self {
            Self::Array(items) => items.into_iter().map(Self::into_string).collect(),
            _ => None,
        }
    }

    pub(super) fn as_count(&self) -> Option<usize> {
        match self {
            Self::Integer(count) => usize::try_from(*count).ok(),
            _ => None,
        }
    }

    pub(super) fn into_page(self) -> Result<Page, Self> {
        let Self::Array(items) = self else {
            return Err(self);
        };
        let [cursor, items] = <[Self; 2]>::try_from(items).map_err(Self::Array)?;
        let (cursor, items) = cursor
            .into_string()
            .zip(items.into_strings())
            .ok_or(Self::Nil)?;
        Ok(((cursor != b"0").then_some(cursor), items))
    }

    /// Describes a reply that the caller did not expect.
    pub(super) fn problem(&self) -> &str {
        match self {
            Self::Error(message) => message,
            Self::TooLarge => "the reply is too large",
            _ => "the reply has an unexpected type",
        }
    }
}

/// `remaining` becomes `None` at the limit, and later elements are discarded.
fn read_element(
    input: &mut impl BufRead,
    remaining: &mut Option<usize>,
    depth: usize,
) -> io::Result<Reply> {
    let line = read_line(input)?;
    let (kind, text) = line.split_first().ok_or_else(malformed)?;
    charge(remaining, ELEMENT_BYTES);
    match (kind, text) {
        (b'+' | b'-', _) if !charge(remaining, text.len()) => Ok(Reply::TooLarge),
        (b'+', _) => Ok(Reply::String(text.to_vec())),
        (b'-', _) => Ok(Reply::Error(output::readable(text))),
        (b':', _) => number(text).map(Reply::Integer),
        (b'$' | b'*', b"-1") => Ok(Reply::Nil),
        (b'$', _) => {
            let length: usize = number(text)?;
            let mut bytes = Vec::new();
            if charge(remaining, length) {
                bytes.resize(length, 0);
                input.read_exact(&mut bytes)?;
            } else {
                io::copy(&mut input.take(length as u64), &mut io::sink())?;
            }
            if !read_line(input)?.is_empty() {
                return Err(malformed());
            }
            Ok(Reply::String(bytes))
        }
        (b'*', _) if depth > 0 => {
            let mut items = Vec::new();
            for _ in 0..number::<usize>(text)? {
                let item = read_element(input, remaining, depth - 1)?;
                items.extend(remaining.map(|_| item));
            }
            Ok(Reply::Array(items))
        }
        _ => Err(malformed()),
    }
}

fn charge(remaining: &mut Option<usize>, bytes: usize) -> bool {
    *remaining = remaining.and_then(|remaining| remaining.checked_sub(bytes));
    remaining.is_some()
}

fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let length = input
        .take(LINE_BYTES_MAX as u64)
        .read_until(b'\n', &mut line)?;
    if line.ends_with(b"\r\n") {
        line.truncate(length - 2);
        Ok(line)
    } else if line.ends_with(b"\n") || length == LINE_BYTES_MAX {
        Err(malformed())
    } else {
        Err(ErrorKind::UnexpectedEof.into())
    }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> io::Result<T> {
    let text = std::str::from_utf8(text).map_err(|_| malformed())?;
    text.parse().map_err(|_| malformed())
}

fn malformed() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "the reply is not in the Redis protocol",
    )
}

const ELEMENT_BYTES: usize = size_of::<Reply>();
/// `HELLO` lists modules, each with a list of arguments.
const DEPTH_MAX: usize = 4;
const LINE_BYTES_MAX: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_over_the_limit_is_discarded_and_the_next_one_is_read() {
        let long = format!("$200\r\n{}\r\n", "x".repeat(200));
        let many = format!("*200\r\n{}", ":1\r\n".repeat(200));
        let text = format!("*2\r\n{long}:1\r\n{many}*2\r\n$2\r\n\r\n\r\n$-1\r\n-ERR \x1b\r\n");
        let mut input = text.as_bytes();
        let mut next = || Reply::read(&mut input, 150).unwrap();
        assert_eq!([next(), next()], [Reply::TooLarge, Reply::TooLarge]);
        assert_eq!(
            next(),
            Reply::Array(vec![Reply::String("\r\n".into()), Reply::Nil])
        );
        assert_eq!(next().problem(), "ERR \\u{1b}");
    }

    #[test]
    fn a_malformed_or_truncated_reply_is_an_error() {
        let check = |text: &str, expected| {
            let error = Reply::read(&mut text.as_bytes(), 100).unwrap_err();
            assert_eq!(error.kind(), expected, "{text:?}");
        };
        let deep = "*1\r\n".repeat(100);
        let long = "+".repeat(2 * LINE_BYTES_MAX);
        for text in [
            "HTTP/1.1 400\r\n",
            "\r\n",
            "+a\n",
            "$-2\r\n",
            "$1\r\nab\r\n",
            &deep,
            &long,
        ] {
            check(text, ErrorKind::InvalidData);
        }
        for text in [
            "",
            "+a",
            "$2\r\na",
            "$999999999999\r\na",
            "*999999999999\r\n",
        ] {
            check(text, ErrorKind::UnexpectedEof);
        }
    }
}
