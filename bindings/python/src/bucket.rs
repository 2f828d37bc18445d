//! The bucket handle and its multi-step operations.

use crate::convert::{Binary, Key, Milliseconds, UnixMs, Value};
use crate::errors::py_error;
use crate::operation::{Operation, Work};
use crate::request::{Named, filled};
use crate::values::{IntoPython, all_bytes};
use crate::watch::Watch;
use annulet::facade::{self, Get, Put, ReadOptions, WriteOptions};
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

fn reading(level: Option<&str>, timeout: Option<Milliseconds>, stale: bool) -> ReadOptions<'_> {
    ReadOptions {
        level,
        timeout_ms: timeout.map(|ms| ms.0),
        stale,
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
        let options = reading(level, timeout, stale);
        Operation::of(Work::Get(Get::new(&self.bucket, key.0, options)))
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

    fn multi_get(
        &self,
        keys: Vec<Key>,
        level: Option<&str>,
        timeout: Option<Milliseconds>,
        stale: bool,
    ) -> Operation {
        let options = reading(level, timeout, stale);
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

    #[pyo3(signature = (name, arguments, /, **options))]
    fn call<'py>(
        &self,
        name: String,
        arguments: Option<&Named<'py>>,
        options: Option<&Named<'py>>,
    ) -> PyResult<Operation> {
        let is_lock = name == "lock";
        let work = self.bucket.call(name, filled(arguments, options)?);
        Ok(if is_lock {
            crate::lock::acquire(work)
        } else {
            Operation::new(work)
        })
    }

    #[pyo3(signature = (arguments, /, **options))]
    fn begin_fill<'py>(
        &self,
        arguments: Option<&Named<'py>>,
        options: Option<&Named<'py>>,
    ) -> PyResult<Fill> {
        Ok(Fill(self.bucket.begin_fill(filled(arguments, options)?)))
    }

    #[pyo3(signature = (**options))]
    fn scan(&self, py: Python<'_>, options: Option<&Named<'_>>) -> PyResult<Scan> {
        let scan = self.bucket.scan(filled(None, options)?);
        let scan = scan.map_err(|error| py_error(py, &error))?;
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
