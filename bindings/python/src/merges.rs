//! Functions that encode and decode the values of buckets with a built-in merge. Their doc comments
//! are the Python docstrings, which `tools/sync_stub.py` copies into the stubs.

use crate::convert::{Binary, Key};
use crate::errors::py_error;
use crate::interpreter::call;
use crate::values;
use annulet::facade;
use bytes::Bytes;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PySet, PyString};

fn stored(value: Option<&Binary>) -> Option<&[u8]> {
    value.map(|value| &value.0[..])
}

fn bytes<'py>(py: Python<'py>, value: annulet::Result<Bytes>) -> PyResult<Bound<'py, PyBytes>> {
    let value = value.map_err(|error| py_error(py, &error))?;
    Ok(values::bytes(py, &value)?.into_bound(py))
}

/// Returns the total of a value from a bucket with merge `counter`, or 0 for `None`.
///
/// Raises `InvalidInput` if the value is not such a counter.
#[pyfunction]
pub(crate) fn counter_total(py: Python<'_>, value: Option<Binary>) -> PyResult<i64> {
    facade::counter_total(stored(value.as_ref())).map_err(|error| py_error(py, &error))
}

/// Adds an amount, which may be negative, to a value from a bucket with merge `counter`.
///
/// Put the result with the context of the entry that was read. `None` counts as 0. Concurrent
/// additions are all counted.
///
/// A counter supports 256 writers over its lifetime, and slots are never reclaimed. Each process
/// uses one slot, and another whenever its read lacks its own last addition: after concurrent
/// calls, a failed write or a stale read. If processes restart often, use `Bucket.increment` in a
/// strong bucket instead.
///
/// Raises `InvalidInput` for the 257th writer, or if the value is not such a counter.
#[pyfunction]
pub(crate) fn counter_add<'py>(
    py: Python<'py>,
    value: Option<Binary>,
    amount: i64,
) -> PyResult<Bound<'py, PyBytes>> {
    bytes(py, facade::counter_add(stored(value.as_ref()), amount))
}

/// Returns the elements of a value from a bucket with merge `union`, or none for `None`.
///
/// Raises `InvalidInput` if the value is not such a set.
#[pyfunction]
pub(crate) fn set_elements<'py>(
    py: Python<'py>,
    value: Option<Binary>,
) -> PyResult<Bound<'py, PySet>> {
    let elements = facade::set_elements(stored(value.as_ref()));
    let elements = elements.map_err(|error| py_error(py, &error))?;
    PySet::new(py, values::all_bytes(py, &elements)?)
}

/// Encodes `str` or bytes-like elements as a value for a bucket with merge `union`.
///
/// Put the result with the context of the entry that was read. Raises `InvalidInput` for more than
/// 65,536 distinct elements.
#[pyfunction]
pub(crate) fn set_of<'py>(
    py: Python<'py>,
    elements: &Bound<'py, PyAny>,
) -> PyResult<Bound<'py, PyBytes>> {
    if elements.is_instance_of::<PyString>() {
        let why = "elements must be an iterable, not a str: wrap a single element in a list";
        return Err(PyTypeError::new_err(why));
    }
    // A generator is Python code.
    let elements = call(&py.get_type::<PyList>(), (elements,), None)?;
    let elements = elements.try_iter()?.map(|element| {
        let Key(element) = element?.extract()?;
        Ok(element)
    });
    let elements = elements.collect::<PyResult<Vec<_>>>()?;
    bytes(py, facade::set_of(elements))
}
