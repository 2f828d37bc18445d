//! Options from Swift, with names as strings, and durations and times in milliseconds.

use annulet::facade;
use bytes::Bytes;
use std::collections::HashMap;

/// See [`facade::ConnectOptions`].
#[derive(uniffi::Record)]
pub(crate) struct ConnectOptions {
    profile: Option<String>,
    timeout_ms: Option<f64>,
    level: Option<String>,
    zone: Option<String>,
    region: Option<String>,
    connections_max: Option<i64>,
    idle_after_ms: Option<f64>,
    check_one_in: Option<i64>,
    url: Option<String>,
    seeds: Option<Vec<String>>,
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    address_map: Option<HashMap<String, String>>,
    is_lazy: bool,
    connect_timeout_ms: Option<f64>,
    circuit_breaker: bool,
    failover: bool,
}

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
    keep_ttl: bool,
}

/// See [`facade::ScanOptions`].
#[derive(uniffi::Record)]
pub(crate) struct ScanOptions {
    keys_only: bool,
    page_entries: Option<i64>,
    cursor: Option<String>,
    level: Option<String>,
    timeout_ms: Option<f64>,
    prefix: Option<Vec<u8>>,
    start_after: Option<Vec<u8>>,
    reverse: bool,
    limit: Option<i64>,
}

/// See [`facade::IncrementOptions`].
#[derive(uniffi::Record)]
pub(crate) struct IncrementOptions {
    ttl_ms: Option<f64>,
    expires_at_ms: Option<f64>,
    timeout_ms: Option<f64>,
    must_exist: bool,
}

impl From<IncrementOptions> for facade::IncrementOptions {
    fn from(options: IncrementOptions) -> Self {
        Self {
            ttl_ms: options.ttl_ms,
            expires_at_ms: options.expires_at_ms,
            timeout_ms: options.timeout_ms,
            must_exist: options.must_exist,
        }
    }
}

/// See [`facade::FillOptions`].
#[derive(uniffi::Record)]
pub(crate) struct FillOptions {
    ttl_ms: Option<f64>,
    locks: Option<String>,
    wait_ms: Option<f64>,
    level: Option<String>,
    timeout_ms: Option<f64>,
}

impl From<FillOptions> for facade::FillOptions {
    fn from(options: FillOptions) -> Self {
        Self {
            ttl_ms: options.ttl_ms,
            locks: options.locks,
            wait_ms: options.wait_ms,
            level: options.level,
            timeout_ms: options.timeout_ms,
        }
    }
}

/// See [`facade::BucketOptions`].
#[derive(uniffi::Record)]
pub(crate) struct BucketOptions {
    mode: Option<String>,
    replicas: Option<i64>,
    durability: Option<String>,
    read_level: Option<String>,
    write_level: Option<String>,
    ttl_ms: Option<f64>,
    merge: Option<String>,
    grace_ms: Option<f64>,
    max_bytes: Option<f64>,
    evict: Option<bool>,
    cache: Option<f64>,
    regions: Option<Vec<String>>,
    if_absent: bool,
    group_by: Option<String>,
    group_max_bytes: Option<f64>,
}

/// See [`facade::BucketChanges`].
#[derive(uniffi::Record)]
pub(crate) struct BucketChanges {
    read_level: Option<String>,
    write_level: Option<String>,
    ttl_ms: Option<f64>,
    grace_ms: Option<f64>,
    max_bytes: Option<f64>,
    evict: Option<bool>,
    regions: Option<Vec<String>>,
    group_by: Option<String>,
    group_max_bytes: Option<f64>,
}

/// See [`facade::BucketMoveOptions`].
#[derive(uniffi::Record)]
pub(crate) struct BucketMoveOptions {
    replicas: Option<i64>,
    regions: Option<Vec<String>>,
}

/// A key and value of a multi-put.
#[derive(uniffi::Record)]
pub(crate) struct Pair {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl From<ConnectOptions> for facade::ConnectOptions {
    fn from(options: ConnectOptions) -> Self {
        Self {
            profile: options.profile.map(Into::into),
            timeout_ms: options.timeout_ms,
            level: options.level,
            zone: options.zone,
            region: options.region,
            connections_max: options.connections_max,
            idle_after_ms: options.idle_after_ms,
            check_one_in: options.check_one_in,
            circuit_breaker: options.circuit_breaker,
            failover: options.failover,
            url: options.url,
            seeds: options.seeds,
            ca: options.ca,
            cert: options.cert,
            key: options.key,
            address_map: options.address_map.map(Vec::from_iter),
            lazy: options.is_lazy,
            connect_timeout_ms: options.connect_timeout_ms,
        }
    }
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
            keep_ttl: self.keep_ttl,
            context: self.context.take().map(Bytes::from),
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
        }
    }
}

impl ScanOptions {
    pub(crate) fn for_facade(&mut self) -> facade::ScanOptions<'_> {
        facade::ScanOptions {
            cursor: self.cursor.take(),
            keys_only: self.keys_only,
            page_entries: self.page_entries,
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            prefix: self.prefix.take().map(Bytes::from),
            start_after: self.start_after.take().map(Bytes::from),
            reverse: self.reverse,
            limit: self.limit,
        }
    }
}

impl From<BucketOptions> for facade::BucketOptions {
    fn from(options: BucketOptions) -> Self {
        Self {
            mode: options.mode,
            replicas: options.replicas,
            durability: options.durability,
            read_level: options.read_level,
            write_level: options.write_level,
            ttl_ms: options.ttl_ms,
            merge: options.merge,
            grace_ms: options.grace_ms,
            max_bytes: options.max_bytes,
            evict: options.evict,
            regions: options.regions,
            group_by: options.group_by,
            group_max_bytes: options.group_max_bytes,
            cache: options.cache,
            if_absent: options.if_absent,
        }
    }
}

impl From<BucketChanges> for facade::BucketChanges {
    fn from(options: BucketChanges) -> Self {
        Self {
            read_level: options.read_level,
            write_level: options.write_level,
            ttl_ms: options.ttl_ms,
            grace_ms: options.grace_ms,
            max_bytes: options.max_bytes,
            evict: options.evict,
            regions: options.regions,
            group_by: options.group_by,
            group_max_bytes: options.group_max_bytes,
        }
    }
}

impl From<BucketMoveOptions> for facade::BucketMoveOptions {
    fn from(options: BucketMoveOptions) -> Self {
        Self {
            replicas: options.replicas,
            regions: options.regions,
        }
    }
}
