//! Parses requests as they arrive. Memory follows the bytes received, never an announced length.

use super::inline;
use crate::{Reply, number};
use bytes::Bytes;
use std::mem::take;

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    arguments: usize,
    /// As counted by [`arguments_bytes`].
    bytes: usize,
    line_bytes: usize,
    is_authenticated: bool,
}

impl Limits {
    pub const UNAUTHENTICATED: Self = Self {
        arguments: 10,
        bytes: 16 << 10,
        line_bytes: 4 << 10,
        is_authenticated: false,
    };
    pub const ARGUMENTS_MAX: usize = 1 << 18;

    pub fn authenticated(bytes: usize) -> Self {
        Self {
            arguments: Self::ARGUMENTS_MAX,
            bytes,
            line_bytes: 64 << 10,
            is_authenticated: true,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// The name and the arguments. It is never empty.
    Command(Vec<Bytes>),
    /// A request over the limits was discarded. The connection stays usable.
    TooLarge,
}

/// Input after which the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    ArrayLength,
    BulkLength,
    NotBulk(u8),
    Terminator,
    LongLine,
    Quotes,
    Unauthenticated,
    /// HTTP or a TLS handshake. A web page can make a browser send either, with commands inside.
    OtherProtocol,
}

impl From<ProtocolError> for Reply {
    fn from(error: ProtocolError) -> Self {
        let why = match error {
            ProtocolError::ArrayLength => "invalid multibulk length",
            ProtocolError::BulkLength => "invalid bulk length",
            ProtocolError::NotBulk(byte) => &format!("expected '$', got '{}'", byte.escape_ascii()),
            ProtocolError::Terminator => "a bulk string is longer than its stated length",
            ProtocolError::LongLine => "too big inline request",
            ProtocolError::Quotes => "unbalanced quotes in request",
            ProtocolError::Unauthenticated => {
                "unauthenticated request is too large; send AUTH first"
            }
            ProtocolError::OtherProtocol => "expected a Redis command, got HTTP or a TLS handshake",
        };
        Self::error(format!("ERR Protocol error: {why}"))
    }
}

/// The memory that is charged for a command.
pub fn arguments_bytes(arguments: &[Bytes]) -> usize {
    let lengths = arguments.iter().map(Bytes::len);
    lengths.sum::<usize>() + arguments.len() * ARGUMENT_OVERHEAD_BYTES
}

#[derive(Debug, Default)]
pub struct Parser {
    state: ParserState,
    /// The incomplete line or argument.
    partial: Vec<u8>,
    arguments: Vec<Bytes>,
    arguments_bytes: usize,
    arguments_missing: usize,
    is_discarding: bool,
    has_seen_line: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum ParserState {
    #[default]
    Line,
    /// With the number of missing bytes.
    Bulk(usize),
    /// With the missing part of the line break after an argument.
    Terminator(&'static [u8]),
}

impl Parser {
    /// Consumes `input` up to the end of the next request, or all of it if none ends there.
    pub fn parse(&mut self, input: &mut &[u8], limits: &Limits) -> Parsed {
        while !input.is_empty() {
            let request = match self.state {
                ParserState::Line => self.read_line(input, limits)?,
                ParserState::Bulk(missing) => {
                    self.read_bulk(input, missing);
                    None
                }
                ParserState::Terminator(missing) => self.read_terminator(input, missing)?,
            };
            if request.is_some() {
                return Ok(request);
            }
        }
        Ok(None)
    }

    /// Whether a request has arrived in part.
    pub fn is_incomplete(&self) -> bool {
        self.arguments_missing > 0 || !self.partial.is_empty()
    }

    pub fn held_bytes(&self) -> usize {
        self.arguments_bytes + self.partial.len()
    }

    fn read_line(&mut self, input: &mut &[u8], limits: &Limits) -> Parsed {
        if !self.has_seen_line && self.partial.is_empty() && input[0] == TLS_HANDSHAKE {
            return Err(ProtocolError::OtherProtocol);
        }
        let end = input.iter().position(|byte| *byte == b'\n');
        let piece = advance(input, end.map_or(input.len(), |end| end + 1));
        if self.partial.len() + piece.len() > limits.line_bytes {
            return Err(ProtocolError::LongLine);
        }
        if end.is_some() && self.partial.is_empty() {
            return self.handle_line(piece, limits);
        }
        self.partial.extend_from_slice(piece);
        if end.is_none() {
            return Ok(None);
        }
        let line = take(&mut self.partial);
        self.handle_line(&line, limits)
    }

    fn handle_line(&mut self, line: &[u8], limits: &Limits) -> Parsed {
        let is_first = !std::mem::replace(&mut self.has_seen_line, true);
        let length = || line[1..].strip_suffix(b"\r\n").and_then(number::integer);
        match (line[0], self.arguments_missing) {
            (b'*', 0) => {
                let count = length().filter(|count| *count <= i32::MAX.into());
                self.arguments_missing = count.ok_or(ProtocolError::ArrayLength)?.max(0) as usize;
                if self.arguments_missing > limits.arguments {
                    self.discard(limits)?;
                }
            }
            (_, 0) if is_http(line, is_first) => return Err(ProtocolError::OtherProtocol),
            (_, 0) => {
                let words = inline::split(line, limits.arguments.min(INLINE_WORDS_MAX))?;
                if arguments_bytes(&words) > limits.bytes {
                    return Ok(Some(Request::TooLarge));
                }
                return Ok((!words.is_empty()).then_some(Request::Command(words)));
            }
            (b'$', _) => {
                let length = length().filter(|length| (0..=BULK_BYTES_MAX).contains(length));
                let length = length.ok_or(ProtocolError::BulkLength)? as usize;
                if self.arguments_bytes + length + ARGUMENT_OVERHEAD_BYTES > limits.bytes {
                    self.discard(limits)?;
                }
                self.state = ParserState::Bulk(length);
            }
            (other, _) => return Err(ProtocolError::NotBulk(other)),
        }
        Ok(None)
    }

    fn discard(&mut self, limits: &Limits) -> Result<(), ProtocolError> {
        if !limits.is_authenticated {
            return Err(ProtocolError::Unauthenticated);
        }
        self.arguments = Vec::new();
        self.arguments_bytes = 0;
        self.is_discarding = true;
        Ok(())
    }

    /// Arguments are copied, because a slice would keep a whole read buffer in memory.
    fn read_bulk(&mut self, input: &mut &[u8], missing: usize) {
        let piece = advance(input, missing);
        if !self.is_discarding {
            let held = self.partial.len();
            if self.partial.capacity() < held + piece.len() {
                self.partial.reserve_exact(held.clamp(piece.len(), missing));
            }
            self.partial.extend_from_slice(piece);
        }
        self.state = match missing - piece.len() {
            0 => ParserState::Terminator(b"\r\n"),
            missing => ParserState::Bulk(missing),
        };
    }

    fn read_terminator(&mut self, input: &mut &[u8], missing: &'static [u8]) -> Parsed {
        let missing = missing.strip_prefix(advance(input, missing.len()));
        let missing = missing.ok_or(ProtocolError::Terminator)?;
        if !missing.is_empty() {
            self.state = ParserState::Terminator(missing);
            return Ok(None);
        }
        self.state = ParserState::Line;
        if !self.is_discarding {
            self.arguments_bytes += self.partial.len() + ARGUMENT_OVERHEAD_BYTES;
            self.arguments.push(take(&mut self.partial).into());
        }
        self.arguments_missing -= 1;
        if self.arguments_missing > 0 {
            return Ok(None);
        }
        self.arguments_bytes = 0;
        if take(&mut self.is_discarding) {
            return Ok(Some(Request::TooLarge));
        }
        Ok(Some(Request::Command(take(&mut self.arguments))))
    }
}

type Parsed = Result<Option<Request>, ProtocolError>;

/// Removes up to `count` bytes from the start of `input`.
fn advance<'a>(input: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (piece, rest) = input.split_at(count.min(input.len()));
    *input = rest;
    piece
}

/// The method proves nothing: after DNS rebinding, a page can choose any, such as `DEL`.
fn is_http(line: &[u8], is_first: bool) -> bool {
    let mut words = line.trim_ascii().split(|byte| *byte == b' ');
    let first = words.next().unwrap_or_default();
    let last = words.next_back();
    first.eq_ignore_ascii_case(b"post")
        || first.eq_ignore_ascii_case(b"host:")
        || (is_first && last.is_some_and(|word| word.starts_with(b"HTTP/")))
}

/// Covers an argument's handle and allocation, and the operation that it becomes.
const ARGUMENT_OVERHEAD_BYTES: usize = 128;
const INLINE_WORDS_MAX: usize = 1024;
/// Redis's own limit. A longer argument is not worth skipping.
const BULK_BYTES_MAX: i64 = 512 << 20;
const TLS_HANDSHAKE: u8 = 0x16;
