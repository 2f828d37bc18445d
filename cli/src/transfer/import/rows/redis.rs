//! The strings, hashes and sets of a Redis database, in the format that the gateway serves.
//!
//! It uses `SCAN`, because hosted services often refuse replication.
//!
//! Redis counts buffered replies against its memory limit, and evicts keys before any command that
//! finds it over the limit. So values are measured before they are requested, and a pipeline ends
//! with the command whose reply fills half of the free memory. There are no transactions, which a
//! full server before Redis 7.4 refuses.

mod connection;
mod reply;
mod server;
mod tls;
mod url;
mod value;

use self::connection::Connection;
use self::reply::Reply;
use self::url::Url;
use self::value::{Measured, Shape};
use super::{Broken, Position, Row, prefixed};
use crate::failure::Failure;
use crate::{clock, units};
use annulet_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use annulet_redis::value::Kind;
use bytes::Bytes;
use clap::Args;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RedisArgs {
    /// Import only the Redis keys that match this glob pattern
    #[arg(long, value_name = "PATTERN")]
    redis_match: Option<String>,
    /// Import the keys of one primary of a Redis Cluster. Repeat the command for every primary
    #[arg(long)]
    redis_shard: bool,
    /// The most that Redis may have to buffer for the import, such as 1MiB. Defaults to half of its
    /// free memory, up to 32MiB
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    redis_buffer: Option<usize>,
    /// CA certificates of a rediss:// server (PEM). Defaults to the system's CAs
    #[arg(long, value_name = "F")]
    redis_ca: Option<PathBuf>,
    /// Name that the certificate of a rediss:// server must have. Defaults to the URL's host
    #[arg(long, value_name = "NAME")]
    redis_server_name: Option<String>,
    /// Accept any certificate from --redis-ca, whatever its name, as redis-cli does
    #[arg(long, requires = "redis_ca", conflicts_with = "redis_server_name")]
    redis_any_name: bool,
    /// Client certificate for a rediss:// server (PEM)
    #[arg(long, value_name = "F", requires = "redis_key")]
    redis_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "F", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

/// The keys that left Redis during an import.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Losses {
    /// Keys that were listed, but had expired or were deleted or evicted before they were read.
    pub(crate) vanished: u64,
    /// The server's evictions in all databases, including keys that were never listed.
    pub(crate) evicted: u64,
}

pub(crate) struct RedisRows {
    connection: Connection,
    url: Url,
    args: RedisArgs,
    /// Identifies the server's process, to which the cursor belongs.
    run_id: Option<String>,
    pattern: String,
    prefix: String,
    /// `None` after the last page.
    cursor: Option<Vec<u8>>,
    /// The bytes of commands and replies that the server may have to buffer.
    budget_bytes: usize,
    /// Lowered whenever the server closes the connection.
    budget_bytes_max: usize,
    skipped: VecDeque<Broken>,
    measured: VecDeque<Measured>,
    /// Keys whose replies are next on the connection.
    requested: VecDeque<Measured>,
    /// When those were requested. TTLs count from here, so that no delay extends them.
    requested_at_ms: u64,
    evicted_before: Option<u64>,
    pub(super) losses: Losses,
    pub(crate) value_bytes_max: usize,
    /// The number of keys to expect, if it is known.
    pub(crate) keys: Option<u64>,
    pub(crate) has_field_ttls: bool,
    pub(super) keys_read: Arc<AtomicU64>,
    pub(super) note: Option<String>,
    /// Why the scan stopped early.
    pub(super) failure: Option<Failure>,
}

impl RedisRows {
    pub(crate) fn open(url: &str, args: &RedisArgs, prefix: &str) -> Result<Self, Failure> {
        let password = std::env::var_os("REDISCLI_AUTH").filter(|password| !password.is_empty());
        let url = Url::parse(url, password.map(OsString::into_encoded_bytes)).map_err(|why| {
            Failure::usage(format!("invalid Redis URL: {why}"))
                .advise("write it as redis://[USER@]HOST[:PORT][/DATABASE]")
        })?;
        let mut connection = Connection::open(&url, args)?;
        let found = server::prepare(&mut connection, url.database, args)?;
        Ok(Self {
            connection,
            url,
            args: args.clone(),
            run_id: found.run_id,
            pattern: args.redis_match.as_deref().unwrap_or("*").to_owned(),
            prefix: prefix.to_owned(),
            cursor: Some(b"0".to_vec()),
            budget_bytes: 0,
            budget_bytes_max: usize::MAX,
            skipped: VecDeque::new(),
            measured: VecDeque::new(),
            requested: VecDeque::new(),
            requested_at_ms: 0,
            evicted_before: found.evicted,
            losses: Losses::default(),
            value_bytes_max: VALUE_BYTES_MAX,
            keys: found.keys.filter(|_| args.redis_match.is_none()),
            has_field_ttls: found.has_field_ttls,
            keys_read: Arc::default(),
            note: found.note,
            failure: None,
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        self.keys_read.fetch_add(1, Ordering::Relaxed);
        loop {
            match self.try_next() {
                Ok(next) => return next,
                Err(_) if self.reconnect() => {}
                Err(failure) => {
                    self.failure = Some(failure.advise("fix the cause, and run the import again"));
                    return None;
                }
            }
        }
    }

    /// A server closes the connection if the replies exceed its limit for a client's buffers, which
    /// few users may read. Returns whether the import can continue with half the budget.
    fn reconnect(&mut self) -> bool {
        if !self.connection.is_closed || self.budget_bytes <= server::BUDGET_BYTES_MIN as usize {
            return false;
        }
        let Ok(mut connection) = Connection::open(&self.url, &self.args) else {
            return false;
        };
        let found = server::prepare(&mut connection, self.url.database, &self.args);
        if !found.is_ok_and(|found| found.run_id.is_some() && found.run_id == self.run_id) {
            return false;
        }
        self.connection = connection;
        self.budget_bytes /= 2;
        self.budget_bytes_max = self.budget_bytes;
        self.measured.extend(self.requested.drain(..));
        true
    }

    fn try_next(&mut self) -> Result<Option<Result<Row, Broken>>, Failure> {
        loop {
            if let Some(skipped) = self.skipped.pop_front() {
                return Ok(Some(Err(skipped)));
            } else if !self.requested.is_empty() {
                if let Some(row) = self.receive()? {
                    return Ok(Some(Ok(row)));
                }
            } else if !self.measured.is_empty() {
                self.request();
            } else if let Some(cursor) = self.cursor.take() {
                let losses = self.losses;
                if let Err(failure) = self.read_page(&cursor) {
                    self.cursor = Some(cursor);
                    self.losses = losses;
                    self.skipped.clear();
                    self.measured.clear();
                    return Err(failure);
                }
            } else {
                let evicted = server::evicted(&mut self.connection)?.zip(self.evicted_before);
                self.losses.evicted = evicted.map_or(0, |(now, then)| now.saturating_sub(then));
                return Ok(None);
            }
        }
    }

    fn read_page(&mut self, cursor: &[u8]) -> Result<(), Failure> {
        let budget_bytes = server::budget_bytes(&mut self.connection, self.args.redis_buffer)?;
        self.budget_bytes = budget_bytes.min(self.budget_bytes_max);
        let keys = self.scan(cursor)?;
        self.measure(keys)
    }

    /// The keys of the next page, except those of an invalid length.
    fn scan(&mut self, cursor: &[u8]) -> Result<Vec<Bytes>, Failure> {
        let connection = &mut self.connection;
        let pattern = self.pattern.as_bytes();
        let count = PAGE_KEYS_MAX
            .min(self.budget_bytes / COMMAND_BYTES)
            .to_string();
        connection.queue(&[
            b"SCAN",
            cursor,
            b"MATCH",
            pattern,
            b"COUNT",
            count.as_bytes(),
        ]);
        let page = connection.receive_data(PAGE_BYTES_MAX)?.into_page();
        let (next, keys) = page.map_err(|reply| connection.unexpected("SCAN", &reply))?;
        self.cursor = next;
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

    /// Finds the type and size of each key. Every kind of command costs the server memory at its
    /// first use, so a database of strings gets only `STRLEN`.
    fn measure(&mut self, keys: Vec<Bytes>) -> Result<(), Failure> {
        let mut others = Vec::new();
        for (key, length) in self.ask_each(keys, |key| vec![b"STRLEN", key])? {
            match length.as_count() {
                Some(bytes) if bytes > self.value_bytes_max => self.skip_oversized(key),
                Some(bytes) => self.measured.push_back(Measured {
                    key,
                    shape: Shape::String,
                    bytes,
                }),
                // Without this command, no string could be imported.
                None if length.problem().starts_with("NOPERM")
                    && length.problem().contains("strlen") =>
                {
                    return Err(self.connection.unexpected("STRLEN", &length));
                }
                None => others.push(key),
            }
        }
        let mut hashes = Vec::new();
        let mut sets = Vec::new();
        for (key, name) in self.ask_each(others, |key| vec![b"TYPE", key])? {
            match name {
                Reply::String(name) if name == b"hash" => hashes.push(key),
                Reply::String(name) if name == b"set" => sets.push(key),
                Reply::String(name) if name == b"none" => self.losses.vanished += 1,
                Reply::String(name) if name != b"string" => {
                    let known = OTHER_TYPES.into_iter().find(|one| one.as_bytes() == name);
                    let name = known.unwrap_or("module");
                    self.skip(key, name, format!("{name} values are not supported"));
                }
                reply => self.skip_unreadable(key, &reply),
            }
        }
        self.measure_collections(hashes, Kind::Hash)?;
        self.measure_collections(sets, Kind::Set)
    }

    fn measure_collections(&mut self, keys: Vec<Bytes>, kind: Kind) -> Result<(), Failure> {
        let lengths = self.ask_each(keys.clone(), |key| value::length_command(kind, key))?;
        let usages = self.ask_each(keys, value::usage_command)?;
        for ((key, length), (_, usage)) in lengths.into_iter().zip(usages) {
            match length.as_count() {
                Some(length) => {
                    let measured = Measured::collection(
                        key,
                        kind,
                        length,
                        usage.as_count(),
                        self.budget_bytes,
                    );
                    self.measured.push_back(measured);
                }
                None => self.skip_unreadable(key, &length),
            }
        }
        Ok(())
    }

    /// Sends a command with a short reply for each key.
    fn ask_each(
        &mut self,
        keys: Vec<Bytes>,
        command: impl Fn(&[u8]) -> Vec<&[u8]>,
    ) -> Result<Vec<(Bytes, Reply)>, Failure> {
        let mut replies = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for (index, key) in keys.iter().enumerate() {
            self.connection.queue(&command(key));
            bytes += key.len() + COMMAND_BYTES;
            if bytes >= self.budget_bytes || index + 1 == keys.len() {
                while replies.len() <= index {
                    replies.push(self.connection.receive_for_key(0)?);
                }
                bytes = 0;
            }
        }
        Ok(keys.into_iter().zip(replies).collect())
    }

    fn request(&mut self) {
        let mut bytes = 0;
        while bytes < self.budget_bytes
            && let Some(measured) = self.measured.pop_front()
        {
            bytes = measured.queue(&mut self.connection).saturating_add(bytes);
            self.requested.push_back(measured);
        }
        self.requested_at_ms = u64::try_from(clock::since_epoch().as_millis()).unwrap_or(u64::MAX);
    }

    /// Reads the first requested key. Returns `None` if it is skipped or gone.
    fn receive(&mut self) -> Result<Option<Row>, Failure> {
        let read = self.requested[0].receive(
            &mut self.connection,
            self.value_bytes_max,
            self.requested_at_ms,
        )?;
        let key = self.requested[0].key.clone();
        self.requested.pop_front();
        match read {
            Ok(Some((value, lifetime))) if value.len() <= self.value_bytes_max => {
                return Ok(Some(Row {
                    key: prefixed(&self.prefix, &key),
                    position: Position::Key(key),
                    value,
                    lifetime,
                }));
            }
            Ok(None) => self.losses.vanished += 1,
            Ok(Some(_)) | Err(Reply::TooLarge) => self.skip_oversized(key),
            Err(reply) => self.skip_unreadable(key, &reply),
        }
        Ok(None)
    }

    fn skip_oversized(&mut self, key: Bytes) {
        let why = format!(
            "the value is over the limit of {} bytes",
            self.value_bytes_max
        );
        self.skip(key, "oversized", why);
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
            ..Broken::at(Position::Key(key), why)
        });
    }
}

const OTHER_TYPES: [&str; 3] = ["list", "zset", "stream"];
const PAGE_KEYS_MAX: usize = 512;
const PAGE_BYTES_MAX: usize = 64 << 20;
/// The size of a command and its reply, apart from the key and the value.
const COMMAND_BYTES: usize = 64;
