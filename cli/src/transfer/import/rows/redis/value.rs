//! Reads one key's value and TTL.

use super::COMMAND_BYTES;
use super::connection::Connection;
use super::reply::Reply;
use crate::failure::Failure;
use crate::transfer::import::rows::Lifetime;
use annulet_redis::value::{Encoder, Kind, encode_string};
use bytes::Bytes;

pub(super) struct Measured {
    pub(super) key: Bytes,
    pub(super) shape: Shape,
    /// The expected size of the value's reply.
    pub(super) bytes: usize,
}

#[derive(Clone, Copy)]
pub(super) enum Shape {
    String,
    /// A collection that one command returns.
    Whole(Kind),
    /// A collection that is scanned, with so many entries per page.
    Paged(Kind, usize),
}

/// A key's stored value, or `None` if the key is gone. The error is the reply that gave neither.
type Read<T> = Result<Option<T>, Reply>;

pub(super) fn length_command(kind: Kind, key: &[u8]) -> Vec<&[u8]> {
    vec![
        if kind == Kind::Hash {
            b"HLEN"
        } else {
            b"SCARD"
        },
        key,
    ]
}

/// Its result is exact for up to [`WHOLE_ENTRIES_MAX`] entries.
pub(super) fn usage_command(key: &[u8]) -> Vec<&[u8]> {
    vec![b"MEMORY", b"USAGE", key, b"SAMPLES", b"128"]
}

impl Measured {
    /// `usage` is `None` if the server refuses `MEMORY USAGE`.
    pub(super) fn collection(
        key: Bytes,
        kind: Kind,
        length: usize,
        usage: Option<usize>,
        budget_bytes: usize,
    ) -> Self {
        let entry_bytes = usage.map_or(ENTRY_BYTES_ASSUMED, |bytes| bytes / length.max(1));
        let entry_bytes = entry_bytes.saturating_add(ENTRY_OVERHEAD_BYTES);
        let count = (budget_bytes / entry_bytes).clamp(1, PAGE_ENTRIES_MAX);
        let is_whole = length <= count.min(WHOLE_ENTRIES_MAX);
        let shape = if is_whole {
            Shape::Whole(kind)
        } else {
            Shape::Paged(kind, count)
        };
        Self {
            key,
            shape,
            bytes: entry_bytes.saturating_mul(length),
        }
    }

    /// Queues the commands for [`Self::receive`], and returns the bytes that they take in the
    /// server. A scan must be the last of its pipeline.
    pub(super) fn queue(&self, connection: &mut Connection) -> usize {
        let name: &[u8] = match self.shape {
            Shape::String => b"GET",
            Shape::Whole(Kind::Hash) => b"HGETALL",
            Shape::Whole(Kind::Set) => b"SMEMBERS",
            Shape::Paged(..) => return usize::MAX,
        };
        connection.queue(&[b"PTTL", &self.key]);
        connection.queue(&[name, &self.key]);
        self.bytes + 2 * (self.key.len() + COMMAND_BYTES)
    }

    pub(super) fn receive(
        &self,
        connection: &mut Connection,
        bytes_max: usize,
        requested_at_ms: u64,
    ) -> Result<Read<(Bytes, Lifetime)>, Failure> {
        let (ttl, value) = if let Shape::Paged(kind, count) = self.shape {
            // The TTL comes last, because it also shows whether the key has outlived the scan.
            let value = self.scan(connection, kind, count, bytes_max)?;
            connection.queue(&[b"PTTL", &self.key]);
            (connection.receive_for_key(0)?, value)
        } else {
            let ttl = connection.receive_for_key(0)?;
            (
                ttl,
                whole(self.shape, connection.receive_for_key(bytes_max)?),
            )
        };
        Ok(value.and_then(|value| Ok(value.zip(lifetime(ttl, requested_at_ms)?))))
    }

    fn scan(
        &self,
        connection: &mut Connection,
        kind: Kind,
        count: usize,
        bytes_max: usize,
    ) -> Result<Read<Bytes>, Failure> {
        let name = if kind == Kind::Hash {
            b"HSCAN"
        } else {
            b"SSCAN"
        };
        let mut encoder = Encoder::new(kind);
        let mut next = Some(b"0".to_vec());
        while let Some(cursor) = next {
            connection.queue(&[
                name,
                &self.key,
                &cursor,
                b"COUNT",
                count.to_string().as_bytes(),
            ]);
            match connection.receive_for_key(bytes_max)?.into_page() {
                Ok((cursor, items)) => {
                    next = cursor;
                    append(&mut encoder, kind, &items);
                }
                Err(reply) => return Ok(Err(reply)),
            }
            if encoder.bytes() > bytes_max {
                return Ok(Err(Reply::TooLarge));
            }
        }
        Ok(Ok(encoder.finish()))
    }
}

fn whole(shape: Shape, reply: Reply) -> Read<Bytes> {
    match (shape, reply) {
        (_, Reply::Nil) => Ok(None),
        (Shape::String, Reply::String(bytes)) => Ok(Some(encode_string(bytes.into()))),
        (Shape::Whole(kind), items @ Reply::Array(_)) => {
            let mut encoder = Encoder::new(kind);
            append(&mut encoder, kind, &items.into_strings().ok_or(Reply::Nil)?);
            Ok(encoder.finish())
        }
        (_, other) => Err(other),
    }
}

fn append(encoder: &mut Encoder, kind: Kind, items: &[Vec<u8>]) {
    for entry in items.chunks(if kind == Kind::Hash { 2 } else { 1 }) {
        encoder.push(&entry[0], entry.get(1).map_or(&[], Vec::as_slice));
    }
}

fn lifetime(ttl: Reply, requested_at_ms: u64) -> Read<Lifetime> {
    match ttl {
        Reply::Integer(-2) => Ok(None),
        Reply::Integer(-1) => Ok(Some(Lifetime::Never)),
        Reply::Integer(ms @ 0..) => Ok(Some(Lifetime::Until(
            requested_at_ms.saturating_add_signed(ms),
        ))),
        other => Err(other),
    }
}

const WHOLE_ENTRIES_MAX: usize = 128;
const PAGE_ENTRIES_MAX: usize = 1_000;
/// Redis stores short numbers in fewer bytes than a reply has for them.
const ENTRY_OVERHEAD_BYTES: usize = 48;
const ENTRY_BYTES_ASSUMED: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_counts_from_the_request_and_a_vanished_key_has_no_value() {
        let lifetimes = [-2, -1, 0, 5].map(|ms| lifetime(Reply::Integer(ms), 1_000).unwrap());
        let until = |ms| Some(Lifetime::Until(ms));
        assert_eq!(
            lifetimes,
            [None, Some(Lifetime::Never), until(1_000), until(1_005)]
        );
        assert_eq!(whole(Shape::String, Reply::Nil), Ok(None));
        assert_eq!(
            whole(Shape::Whole(Kind::Set), Reply::Array(Vec::new())),
            Ok(None)
        );
        let changed_type = || Reply::Error("WRONGTYPE".into());
        assert_eq!(whole(Shape::String, changed_type()), Err(changed_type()));
    }
}
