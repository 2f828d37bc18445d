//! The frames that carry requests and replies on an upgraded HTTPS connection.
//!
//! A frame is a [`Header`] and a payload. The [`Decoder`] returns payloads in pieces as they
//! arrive, so it allocates nothing and the receiver applies its own memory limits.

use crate::codec::DecodeError;
use bytes::{Buf, BufMut};

/// The path of the `GET` request that upgrades a connection.
pub const PATH: &str = crate::route::Endpoint::Frames.path();
/// The value of that request's `Upgrade` header.
pub const PROTOCOL: &str = "annulet-frames/1";
/// The length of an encoded [`Header`].
pub const HEADER_BYTES: usize = 20;
/// The longest payload of a [`Kind::Get`].
pub const TARGET_BYTES_MAX: usize = 1 << 10;
/// The longest payload of a [`Kind::Reply`]. Longer replies are split and interleaved.
pub const PART_BYTES_MAX: usize = (64 << 10) - HEADER_BYTES;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// From the client: the body of a `POST /v1/ops`.
    Ops = 1,
    /// From the client: the path and query of a `GET` that accepts zstd.
    Get = 2,
    /// From the node: all or part of a response body.
    Reply = 3,
    /// From the client: the reply is no longer needed.
    Cancel = 4,
    /// Asks the other side for a [`Kind::Pong`].
    Ping = 5,
    /// Answers all earlier pings.
    Pong = 6,
    /// From the node: it will run no request with a higher id.
    Close = 7,
}

/// The start of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type of the frame.
    pub kind: Kind,
    /// Whether a reply's body is compressed with zstd.
    pub is_compressed: bool,
    /// The HTTP status of a reply.
    pub status: u16,
    /// The id of the request. Ids start at 1 or above, and increase.
    pub id: u64,
    /// The length of this frame's payload.
    pub length: u32,
    /// The bytes of a reply that follow in later frames.
    pub rest: u32,
}

impl Header {
    /// The header of a frame without a payload.
    pub fn new(kind: Kind, id: u64) -> Self {
        Self {
            kind,
            is_compressed: false,
            status: 0,
            id,
            length: 0,
            rest: 0,
        }
    }

    /// Appends the fields in order, big-endian.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind as u8);
        out.put_u8(self.is_compressed.into());
        out.put_u16(self.status);
        out.put_u64(self.id);
        out.put_u32(self.length);
        out.put_u32(self.rest);
    }

    /// # Errors
    /// If the type is unknown, or a field is invalid for it.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, DecodeError> {
        let mut bytes = &bytes[..];
        let (kind, length_max) = match bytes.get_u8() {
            1 => (Kind::Ops, usize::MAX),
            2 => (Kind::Get, TARGET_BYTES_MAX),
            3 => (Kind::Reply, PART_BYTES_MAX),
            4 => (Kind::Cancel, 0),
            5 => (Kind::Ping, 0),
            6 => (Kind::Pong, 0),
            7 => (Kind::Close, 0),
            other => {
                return Err(DecodeError::Malformed(format!(
                    "unknown frame type {other}"
                )));
            }
        };
        let flags = bytes.get_u8();
        let header = Self {
            kind,
            is_compressed: flags == 1,
            status: bytes.get_u16(),
            id: bytes.get_u64(),
            length: bytes.get_u32(),
            rest: bytes.get_u32(),
        };
        let is_valid = if kind == Kind::Reply {
            flags <= 1 && (200..600).contains(&header.status)
        } else {
            (flags, header.status, header.rest) == (0, 0, 0)
        };
        if !is_valid || header.length as usize > length_max {
            let why = format!("invalid frame with flags {flags}: {header:?}");
            return Err(DecodeError::Malformed(why));
        }
        Ok(header)
    }
}

/// Consecutive bytes of one frame's payload. Every frame has at least one piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The header of the frame.
    pub header: Header,
    /// Can be empty in the first piece.
    pub bytes: &'a [u8],
    /// The bytes of this frame's payload that have not arrived yet.
    pub missing: usize,
}

/// Splits a byte stream into frames.
#[derive(Debug, Default)]
pub struct Decoder {
    header: [u8; HEADER_BYTES],
    filled: usize,
    /// The frame whose payload is arriving, and its missing bytes.
    current: Option<(Header, usize)>,
}

impl Decoder {
    /// Takes the next piece from the front of `input`. Returns `None` once `input` is used up.
    ///
    /// # Errors
    /// If a header is invalid. The connection must then be closed.
    pub fn decode<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Piece<'a>>, DecodeError> {
        if input.is_empty() {
            return Ok(None);
        }
        let (header, missing) = if let Some(current) = self.current {
            current
        } else {
            let bytes = take(input, HEADER_BYTES - self.filled);
            self.header[self.filled..][..bytes.len()].copy_from_slice(bytes);
            self.filled += bytes.len();
            if self.filled < HEADER_BYTES {
                return Ok(None);
            }
            let header = Header::decode(&self.header)?;
            self.filled = 0;
            (header, header.length as usize)
        };
        let bytes = take(input, missing);
        let missing = missing - bytes.len();
        self.current = (missing > 0).then_some((header, missing));
        Ok(Some(Piece {
            header,
            bytes,
            missing,
        }))
    }
}

fn take<'a>(input: &mut &'a [u8], most: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(most.min(input.len()));
    *input = rest;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLY: [u8; HEADER_BYTES] =
        [3, 1, 0, 200, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 5, 0, 0, 0, 9];

    #[test]
    fn the_encoding_of_a_header_is_fixed() {
        let header = Header {
            is_compressed: true,
            status: 200,
            length: 5,
            rest: 9,
            ..Header::new(Kind::Reply, 258)
        };
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        assert_eq!(bytes, REPLY);
        assert_eq!(Header::decode(&REPLY).unwrap(), header);
    }

    #[test]
    fn an_invalid_type_flag_status_or_length_is_an_error() {
        for (index, byte) in [(0, 0), (0, 8), (0, 1), (1, 2), (3, 101), (13, 1)] {
            let mut bytes = REPLY;
            bytes[index] = byte;
            assert!(Header::decode(&bytes).is_err(), "{bytes:?}");
        }
    }
}
