//! Converts results to Python objects. Each class is pickled as a call of its constructor, so a new
//! field needs a default there for older pickles to load.
//!
//! The classes' doc comments are the Python docstrings, which `tools/sync_stub.py` copies into the
//! stubs.

use crate::errors::{exception, py_error};
use crate::interpreter::call_method;
use annulet::facade;
use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyList};

/// A result that can be converted to a Python object.
pub(crate) trait IntoPython: Send + 'static {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>>;
}

/// The value of a key, with its version and expiry time.
#[pyclass(frozen, module = "annulet")]
pub(crate) struct Entry {
    value: Py<PyBytes>,
    /// All concurrent values, in the same order for every reader. Without a conflict there
    /// is one.
    #[pyo3(get)]
    siblings: Py<PyList>,
    /// Whether there is a `value`: the key has only one, or its siblings were merged.
    #[pyo3(get)]
    is_merged: bool,
    /// In a `siblings` bucket, pass this to the next write of the key to replace the values
    /// that were read. Empty in other buckets.
    #[pyo3(get)]
    context: Py<PyBytes>,
    /// An opaque version, for `put_if_version` and `delete_if_version`. Two reads with the
    /// same version return the same value.
    #[pyo3(get)]
    version: String,
    /// The expiry time in Unix seconds, or `None` if the value never expires.
    #[pyo3(get)]
    expires_at: Option<f64>,
}

/// The result of a successful write.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct Written {
    /// The opaque version that was written. Empty for a delete in a `siblings` bucket.
    version: String,
    /// Whether a newer version already existed, which readers see instead. This happens when
    /// two clients write a key concurrently, or their clocks differ.
    superseded: bool,
    /// In a `siblings` bucket, the context for the next write of the key. `None` if the key
    /// has other siblings: read it first.
    context: Option<Py<PyBytes>>,
    /// In a `siblings` bucket, the number of siblings after the write.
    siblings: usize,
}

/// A key and its value, from `Bucket.scan_entries`.
#[pyclass(frozen, module = "annulet")]
pub(crate) struct ScanEntry {
    /// The key.
    #[pyo3(get)]
    key: Py<PyBytes>,
    value: Option<Py<PyBytes>>,
    /// All concurrent values, as in `Entry`.
    #[pyo3(get)]
    siblings: Vec<Py<PyBytes>>,
    /// Whether there is a `value`, as in `Entry`.
    #[pyo3(get)]
    is_merged: bool,
    /// The opaque version of the value.
    #[pyo3(get)]
    version: String,
    /// The expiry time in Unix seconds, or `None` if the value never expires.
    #[pyo3(get)]
    expires_at: Option<f64>,
}

/// A counter after an increment.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct Count {
    /// The new value.
    value: i64,
    /// The expiry time in Unix seconds, or `None` if the counter never expires.
    expires_at: Option<f64>,
}

/// The settings of a bucket.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct BucketPolicy {
    /// The bucket's name.
    name: String,
    /// How concurrent writes are handled: `lww`, `siblings` or `strong`.
    mode: String,
    /// The replication factor in each region.
    replicas: u8,
    /// When a write is acknowledged: after its fsync (`group`), or up to 10 ms before it
    /// (`async`).
    durability: String,
    /// The default consistency level of reads.
    read_level: String,
    /// The default consistency level of writes.
    write_level: String,
    /// The default TTL in seconds, or `None` if values do not expire by default.
    ttl: Option<f64>,
    /// The built-in merge that reads apply to siblings: `union`, `max`, `counter` or `lww`.
    /// `None` if the application merges them.
    merge: Option<String>,
    /// How many seconds tombstones and expired records are kept before they are purged.
    grace: f64,
    /// The limit on the keys and values in one copy of the bucket, if there is one.
    max_bytes: Option<u64>,
    /// Whether the bucket evicts values at `max_bytes`. Otherwise the limit is a quota.
    evict: bool,
    /// The home regions. Empty if the bucket is stored in every region.
    regions: Vec<String>,
    /// The separator of the bucket's key groups, or `None` if it has none.
    group_by: Option<String>,
    /// The limit on the keys and values in one copy of a group, if the bucket has groups.
    group_max_bytes: Option<u64>,
}

/// The progress of a bucket's move, or of the erasure of the deleted buckets.
#[pyclass(frozen, get_all, module = "annulet")]
pub(crate) struct BucketMoveStatus {
    /// The bucket's name, or `None` for the erasure of the deleted buckets.
    bucket: Option<String>,
    /// `copying`, `draining`, `erasing`, or `done` if nothing is in progress.
    phase: String,
    /// Whether the move was cancelled, and the partitions are switching back.
    is_cancelled: bool,
    /// The replication factor in each region after the move.
    replicas: u8,
    /// The home regions after the move. Empty means every region.
    regions: Vec<String>,
    /// The number of partitions.
    partitions: u32,
    /// The number of partitions that have yet to switch to their new replicas.
    partitions_left: u32,
    /// The addresses of up to 64 nodes that are still draining or erasing.
    waits_for: Vec<String>,
    /// The addresses of up to 64 nodes that did not answer, and may block the phase.
    unreachable: Vec<String>,
    /// The addresses of up to 64 removed nodes whose disks may still hold the data.
    unconfirmed: Vec<String>,
    /// The number of nodes that were removed before they confirmed the erasure.
    unconfirmed_count: u32,
}

/// The size from which a failed allocation must raise `MemoryError`. If a smaller one fails, the
/// process has no memory left for anything.
const FALLIBLE_BYTES_MIN: usize = 4 << 10;

/// Copies into a Python `bytes` object.
pub(crate) fn bytes(py: Python<'_>, bytes: &[u8]) -> PyResult<Py<PyBytes>> {
    // `PyBytes::new` panics when out of memory. `new_with` raises, but zeroes the buffer first.
    if bytes.len() < FALLIBLE_BYTES_MIN {
        return Ok(PyBytes::new(py, bytes).unbind());
    }
    let buffer = PyBytes::new_with(py, bytes.len(), |buffer| {
        buffer.copy_from_slice(bytes);
        Ok(())
    })?;
    Ok(buffer.unbind())
}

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

/// The `repr` of bytes, truncated if they are long.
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

    /// The value. If there are unmerged siblings, this raises `Conflict`, as `text` and `json`
    /// do: read `siblings`, or use `Bucket.get_merged`.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<&Py<PyBytes>> {
        let checked = facade::check_merged(self.is_merged, self.siblings.bind(py).len());
        checked.map_err(|error| py_error(py, &error))?;
        Ok(&self.value)
    }

    /// Decodes the value as UTF-8. Raises `InvalidInput` if it is not valid UTF-8.
    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        call_method(codec(py)?, intern!(py, "decode_text"), (self.value(py)?,))
    }

    /// Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
    /// dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
    #[pyo3(signature = (model=None))]
    fn json<'py>(
        &self,
        py: Python<'py>,
        model: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        call_method(
            codec(py)?,
            intern!(py, "decode_json"),
            (self.value(py)?, model),
        )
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

    /// The value, as in `Entry`.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Option<&Py<PyBytes>>> {
        let checked = facade::check_merged(self.is_merged, self.siblings.len());
        checked.map_err(|error| py_error(py, &error))?;
        Ok(self.value.as_ref())
    }

    /// Decodes the value as UTF-8. Raises `InvalidInput` if it is not valid UTF-8.
    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        call_method(codec(py)?, intern!(py, "decode_text"), (self.value(py)?,))
    }

    /// Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
    /// dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
    #[pyo3(signature = (model=None))]
    fn json<'py>(
        &self,
        py: Python<'py>,
        model: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        call_method(
            codec(py)?,
            intern!(py, "decode_json"),
            (self.value(py)?, model),
        )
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
        max_bytes = None, evict = false, regions = None, group_by = None, group_max_bytes = None,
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
        group_by: Option<String>,
        group_max_bytes: Option<u64>,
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
            group_by,
            group_max_bytes,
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
        // PyO3 converts no tuple of more than twelve.
        let fields = fields.into_bound_py_any(object.py())?;
        let fields = fields.add((&this.group_by, this.group_max_bytes))?;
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

#[pymethods]
impl BucketMoveStatus {
    #[new]
    #[expect(clippy::too_many_arguments, reason = "one for each field")]
    fn new(
        bucket: Option<String>,
        phase: String,
        is_cancelled: bool,
        replicas: u8,
        regions: Vec<String>,
        partitions: u32,
        partitions_left: u32,
        waits_for: Vec<String>,
        unreachable: Vec<String>,
        unconfirmed: Vec<String>,
        unconfirmed_count: u32,
    ) -> Self {
        Self {
            bucket,
            phase,
            is_cancelled,
            replicas,
            regions,
            partitions,
            partitions_left,
            waits_for,
            unreachable,
            unconfirmed,
            unconfirmed_count,
        }
    }

    fn __reduce__<'py>(object: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let this = object.get();
        let fields = (
            &this.bucket,
            &this.phase,
            this.is_cancelled,
            this.replicas,
            &this.regions,
            this.partitions,
            this.partitions_left,
            &this.waits_for,
            &this.unreachable,
            &this.unconfirmed,
            this.unconfirmed_count,
        );
        (object.get_type(), fields).into_bound_py_any(object.py())
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let bucket = self.bucket.as_deref().into_bound_py_any(py)?.repr()?;
        Ok(format!(
            "BucketMoveStatus(bucket={bucket}, phase='{}', partitions_left={})",
            self.phase, self.partitions_left
        ))
    }
}

impl IntoPython for annulet::Entry {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let value = bytes(py, &self.value)?;
        // Usually the only sibling is the value, so both share one object.
        let one = self.siblings.len() == 1 && self.siblings.first() == Some(&self.value);
        let siblings = if one {
            PyList::new(py, [&value])?
        } else {
            PyList::new(py, all_bytes(py, &self.siblings)?)?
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

impl IntoPython for annulet::Written {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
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

impl IntoPython for facade::NumberedPage {
    /// The page number, its entries, the next page's cursor, and whether the scan has ended.
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let entry = |entry: &annulet::ScanEntry| -> PyResult<ScanEntry> {
            let value = entry.value.as_ref().map(|value| bytes(py, value));
            let value = value.transpose()?;
            // Usually the only sibling is the value, so both share one object.
            let siblings = match &value {
                Some(value) if entry.siblings == entry.value.as_slice() => {
                    vec![value.clone_ref(py)]
                }
                Some(_) | None => all_bytes(py, &entry.siblings)?,
            };
            Ok(ScanEntry {
                key: bytes(py, &entry.key)?,
                value,
                siblings,
                is_merged: entry.is_merged,
                version: entry.version.clone(),
                expires_at: seconds(entry.expires_at_ms),
            })
        };
        let page = self.page.unwrap_or_default();
        let entries = page.entries.iter().map(entry);
        let entries = entries.collect::<PyResult<Vec<_>>>()?;
        (self.number, entries, &page.cursor, self.is_last).into_bound_py_any(py)
    }
}

impl IntoPython for facade::BucketPolicy {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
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
            group_by: self.group_by,
            group_max_bytes: self.group_max_bytes,
        };
        policy.into_bound_py_any(py)
    }
}

impl IntoPython for facade::BucketMoveStatus {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let status = BucketMoveStatus {
            bucket: self.bucket,
            phase: self.phase.as_str().into(),
            is_cancelled: self.is_cancelled,
            replicas: self.replicas,
            regions: self.regions,
            partitions: self.partitions,
            partitions_left: self.partitions_left,
            waits_for: self.waits_for,
            unreachable: self.unreachable,
            unconfirmed: self.unconfirmed,
            unconfirmed_count: self.unconfirmed_count,
        };
        status.into_bound_py_any(py)
    }
}

impl IntoPython for facade::Count {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Count::new(self.value, seconds(self.expires_at_ms)).into_bound_py_any(py)
    }
}

impl IntoPython for facade::Committed {
    /// Whether the update has finished, and the result of its write.
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Self::Done(written) => (true, written.into_python(py)?).into_bound_py_any(py),
            Self::Again => (false, py.None()).into_bound_py_any(py),
        }
    }
}

impl IntoPython for annulet::Resolved {
    /// The outcome, and the version if the write was applied.
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let value = match self {
            Self::Applied { version } => ("applied", Some(version)),
            Self::NotApplied => ("not_applied", None),
            Self::Forgotten => ("forgotten", None),
        };
        value.into_bound_py_any(py)
    }
}

impl IntoPython for Bytes {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(bytes(py, &self)?.into_bound(py).into_any())
    }
}

impl IntoPython for bool {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl IntoPython for i64 {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl IntoPython for u64 {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.into_bound_py_any(py)
    }
}

impl IntoPython for () {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(py.None().into_bound(py))
    }
}

impl<T: IntoPython> IntoPython for Option<T> {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Some(value) => value.into_python(py),
            None => ().into_python(py),
        }
    }
}

impl<T: IntoPython> IntoPython for Vec<T> {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let list = PyList::empty(py);
        for one in self {
            list.append(one.into_python(py)?)?;
        }
        Ok(list.into_any())
    }
}

/// One result of a multi-key call. An error is returned as a value, not raised.
impl<T: IntoPython> IntoPython for annulet::Result<T> {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Ok(value) => value.into_python(py),
            Err(error) => exception(py, &error),
        }
    }
}
