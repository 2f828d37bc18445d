//! The strings and hashes of a Redis database, in the format that the gateway serves.
//!
//! It uses `SCAN`, because hosted services often refuse replication. Values are measured before
//! they are requested, which bounds the replies that the server must buffer.

mod connection;
mod reply;
mod server;
mod url;

use self::connection::Connection;
use self::reply::Reply;
use self::url::Url;
use super::{Broken, Lifetime, Place, Row, prefixed};
use crate::clock;
use crate::failure::Failure;
use annulet_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use annulet_redis::value::{self, HASH_BYTES_MAX};
use bytes::Bytes;
use clap::Args;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Args, Debug, Default, PartialEq, Eq)]
pub(crate) struct RedisArgs {
    /// Import only the Redis keys that match this glob pattern
    #[arg(long, value_name = "PATTERN")]
    redis_match: Option<String>,
    /// Import the keys of one primary of a Redis Cluster. Repeat the command for every primary
    #[arg(long)]
    redis_shard: bool,
    /// CA certificates of a rediss:// server (PEM). Defaults to the system's CAs
    #[arg(long, value_name = "F")]
    redis_ca: Option<PathBuf>,
    /// Client certificate for a rediss:// server (PEM)
    #[arg(long, value_name = "F", requires = "redis_key")]
    redis_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "F", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

pub(crate) struct RedisRows {
    connection: Connection,
    pattern: String,
    prefix: String,
    /// `None` after the last page.
    cursor: Option<Vec<u8>>,
    skipped: VecDeque<Broken>,
    /// Keys to request, each with the expected size of its reply.
    measured: VecDeque<(Bytes, Type, usize)>,
    /// Keys whose replies are next on the connection.
    requested: VecDeque<(Bytes, Type)>,
    /// When those were requested. TTLs count from here, so that no delay extends them.
    requested_at_ms: u64,
    pub(crate) value_bytes_max: usize,
    /// The number of keys to expect, if it is known.
    pub(crate) keys: Option<u64>,
    pub(super) keys_read: Arc<AtomicU64>,
    pub(super) note: Option<String>,
    /// Why the scan stopped early.
    pub(super) failure: Option<Failure>,
}

#[derive(Clone, Copy)]
enum Type {
    String,
    Hash,
}

impl RedisRows {
    pub(crate) fn open(url: &str, args: &RedisArgs, prefix: &str) -> Result<Self, Failure> {
        let password = std::env::var_os("REDISCLI_AUTH").filter(|password| !password.is_empty());
        let url = Url::parse(url, password.map(OsString::into_encoded_bytes)).map_err(|why| {
            Failure::usage(format!("invalid Redis URL: {why}"))
                .advise("write it as redis://[USER@]HOST[:PORT][/DATABASE]")
        })?;
        let mut connection = Connection::open(&url, args)?;
        let note = server::prepare(&mut connection, url.database, args)?;
        let keys = match connection.call(&[b"DBSIZE"])? {
            Reply::Integer(keys) if args.redis_match.is_none() => u64::try_from(keys).ok(),
            _ => None,
        };
        Ok(Self {
            connection,
            pattern: args.redis_match.as_deref().unwrap_or("*").to_owned(),
            prefix: prefix.to_owned(),
            cursor: Some(b"0".to_vec()),
            skipped: VecDeque::new(),
            measured: VecDeque::new(),
            requested: VecDeque::new(),
            requested_at_ms: 0,
            value_bytes_max: VALUE_BYTES_MAX,
            keys,
            keys_read: Arc::default(),
            note,
            failure: None,
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        self.keys_read.fetch_add(1, Ordering::Relaxed);
        self.try_next().unwrap_or_else(|failure| {
            self.failure = Some(failure.advise("fix the cause, and run the import again"));
            None
        })
    }

    fn try_next(&mut self) -> Result<Option<Result<Row, Broken>>, Failure> {
        loop {
            if let Some(skipped) = self.skipped.pop_front() {
                return Ok(Some(Err(skipped)));
            } else if let Some((key, kind)) = self.requested.pop_front() {
                if let Some(row) = self.receive(key, kind)? {
                    return Ok(Some(Ok(row)));
                }
            } else if !self.measured.is_empty() {
                self.request();
            } else if let Some(cursor) = self.cursor.take() {
                let keys = self.scan(&cursor)?;
                let keys = self.classify(keys)?;
                self.measure(keys)?;
            } else {
                return Ok(None);
            }
        }
    }

    /// The keys of the next page, except those of an invalid length.
    fn scan(&mut self, cursor: &[u8]) -> Result<Vec<Bytes>, Failure> {
        let (connection, pattern) = (&mut self.connection, self.pattern.as_bytes());
        connection.queue(&[b"SCAN", cursor, b"MATCH", pattern, b"COUNT", PAGE_KEYS]);
        let page = pair(connection.receive_data(PAGE_BYTES_MAX)?);
        let [cursor, keys] = page.map_err(|reply| connection.unexpected("SCAN", &reply))?;
        let page = cursor.into_string().zip(keys.into_strings());
        let (cursor, keys) = page.ok_or_else(|| connection.failure("SCAN returned no page"))?;
        self.cursor = (cursor != b"0").then_some(cursor);
        let mut valid = Vec::with_capacity(keys.len());
        for key in keys {
            let length = self.prefix.len() + key.len();
            if (1..=KEY_BYTES_MAX).contains(&length) {
                valid.push(key.into());
            } else {
                let start = Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
                let why = format!("the key has {length} bytes, but must have 1 to {KEY_BYTES_MAX}");
                self.skip(start, "key_length", why);
            }
        }
        Ok(valid)
    }

    /// Keeps the strings and hashes.
    fn classify(&mut self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Type)>, Failure> {
        for key in &keys {
            self.connection.queue(&[b"TYPE", key]);
        }
        let mut typed = Vec::with_capacity(keys.len());
        for key in keys {
            match self.connection.receive()? {
                Reply::String(name) => match name.as_slice() {
                    b"string" => typed.push((key, Type::String)),
                    b"hash" => typed.push((key, Type::Hash)),
                    b"none" => {}
                    name => {
                        let known = OTHER_TYPES.into_iter().find(|one| one.as_bytes() == name);
                        let name = known.unwrap_or("module");
                        self.skip(key, name, format!("{name} values are not supported"));
                    }
                },
                reply => self.skip_unreadable(key, &reply),
            }
        }
        Ok(typed)
    }

    fn measure(&mut self, keys: Vec<(Bytes, Type)>) -> Result<(), Failure> {
        for (key, kind) in &keys {
            match kind {
                Type::String => self.connection.queue(&[b"STRLEN", key]),
                Type::Hash => self.connection.queue(&[b"HLEN", key]),
            }
        }
        for (key, kind) in keys {
            let length = match self.connection.receive()? {
                Reply::Integer(length) => usize::try_from(length).unwrap_or(usize::MAX),
                reply => {
                    self.skip_unreadable(key, &reply);
                    continue;
                }
            };
            match kind {
                Type::String if length <= self.value_bytes_max => {
                    self.measured.push_back((key, kind, length));
                }
                // No command returns the size of a hash, so assume the largest that can be stored.
                Type::Hash if length <= HASH_FIELDS_MAX => {
                    self.measured.push_back((key, kind, HASH_BYTES_MAX));
                }
                Type::String | Type::Hash => self.skip_oversized(key, kind),
            }
        }
        Ok(())
    }

    /// Requests a batch of values, each in one transaction with its TTL.
    fn request(&mut self) {
        let mut batch_bytes = 0;
        while batch_bytes < BATCH_BYTES
            && let Some((key, kind, bytes)) = self.measured.pop_front()
        {
            self.connection.queue(&[b"MULTI"]);
            self.connection.queue(&[b"PTTL", &key]);
            match kind {
                Type::String => self.connection.queue(&[b"GET", &key]),
                Type::Hash => self.connection.queue(&[b"HGETALL", &key]),
            }
            self.connection.queue(&[b"EXEC"]);
            self.requested.push_back((key, kind));
            batch_bytes += bytes;
        }
        self.requested_at_ms = u64::try_from(clock::since_epoch().as_millis()).unwrap_or(u64::MAX);
    }

    /// Reads the replies to one transaction. Returns `None` if the key is skipped or gone.
    fn receive(&mut self, key: Bytes, kind: Type) -> Result<Option<Row>, Failure> {
        let begun = self.connection.receive()?;
        if !matches!(begun, Reply::String(_)) {
            return Err(self.connection.unexpected("MULTI", &begun));
        }
        let queued = [self.connection.receive()?, self.connection.receive()?];
        let executed = self.connection.receive_data(match kind {
            Type::String => self.value_bytes_max,
            Type::Hash => HASH_BYTES_MAX + 2 * HASH_FIELDS_MAX * size_of::<Reply>(),
        })?;
        let refusal = queued
            .into_iter()
            .find(|reply| matches!(reply, Reply::Error(_)));
        match decode(refusal.unwrap_or(executed), self.requested_at_ms) {
            Ok(Some((value, lifetime))) if value.len() <= self.value_bytes_max => {
                return Ok(Some(Row {
                    key: prefixed(&self.prefix, &key),
                    place: Place::Key(key),
                    value,
                    lifetime,
                }));
            }
            Ok(None) => {}
            Ok(Some(_)) | Err(Reply::TooLarge) => self.skip_oversized(key, kind),
            Err(reply) => self.skip_unreadable(key, &reply),
        }
        Ok(None)
    }

    fn skip_oversized(&mut self, key: Bytes, kind: Type) {
        let (name, limit) = match kind {
            Type::String => ("string", self.value_bytes_max),
            Type::Hash => ("hash", self.value_bytes_max.min(HASH_BYTES_MAX)),
        };
        self.skip(
            key,
            "oversized",
            format!("the {name} is over the limit of {limit} bytes"),
        );
    }

    fn skip_unreadable(&mut self, key: Bytes, reply: &Reply) {
        self.skip(
            key,
            "unreadable",
            format!("cannot read it: {}", reply.problem()),
        );
    }

    fn skip(&mut self, key: Bytes, category: &'static str, why: String) {
        self.skipped.push_back(Broken {
            category: Some(category),
            ..Broken::at(Place::Key(key), why)
        });
    }
}

/// The stored value and expiry in a reply to `EXEC`, or `None` if the key no longer exists.
fn decode(executed: Reply, requested_at_ms: u64) -> Result<Option<(Bytes, Lifetime)>, Reply> {
    let [ttl, value] = pair(executed)?;
    let lifetime = match ttl {
        Reply::Integer(-2) => return Ok(None),
        Reply::Integer(-1) => Lifetime::Never,
        Reply::Integer(ms @ 0..) => Lifetime::Until(requested_at_ms.saturating_add_signed(ms)),
        other => return Err(other),
    };
    let value = match value {
        // Older servers can expire a key between the two commands.
        Reply::Nil => return Ok(None),
        Reply::Array(items) if items.is_empty() => return Ok(None),
        Reply::String(bytes) => value::encode_string(bytes.into()),
        Reply::Array(ref items) if items.len().is_multiple_of(2) => {
            let mut items = value
                .into_strings()
                .ok_or(Reply::Nil)?
                .into_iter()
                .map(Bytes::from);
            let fields = std::iter::from_fn(|| items.next().zip(items.next()));
            value::encode_hash(fields).ok_or(Reply::TooLarge)?
        }
        other => return Err(other),
    };
    Ok(Some((value, lifetime)))
}

fn pair(reply: Reply) -> Result<[Reply; 2], Reply> {
    match reply {
        Reply::Array(items) => items.try_into().map_err(Reply::Array),
        other => Err(other),
    }
}

const OTHER_TYPES: [&str; 4] = ["list", "set", "zset", "stream"];
const PAGE_KEYS: &[u8] = b"512";
const PAGE_BYTES_MAX: usize = 64 << 20;
/// A batch ends with the value that reaches this size.
const BATCH_BYTES: usize = 32 << 20;
/// A stored field takes at least four bytes, so no hash with more fields fits.
const HASH_FIELDS_MAX: usize = HASH_BYTES_MAX / 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_counts_from_the_request_and_a_vanished_key_is_dropped() {
        let check = |ttl_ms, value, expected: Result<Option<Lifetime>, Reply>| {
            let decoded = decode(Reply::Array(vec![Reply::Integer(ttl_ms), value]), 1_000);
            assert_eq!(
                decoded.map(|row| row.map(|(_, lifetime)| lifetime)),
                expected
            );
        };
        let text = || Reply::String("v".into());
        let changed_type = || Reply::Error("WRONGTYPE".into());
        check(-1, text(), Ok(Some(Lifetime::Never)));
        check(0, text(), Ok(Some(Lifetime::Until(1_000))));
        check(
            5,
            Reply::Array(vec![text(), text()]),
            Ok(Some(Lifetime::Until(1_005))),
        );
        check(-2, Reply::Nil, Ok(None));
        check(0, Reply::Nil, Ok(None));
        check(-1, Reply::Array(Vec::new()), Ok(None));
        check(-1, changed_type(), Err(changed_type()));
    }
}
