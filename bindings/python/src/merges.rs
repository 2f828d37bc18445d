//! Values of buckets that merge by themselves, from plain types and to plain types.

use crate::convert::{Binary, Key};
use crate::errors::raised;
use crate::values;
use annulet::facade;
use bytes::Bytes;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PySet, PyString};

fn stored(value: Option<&Binary>) -> Option<&[u8]> {
    value.map(|value| &value.0[..])
}

fn bytes<'py>(py: Python<'py>, value: annulet::Result<Bytes>) -> PyResult<Bound<'py, PyBytes>> {
    let value = value.map_err(|error| raised(py, &error))?;
    Ok(values::bytes(py, &value)?.into_bound(py))
}

/// What a value of a bucket with merge `counter` comes to; `None` comes to 0.
#[pyfunction]
pub(crate) fn counter_total(py: Python<'_>, value: Option<Binary>) -> PyResult<i64> {
    facade::counter_total(stored(value.as_ref())).map_err(|error| raised(py, &error))
}

/// The value with an amount added, to be put with the context of the entry that it was read from.
/// Any number of tasks and processes may add to one value at the same time.
#[pyfunction]
pub(crate) fn counter_add<'py>(
    py: Python<'py>,
    value: Option<Binary>,
    amount: i64,
) -> PyResult<Bound<'py, PyBytes>> {
    bytes(py, facade::counter_add(stored(value.as_ref()), amount))
}

/// The elements of a value of a bucket with merge `union`; `None` has none.
#[pyfunction]
pub(crate) fn set_elements<'py>(
    py: Python<'py>,
    value: Option<Binary>,
) -> PyResult<Bound<'py, PySet>> {
    let elements = facade::set_elements(stored(value.as_ref()));
    let elements = elements.map_err(|error| raised(py, &error))?;
    PySet::new(py, values::all_bytes(py, &elements)?)
}

/// The value that holds these elements, each `str` or bytes-like, to be put with the context of
/// the entry that was read.
#[pyfunction]
pub(crate) fn set_of<'py>(
    py: Python<'py>,
    elements: &Bound<'py, PyAny>,
) -> PyResult<Bound<'py, PyBytes>> {
    if elements.is_instance_of::<PyString>() {
        let why = "elements must be an iterable, not a str: wrap a single element in a list";
        return Err(PyTypeError::new_err(why));
    }
    let elements = elements.try_iter()?.map(|element| {
        let Key(element) = element?.extract()?;
        Ok(element)
    });
    let elements = elements.collect::<PyResult<Vec<_>>>()?;
    bytes(py, facade::set_of(elements))
}
