//! What Python gets: entries, and what became of writes. Each class is pickled as a call of its
//! constructor, so a new field needs a default there for older pickles to load.

use crate::errors::exception;
use annulet::facade;
use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyList};

/// A result that Python can be shown.
pub(crate) trait Show: Send + 'static {
    /// As a value of Python.
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>>;
}

/// A value that was found.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct Entry {
    value: Py<PyBytes>,
    siblings: Py<PyList>,
    is_merged: bool,
    context: Py<PyBytes>,
    version: String,
    /// In seconds since the Unix epoch.
    expires_at: Option<f64>,
}

/// A write that was done.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct Written {
    version: String,
    superseded: bool,
    context: Option<Py<PyBytes>>,
    siblings: usize,
}

/// A key that a scan found.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct ScanEntry {
    key: Py<PyBytes>,
    value: Option<Py<PyBytes>>,
    siblings: Vec<Py<PyBytes>>,
    is_merged: bool,
    version: String,
    expires_at: Option<f64>,
}

/// A counter after an increment.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct Count {
    value: i64,
    /// In seconds since the Unix epoch.
    expires_at: Option<f64>,
}

/// A bucket of a cluster.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct BucketPolicy {
    name: String,
    mode: String,
    replicas: u8,
    durability: String,
    read_level: String,
    write_level: String,
    /// In seconds.
    ttl: Option<f64>,
    merge: Option<String>,
    /// In seconds.
    grace: f64,
    max_bytes: Option<u64>,
    evict: bool,
    regions: Vec<String>,
}

/// For fewer bytes there is memory, or there is none for anything.
const LONG: usize = 4 << 10;

/// As `bytes` of Python.
pub(crate) fn bytes(py: Python<'_>, bytes: &[u8]) -> PyResult<Py<PyBytes>> {
    // PyO3 panics here where there is no memory. The other way raises, and writes everything twice.
    if bytes.len() < LONG {
        return Ok(PyBytes::new(py, bytes).unbind());
    }
    let made = PyBytes::new_with(py, bytes.len(), |made| {
        made.copy_from_slice(bytes);
        Ok(())
    })?;
    Ok(made.unbind())
}

/// The same of several.
pub(crate) fn all_bytes(py: Python<'_>, all: &[Bytes]) -> PyResult<Vec<Py<PyBytes>>> {
    all.iter().map(|one| bytes(py, one)).collect()
}

/// The module that decodes text and JSON.
fn codec(py: Python<'_>) -> PyResult<&Bound<'_, PyModule>> {
    static CODEC: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    let codec = CODEC.get_or_try_init(py, || py.import("annulet._codec").map(Bound::unbind))?;
    Ok(codec.bind(py))
}

fn seconds(ms: Option<u64>) -> Option<f64> {
    ms.map(|ms| ms as f64 / 1e3)
}

/// As Python writes bytes, but not megabytes of them.
fn shortened(py: Python<'_>, bytes: &Py<PyBytes>) -> PyResult<String> {
    const SHOWN: usize = 64;
    let bytes = bytes.bind(py).as_bytes();
    match bytes.len() {
        0..=SHOWN => PyBytes::new(py, bytes).repr().map(|repr| repr.to_string()),
        length => {
            let beginning = PyBytes::new(py, &bytes[..SHOWN]).repr()?;
            Ok(format!("{beginning}... ({length} bytes)"))
        }
    }
}

#[pymethods]
impl Entry {
    #[new]
    fn new(
        value: Py<PyBytes>,
        siblings: Py<PyList>,
        is_merged: bool,
        context: Py<PyBytes>,
        version: String,
        expires_at: Option<f64>,
    ) -> Self {
        Self {
            value,
            siblings,
            is_merged,
            context,
            version,
            expires_at,
        }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (
            &this.value,
            &this.siblings,
            this.is_merged,
            &this.context,
            &this.version,
            this.expires_at,
        );
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        codec(py)?.call_method1(intern!(py, "decode_text"), (&self.value,))
    }

    fn json<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        codec(py)?.call_method1(intern!(py, "decode_json"), (&self.value,))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let value = shortened(py, &self.value)?;
        let siblings = self.siblings.bind(py).len();
        let version = &self.version;
        Ok(format!(
            "Entry(value={value}, version='{version}', siblings={siblings})"
        ))
    }
}

#[pymethods]
impl Written {
    #[new]
    fn new(
        version: String,
        superseded: bool,
        context: Option<Py<PyBytes>>,
        siblings: usize,
    ) -> Self {
        Self {
            version,
            superseded,
            context,
            siblings,
        }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (&this.version, this.superseded, &this.context, this.siblings);
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn __repr__(&self) -> String {
        let superseded = if self.superseded { "True" } else { "False" };
        format!(
            "Written(version='{}', superseded={superseded})",
            self.version
        )
    }
}

#[pymethods]
impl ScanEntry {
    #[new]
    fn new(
        key: Py<PyBytes>,
        value: Option<Py<PyBytes>>,
        siblings: Vec<Py<PyBytes>>,
        is_merged: bool,
        version: String,
        expires_at: Option<f64>,
    ) -> Self {
        Self {
            key,
            value,
            siblings,
            is_merged,
            version,
            expires_at,
        }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (
            &this.key,
            &this.value,
            &this.siblings,
            this.is_merged,
            &this.version,
            this.expires_at,
        );
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        codec(py)?.call_method1(intern!(py, "decode_text"), (&self.value,))
    }

    fn json<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        codec(py)?.call_method1(intern!(py, "decode_json"), (&self.value,))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let key = shortened(py, &self.key)?;
        Ok(format!("ScanEntry(key={key}, version='{}')", self.version))
    }
}

#[pymethods]
impl Count {
    #[new]
    fn new(value: i64, expires_at: Option<f64>) -> Self {
        Self { value, expires_at }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (this.value, this.expires_at);
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let expires_at = self.expires_at.into_bound_py_any(py)?;
        Ok(format!(
            "Count(value={}, expires_at={expires_at})",
            self.value
        ))
    }
}

#[pymethods]
impl BucketPolicy {
    #[new]
    #[pyo3(signature = (
        name, mode, replicas, durability, read_level, write_level, ttl, merge, grace,
        max_bytes = None, evict = false, regions = None,
    ))]
    #[expect(clippy::too_many_arguments, reason = "one for each field")]
    fn new(
        name: String,
        mode: String,
        replicas: u8,
        durability: String,
        read_level: String,
        write_level: String,
        ttl: Option<f64>,
        merge: Option<String>,
        grace: f64,
        max_bytes: Option<u64>,
        evict: bool,
        regions: Option<Vec<String>>,
    ) -> Self {
        Self {
            name,
            mode,
            replicas,
            durability,
            read_level,
            write_level,
            ttl,
            merge,
            grace,
            max_bytes,
            evict,
            regions: regions.unwrap_or_default(),
        }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (
            &this.name,
            &this.mode,
            this.replicas,
            &this.durability,
            &this.read_level,
            &this.write_level,
            this.ttl,
            &this.merge,
            this.grace,
            this.max_bytes,
            this.evict,
            &this.regions,
        );
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn __repr__(&self) -> String {
        let Self { name, mode, .. } = self;
        format!(
            "BucketPolicy(name='{name}', mode='{mode}', replicas={})",
            self.replicas
        )
    }
}

impl Show for annulet::Entry {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let value = bytes(py, &self.value)?;
        // Nearly always there is one, and it is the value.
        let one = self.siblings.len() == 1 && self.siblings.first() == Some(&self.value);
        let siblings = match one {
            true => PyList::new(py, [&value])?,
            false => PyList::new(py, all_bytes(py, &self.siblings)?)?,
        };
        let entry = Entry {
            value,
            siblings: siblings.unbind(),
            is_merged: self.is_merged,
            context: bytes(py, &self.context.to_bytes())?,
            version: self.version,
            expires_at: seconds(self.expires_at_ms),
        };
        entry.into_bound_py_any(py)
    }
}

impl Show for annulet::Written {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let context = self.context.map(|context| bytes(py, &context.to_bytes()));
        let written = Written {
            version: self.version,
            superseded: self.superseded,
            context: context.transpose()?,
            siblings: self.siblings,
        };
        written.into_bound_py_any(py)
    }
}

impl Show for facade::NumberedPage {
    /// Its number, its entries or `None`, and where the next one begins.
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let entry = |entry: annulet::ScanEntry| -> PyResult<ScanEntry> {
            let value = entry.value.map(|value| bytes(py, &value));
            Ok(ScanEntry {
                key: bytes(py, &entry.key)?,
                value: value.transpose()?,
                siblings: all_bytes(py, &entry.siblings)?,
                is_merged: entry.is_merged,
                version: entry.version,
                expires_at: seconds(entry.expires_at_ms),
            })
        };
        let Some(page) = self.page else {
            return (self.number, py.None(), py.None()).into_bound_py_any(py);
        };
        let entries = page.entries.into_iter().map(entry);
        let entries = entries.collect::<PyResult<Vec<_>>>()?;
        (self.number, entries, page.cursor).into_bound_py_any(py)
    }
}

impl Show for facade::BucketPolicy {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let policy = BucketPolicy {
            name: self.name,
            mode: self.mode,
            replicas: self.replicas,
            durability: self.durability,
            read_level: self.read_level,
            write_level: self.write_level,
            ttl: seconds(self.ttl_ms),
            merge: self.merge,
            grace: self.grace_ms as f64 / 1e3,
            max_bytes: self.max_bytes,
            evict: self.evict,
            regions: self.regions,
        };
        policy.into_bound_py_any(py)
    }
}

impl Show for facade::Count {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Count::new(self.value, seconds(self.expires_at_ms)).into_bound_py_any(py)
    }
}

impl Show for facade::Committed {
    /// Whether it is done, and what was written.
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Self::Done(written) => (true, written.show(py)?).into_bound_py_any(py),
            Self::Again => (false, py.None()).into_bound_py_any(py),
        }
    }
}

impl Show for annulet::Resolved {
    /// What became of it, and the version if it was applied.
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let shown = match self {
            Self::Applied { version } => ("applied", Some(version)),
            Self::NotApplied => ("not_applied", None),
            Self::Forgotten => ("forgotten", None),
        };
        shown.into_bound_py_any(py)
    }
}

impl Show for Bytes {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(bytes(py, &self)?.into_bound(py).into_any())
    }
}

impl Show for bool {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl Show for i64 {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl Show for u64 {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl Show for () {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(py.None().into_bound(py))
    }
}

impl<T: Show> Show for Option<T> {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Some(shown) => shown.show(py),
            None => ().show(py),
        }
    }
}

impl<T: Show> Show for Vec<T> {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let list = PyList::empty(py);
        for one in self {
            list.append(one.show(py)?)?;
        }
        Ok(list.into_any())
    }
}

/// One of several results: its error stands in its place, and is not raised.
impl<T: Show> Show for annulet::Result<T> {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Ok(shown) => shown.show(py),
            Err(error) => exception(py, &error),
        }
    }
}
