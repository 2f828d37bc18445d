//! The bucket handle and its multi-step operations.

use crate::convert::{Binary, Key, Milliseconds, SaturatingInt, UnixMs, Value};
use crate::errors::py_error;
use crate::operation::{Operation, Work};
use crate::values::{IntoPython, all_bytes};
use crate::watch::Watch;
use annulet::facade::{
    self, Get, IncrementOptions, LockOptions, Put, ReadOptions, ScanOptions, WriteOptions,
};
use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyList;

#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Bucket {
    bucket: facade::Bucket,
}

/// A paged scan of a bucket.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Scan {
    scan: facade::Scan,
}

/// The state of an `update` between its reads and commits.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Update {
    update: facade::Update,
}

/// The steps of a `get_or_compute`.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Fill(facade::Fill);

/// The siblings that `get_merged` has read.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Merging {
    merging: facade::Merging,
}

impl Bucket {
    pub(crate) fn new(bucket: facade::Bucket) -> Self {
        Self { bucket }
    }
}

fn reading(level: Option<&str>, timeout: Option<Milliseconds>) -> ReadOptions<'_> {
    ReadOptions {
        level,
        timeout_ms: timeout.map(|ms| ms.0),
        stale: false,
    }
}

fn writing<'a>(
    level: Option<&'a str>,
    timeout: Option<Milliseconds>,
    ttl: Option<Milliseconds>,
    expires_at: Option<UnixMs>,
) -> WriteOptions<'a> {
    WriteOptions {
        level,
        timeout_ms: timeout.map(|ms| ms.0),
        ttl_ms: ttl.map(|ms| ms.0),
        expires_at_ms: expires_at.map(|at| at.0),
        keep_ttl: false,
        context: None,
    }
}

fn counting(
    ttl: Option<Milliseconds>,
    expires_at: Option<UnixMs>,
    must_exist: bool,
    timeout: Option<Milliseconds>,
) -> IncrementOptions {
    IncrementOptions {
        ttl_ms: ttl.map(|ms| ms.0),
        expires_at_ms: expires_at.map(|at| at.0),
        timeout_ms: timeout.map(|ms| ms.0),
        must_exist,
    }
}

fn all(keys: Vec<Key>) -> Vec<Bytes> {
    keys.into_iter().map(|key| key.0).collect()
}

#[pymethods]
#[expect(
    clippy::too_many_arguments,
    reason = "each is a keyword argument in Python"
)]
impl Bucket {
    fn get(
        &self,
        key: Key,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
        stale: bool,
    ) -> Operation {
        let options = ReadOptions {
            stale,
            ..reading(level, timeout)
        };
        Operation::of(Work::Get(Get::new(&self.bucket, key.0, options)))
    }

    fn begin_merge(
        &self,
        key: Key,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        Operation::new(self.bucket.begin_merge(key.0, reading(level, timeout)))
    }

    fn begin_fill(
        &self,
        key: Key,
        ttl: Option<Milliseconds>,
        locks: Option<String>,
        wait: Option<Milliseconds>,
        level: Option<String>,
        timeout: Option<Milliseconds>,
    ) -> Fill {
        let options = facade::FillOptions {
            ttl_ms: ttl.map(|ms| ms.0),
            locks,
            wait_ms: wait.map(|ms| ms.0),
            level,
            timeout_ms: timeout.map(|ms| ms.0),
        };
        Fill(self.bucket.begin_fill(key.0, options))
    }

    fn exists(
        &self,
        key: Key,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
        stale: bool,
    ) -> Operation {
        let options = ReadOptions {
            stale,
            ..reading(level, timeout)
        };
        Operation::new(self.bucket.exists(key.0, options))
    }

    fn put(
        &self,
        key: Key,
        value: Value,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        context: Option<Binary>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = WriteOptions {
            context: context.map(|context| context.0),
            ..writing(level, timeout, ttl, expires_at)
        };
        Operation::of(Work::Put(Put::new(&self.bucket, key.0, value.0, options)))
    }

    fn delete(
        &self,
        key: Key,
        context: Option<Binary>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = WriteOptions {
            context: context.map(|context| context.0),
            ..writing(level, timeout, None, None)
        };
        Operation::new(self.bucket.delete(key.0, options))
    }

    fn remove(&self, key: Key, level: Option<&str>, timeout: Option<Milliseconds>) -> Operation {
        let options = writing(level, timeout, None, None);
        Operation::new(self.bucket.remove(key.0, options))
    }

    fn delete_prefix(
        &self,
        prefix: Key,
        across_groups: bool,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(level, timeout, None, None);
        Operation::new(self.bucket.delete_prefix(prefix.0, across_groups, options))
    }

    fn delete_group(
        &self,
        group: Key,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(level, timeout, None, None);
        Operation::new(self.bucket.delete_group(group.0, options))
    }

    fn clear(&self, level: Option<&str>, timeout: Option<Milliseconds>) -> Operation {
        Operation::new(self.bucket.clear(writing(level, timeout, None, None)))
    }

    fn increment(
        &self,
        key: Key,
        by: i64,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        must_exist: bool,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = counting(ttl, expires_at, must_exist, timeout);
        Operation::new(self.bucket.increment(key.0, by, options))
    }

    fn increment_detailed(
        &self,
        key: Key,
        by: i64,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        must_exist: bool,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = counting(ttl, expires_at, must_exist, timeout);
        Operation::new(self.bucket.increment_detailed(key.0, by, options))
    }

    fn lock(&self, name: Key, ttl: Milliseconds, timeout: Option<Milliseconds>) -> Operation {
        let timeout_ms = timeout.map(|ms| ms.0);
        crate::lock::acquire(self.bucket.lock(name.0, ttl.0, LockOptions { timeout_ms }))
    }

    fn touch(
        &self,
        key: Key,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(level, timeout, ttl, expires_at);
        Operation::new(self.bucket.touch(key.0, options))
    }

    fn put_if_version(
        &self,
        key: Key,
        value: Value,
        version: String,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        timeout: Option<Milliseconds>,
        keep_ttl: bool,
    ) -> Operation {
        let options = WriteOptions {
            keep_ttl,
            ..writing(None, timeout, ttl, expires_at)
        };
        let put = self.bucket.put_if_version(key.0, value.0, version, options);
        Operation::new(put)
    }

    fn put_if_absent(
        &self,
        key: Key,
        value: Value,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(None, timeout, ttl, expires_at);
        Operation::new(self.bucket.put_if_absent(key.0, value.0, options))
    }

    fn delete_if_version(
        &self,
        key: Key,
        version: String,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(None, timeout, None, None);
        Operation::new(self.bucket.delete_if_version(key.0, version, options))
    }

    fn begin_update(
        &self,
        key: Key,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        timeout: Option<Milliseconds>,
        keep_ttl: bool,
    ) -> Operation {
        let options = WriteOptions {
            keep_ttl,
            ..writing(None, timeout, ttl, expires_at)
        };
        Operation::new(self.bucket.begin_update(key.0, options))
    }

    fn resolve(&self, key: Key, op_id: &str) -> Operation {
        Operation::new(self.bucket.resolve(key.0, facade::op_id(op_id)))
    }

    fn multi_get(
        &self,
        keys: Vec<Key>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
        stale: bool,
    ) -> Operation {
        let options = ReadOptions {
            stale,
            ..reading(level, timeout)
        };
        Operation::new(self.bucket.multi_get::<annulet::Entry>(all(keys), options))
    }

    fn multi_put(
        &self,
        entries: Vec<(Key, Value)>,
        ttl: Option<Milliseconds>,
        expires_at: Option<UnixMs>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let entries = entries.into_iter().map(|(key, value)| (key.0, value.0));
        let options = writing(level, timeout, ttl, expires_at);
        Operation::new(self.bucket.multi_put(entries.collect(), options))
    }

    fn multi_delete(
        &self,
        keys: Vec<Key>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
    ) -> Operation {
        let options = writing(level, timeout, None, None);
        Operation::new(self.bucket.multi_delete(all(keys), options))
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "each is a keyword argument in Python"
    )]
    fn scan(
        &self,
        py: Python<'_>,
        keys_only: bool,
        prefix: Option<Key>,
        page_entries: Option<SaturatingInt>,
        cursor: Option<String>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
        start_after: Option<Key>,
        reverse: bool,
        limit: Option<SaturatingInt>,
    ) -> PyResult<Scan> {
        let options = ScanOptions {
            keys_only,
            prefix: prefix.map(|prefix| prefix.0),
            start_after: start_after.map(|key| key.0),
            reverse,
            limit: limit.map(|limit| limit.0),
            page_entries: page_entries.map(|entries| entries.0),
            cursor,
            level,
            timeout_ms: timeout.map(|ms| ms.0),
        };
        let scan = self
            .bucket
            .scan(options)
            .map_err(|error| py_error(py, &error))?;
        Ok(Scan { scan })
    }

    fn cached(&self, py: Python<'_>, max_stale: Milliseconds, max_bytes: f64) -> PyResult<Self> {
        let cached = self.bucket.cached(max_stale.0, max_bytes);
        cached.map(Self::new).map_err(|error| py_error(py, &error))
    }

    fn find(&self) -> Operation {
        Operation::new(facade::find_bucket(&self.bucket))
    }

    fn check_prefix(&self, py: Python<'_>, prefix: &str) -> PyResult<()> {
        facade::check_prefix(&self.bucket, prefix).map_err(|error| py_error(py, &error))
    }

    fn origin(&self) -> Option<(String, String, u16)> {
        let origin = facade::Origin::of_bucket(&self.bucket)?;
        Some((origin.cluster, origin.host, origin.port))
    }

    fn watch(&self, py: Python<'_>, key: Key, level: Option<&str>) -> PyResult<Watch> {
        let watch = self.bucket.watch(&key.0, facade::WatchOptions { level });
        watch.map(Watch).map_err(|error| py_error(py, &error))
    }
}

#[pymethods]
impl Scan {
    fn leave(&self) {
        self.scan.leave();
    }

    fn next_page(&self, seen: u64) -> Operation {
        Operation::new(self.scan.next_page(seen))
    }
}

#[pymethods]
impl Update {
    fn value(&self) -> Operation {
        Operation::new(self.update.value())
    }

    fn commit(&self, value: Option<Value>) -> Operation {
        Operation::new(self.update.commit(value.map(|value| value.0)))
    }
}

impl IntoPython for facade::Update {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Update { update: self }.into_bound_py_any(py)
    }
}

#[pymethods]
impl Fill {
    fn hit<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.0.hit().into_python(py)
    }

    fn value(&self) -> Operation {
        Operation::new(self.0.value())
    }

    fn commit(&self, value: Value) -> Operation {
        Operation::new(self.0.commit(value.0))
    }

    fn leave(&self) {
        self.0.leave();
    }
}

#[pymethods]
impl Merging {
    /// The siblings to merge, or `None` if no merge is needed.
    fn unmerged<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyList>>> {
        let values = self.merging.unmerged();
        let list = |values: Vec<Bytes>| PyList::new(py, all_bytes(py, &values)?);
        values.map(list).transpose()
    }

    /// Returns the entry, with `merged` as its value if a merge was needed.
    fn finish<'py>(&self, py: Python<'py>, merged: Option<Value>) -> PyResult<Bound<'py, PyAny>> {
        let finished = self.merging.finish(merged.map(|value| value.0));
        finished
            .map_err(|error| py_error(py, &error))?
            .into_python(py)
    }
}

impl IntoPython for facade::Merging {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Merging { merging: self }.into_bound_py_any(py)
    }
}
