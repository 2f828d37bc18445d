//! The options of the calls that have a direct path. Durations and times are in milliseconds.

use annulet::facade;
use bytes::Bytes;

/// See [`facade::ReadOptions`].
#[derive(uniffi::Record)]
pub(crate) struct ReadOptions {
    level: Option<String>,
    timeout_ms: Option<f64>,
    stale: bool,
}

/// See [`facade::WriteOptions`].
#[derive(uniffi::Record)]
pub(crate) struct WriteOptions {
    level: Option<String>,
    timeout_ms: Option<f64>,
    ttl_ms: Option<f64>,
    expires_at_ms: Option<f64>,
    context: Option<Vec<u8>>,
}

/// A key and value of a multi-put.
#[derive(uniffi::Record)]
pub(crate) struct Pair {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl ReadOptions {
    pub(crate) fn for_facade(&self) -> facade::ReadOptions<'_> {
        facade::ReadOptions {
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            stale: self.stale,
        }
    }
}

impl WriteOptions {
    pub(crate) fn for_facade(&mut self) -> facade::WriteOptions<'_> {
        facade::WriteOptions {
            keep_ttl: false,
            context: self.context.take().map(Bytes::from),
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
        }
    }
}
