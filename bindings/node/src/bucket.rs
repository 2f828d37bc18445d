//! The bucket handle and its multi-step operations.

use crate::port::Port;
use crate::request::filled;
use crate::result_buffer::ResultBuffer;
use crate::values::{Encode, encoded};
use annulet::facade::{self, Get, Put, RawEntry, ReadOptions, WriteOptions};
use bytes::Bytes;
use napi::bindgen_prelude::*;
use napi_derive::napi;

#[napi]
pub struct Bucket {
    bucket: facade::Bucket,
    port: Port,
}

/// A paged scan of a bucket.
#[napi]
pub struct Scan {
    scan: facade::Scan,
}

/// The state of an `update` between its reads and commits.
#[napi]
pub struct Update {
    update: facade::Update,
}

/// The steps of a `getOrCompute`.
#[napi]
pub struct Fill {
    fill: facade::Fill,
}

/// The siblings that `getMerged` has read.
#[napi]
pub struct Merging {
    merging: facade::Merging,
}

impl Bucket {
    pub(crate) fn new(bucket: facade::Bucket, port: &Port) -> Self {
        let port = port.clone();
        Self { bucket, port }
    }

    fn begin_get(&self, id: u32, key: Bytes, options: ReadOptions<'_>) {
        let get = Get::new(&self.bucket, key, options);
        self.port
            .begin_with(id, |caller| get.begin(|got| caller.complete(got)));
    }
}

/// A key argument. Reading a string here is cheaper than converting it to a buffer in JavaScript.
type Key<'a> = Either<String, &'a [u8]>;

pub(crate) fn bytes_of(key: Key<'_>) -> Bytes {
    match key {
        Either::A(text) => copied(text.as_bytes()),
        Either::B(bytes) => copied(bytes),
    }
}

pub(crate) fn copied(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Splits the length-prefixed items that `given.cjs` packs.
fn pieces(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = packed.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        let (piece, rest) = rest.split_at(length.min(rest.len()));
        packed = rest;
        Some(piece)
    })
}

/// Copies each packed item into its own allocation.
pub(crate) fn unpacked(packed: &[u8]) -> Vec<Bytes> {
    pieces(packed).map(copied).collect()
}

/// Unpacks the keys of reads. A small batch shares one allocation, which pins no memory because
/// code that retains a key copies it.
fn unpacked_keys(packed: &[u8]) -> Vec<Bytes> {
    const SHARED_MAX: usize = 16 << 10;
    if packed.len() > SHARED_MAX {
        return unpacked(packed);
    }
    let all = copied(packed);
    let mut keys = Vec::with_capacity(pieces(packed).count());
    keys.extend(pieces(&all).map(|key| all.slice_ref(key)));
    keys
}

fn writing<'a>(
    level: Option<&'a String>,
    timeout_ms: Option<f64>,
    ttl_ms: Option<f64>,
    expires_at_ms: Option<f64>,
) -> WriteOptions<'a> {
    WriteOptions {
        level: level.map(String::as_str),
        timeout_ms,
        ttl_ms,
        expires_at_ms,
        keep_ttl: false,
        context: None,
    }
}

fn reading(level: Option<&String>, timeout_ms: Option<f64>, stale: bool) -> ReadOptions<'_> {
    ReadOptions {
        level: level.map(String::as_str),
        timeout_ms,
        stale,
    }
}

#[napi]
#[expect(clippy::too_many_arguments, reason = "each is an option in JavaScript")]
impl Bucket {
    #[napi]
    pub fn get(
        &self,
        id: u32,
        key: Key<'_>,
        level: Option<String>,
        timeout_ms: Option<f64>,
        stale: bool,
    ) {
        let options = reading(level.as_ref(), timeout_ms, stale);
        self.begin_get(id, bytes_of(key), options);
    }

    /// Starts a get for each packed key, with the id at the same index.
    #[napi]
    pub fn get_each(
        &self,
        ids: &[u32],
        keys: &[u8],
        level: Option<String>,
        timeout_ms: Option<f64>,
        stale: bool,
    ) {
        for (id, key) in ids.iter().zip(unpacked_keys(keys)) {
            self.begin_get(*id, key, reading(level.as_ref(), timeout_ms, stale));
        }
    }

    #[napi]
    pub fn put(
        &self,
        id: u32,
        key: Key<'_>,
        value: &[u8],
        ttl_ms: Option<f64>,
        expires_at_ms: Option<f64>,
        context: Option<&[u8]>,
        level: Option<String>,
        timeout_ms: Option<f64>,
    ) {
        let options = WriteOptions {
            context: context.map(copied),
            ..writing(level.as_ref(), timeout_ms, ttl_ms, expires_at_ms)
        };
        let put = Put::new(&self.bucket, bytes_of(key), copied(value), options);
        self.port
            .begin_with(id, |caller| put.begin(|done| caller.complete(done)));
    }

    #[napi]
    pub fn multi_get(
        &self,
        id: u32,
        keys: &[u8],
        level: Option<String>,
        timeout_ms: Option<f64>,
        stale: bool,
    ) {
        let options = reading(level.as_ref(), timeout_ms, stale);
        let get = self
            .bucket
            .multi_get::<RawEntry>(unpacked_keys(keys), options);
        self.port.begin(id, get);
    }

    /// The packed items alternate between keys and values.
    #[napi]
    pub fn multi_put(
        &self,
        id: u32,
        entries: &[u8],
        ttl_ms: Option<f64>,
        expires_at_ms: Option<f64>,
        level: Option<String>,
        timeout_ms: Option<f64>,
    ) {
        let options = writing(level.as_ref(), timeout_ms, ttl_ms, expires_at_ms);
        let pieces = unpacked(entries);
        let pairs = pieces.as_chunks::<2>().0.iter();
        let entries = pairs.map(|pair| (pair[0].clone(), pair[1].clone()));
        self.port
            .begin(id, self.bucket.multi_put(entries.collect(), options));
    }

    #[napi]
    pub fn multi_delete(
        &self,
        id: u32,
        keys: &[u8],
        level: Option<String>,
        timeout_ms: Option<f64>,
    ) {
        let options = writing(level.as_ref(), timeout_ms, None, None);
        self.port
            .begin(id, self.bucket.multi_delete(unpacked(keys), options));
    }

    #[napi]
    pub fn call(&self, id: u32, name: String, request: Array<'_>) -> Result<()> {
        let work = self.bucket.call(name, filled(request)?);
        self.port.begin(id, work);
        Ok(())
    }

    #[napi]
    pub fn begin_fill(&self, request: Array<'_>) -> Result<Fill> {
        let fill = self.bucket.begin_fill(filled(request)?);
        Ok(Fill { fill })
    }

    #[napi]
    pub fn scan<'env>(&self, env: &'env Env, request: Array<'_>) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.bucket.scan(filled(request)?))
    }

    #[napi]
    pub fn cached<'env>(
        &self,
        env: &'env Env,
        max_stale_ms: f64,
        max_bytes: f64,
    ) -> Result<Vec<Unknown<'env>>> {
        let cached = self.bucket.cached(max_stale_ms, max_bytes);
        encoded(env, cached.map(|bucket| Self::new(bucket, &self.port)))
    }

    /// The result of a get if the near cache has it, else `null`.
    #[napi]
    pub fn hit<'env>(
        &self,
        env: &'env Env,
        key: Key<'_>,
        level: Option<String>,
        timeout_ms: Option<f64>,
        stale: bool,
    ) -> Result<Option<Vec<Unknown<'env>>>> {
        let options = reading(level.as_ref(), timeout_ms, stale);
        let hit = Get::new(&self.bucket, bytes_of(key), options).hit();
        hit.map(|entry| encoded(env, entry)).transpose()
    }

    /// The cluster's name, and the host and port of the first seed.
    #[napi]
    pub fn origin(&self) -> Option<(String, String, u32)> {
        let origin = facade::Origin::of_bucket(&self.bucket)?;
        Some((origin.cluster, origin.host, origin.port.into()))
    }

    #[napi]
    pub fn watch<'env>(
        &self,
        env: &'env Env,
        key: Key<'_>,
        level: Option<String>,
    ) -> Result<Vec<Unknown<'env>>> {
        let level = level.as_deref();
        let options = facade::WatchOptions { level };
        encoded(env, self.bucket.watch(&bytes_of(key), options))
    }
}

impl Encode for Bucket {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(self);
    }
}

impl Encode for facade::Scan {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Scan { scan: self });
    }
}

impl Encode for facade::Update {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Update { update: self });
    }
}

impl Encode for facade::Merging {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Merging { merging: self });
    }
}

#[napi]
impl Scan {
    #[napi]
    pub fn leave(&self) {
        self.scan.leave();
    }

    #[napi]
    pub fn next_page(&self, port: &Port, id: u32, seen: u32) {
        port.begin(id, self.scan.next_page(seen.into()));
    }
}

#[napi]
impl Update {
    #[napi]
    pub fn value(&self, port: &Port, id: u32) {
        port.begin(id, self.update.value());
    }

    #[napi]
    pub fn commit(&self, port: &Port, id: u32, value: Option<&[u8]>) {
        port.begin(id, self.update.commit(value.map(copied)));
    }
}

#[napi]
impl Fill {
    #[napi]
    pub fn hit<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.fill.hit())
    }

    #[napi]
    pub fn value(&self, port: &Port, id: u32) {
        port.begin(id, self.fill.value());
    }

    #[napi]
    pub fn commit(&self, port: &Port, id: u32, value: &[u8]) {
        port.begin(id, self.fill.commit(copied(value)));
    }

    #[napi]
    pub fn leave(&self) {
        self.fill.leave();
    }
}

#[napi]
impl Merging {
    /// The siblings to merge, or `null` if no merge is needed.
    #[napi]
    pub fn unmerged<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.merging.unmerged())
    }

    /// Returns the entry, with `merged` as its value if a merge was needed.
    #[napi]
    pub fn finish<'env>(
        &self,
        env: &'env Env,
        merged: Option<&[u8]>,
    ) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.merging.finish(merged.map(copied)))
    }
}
