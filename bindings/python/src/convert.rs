//! Converts Python arguments: keys, values, durations and times.

use crate::interpreter::{call, call_method};
use annulet::facade::VALUE_BYTES_MAX;
use bytes::Bytes;
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyMemoryView, PyString};

/// A key: a `str`, encoded as UTF-8, or a bytes-like object.
pub(crate) struct Key(pub(crate) Bytes);

/// A value: a `str`, encoded as UTF-8, or a bytes-like object.
pub(crate) struct Value(pub(crate) Bytes);

/// A bytes-like object that is never text, such as a context or a session token.
pub(crate) struct Binary(pub(crate) Bytes);

/// A certificate or a private key: PEM text, or a path as `str` or `os.PathLike`.
pub(crate) struct Credential(pub(crate) String);

/// A duration in milliseconds, converted from seconds or a `timedelta`.
#[derive(Clone, Copy)]
pub(crate) struct Milliseconds(pub(crate) f64);

/// Milliseconds since the Unix epoch, converted from seconds or a `datetime`.
#[derive(Clone, Copy)]
pub(crate) struct UnixMs(pub(crate) f64);

impl<'py> FromPyObject<'_, 'py> for Key {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(text) = object.cast::<PyString>() {
            return Ok(Self(Bytes::copy_from_slice(text.to_str()?.as_bytes())));
        }
        match object.cast::<PyBytes>() {
            Ok(bytes) => Ok(Self(Bytes::copy_from_slice(bytes.as_bytes()))),
            Err(_) => copy_buffer(&object, "a key must be str or bytes-like", "").map(Self),
        }
    }
}

impl<'py> FromPyObject<'_, 'py> for Value {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Self(copied(&bytes)));
        }
        match object.cast::<PyString>() {
            Ok(text) => Ok(Self(copied(&text.encode_utf8()?))),
            Err(_) => {
                let advice = ": to store it as JSON, use `put_json`";
                copy_buffer(&object, "a value must be str or bytes-like", advice).map(Self)
            }
        }
    }
}

impl<'py> FromPyObject<'_, 'py> for Credential {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let os = object.py().import("os")?;
        call_method(&os, "fspath", (object,))?.extract().map(Self)
    }
}

impl<'py> FromPyObject<'_, 'py> for Binary {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.cast::<PyBytes>() {
            Ok(bytes) => Ok(Self(copied(&bytes))),
            Err(_) => copy_buffer(&object, "a value must be bytes-like", "").map(Self),
        }
    }
}

/// Copies even large values. Otherwise client threads would hold Python objects, which a forked
/// child could never release.
fn copied(bytes: &Bound<'_, PyBytes>) -> Bytes {
    if bytes.as_bytes().len() > VALUE_BYTES_MAX {
        // The client rejects an oversized value at once. Copying it first could exhaust memory and
        // abort the process.
        Bytes::from_owner(PyBackedBytes::from(bytes.clone()))
    } else {
        Bytes::copy_from_slice(bytes.as_bytes())
    }
}

/// Copies the current contents of a bytes-like object.
fn copy_buffer(object: &Bound<'_, PyAny>, expected: &str, advice: &str) -> PyResult<Bytes> {
    let py = object.py();
    let wrong = || {
        let name = object.get_type().name().map(|name| name.to_string());
        let name = name.unwrap_or_else(|_| "an unknown type".into());
        PyTypeError::new_err(format!("{expected}, not {name}{advice}"))
    };
    let view = match PyMemoryView::from(object) {
        Ok(view) => view,
        Err(error) if error.is_instance_of::<PyTypeError>(py) => return Err(wrong()),
        // Bytes-like but unusable, such as a released `memoryview`.
        Err(error) => return Err(error),
    };
    let copy = call_method(&view, intern!(py, "tobytes"), ())?;
    Ok(copied(copy.cast::<PyBytes>()?))
}

impl<'py> FromPyObject<'_, 'py> for Milliseconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let what = "a duration must be a number of seconds or a timedelta";
        seconds(&object, intern!(object.py(), "total_seconds"), what).map(Self)
    }
}

impl<'py> FromPyObject<'_, 'py> for UnixMs {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let what = "an expiry time must be a number of seconds since 1970 or a datetime";
        seconds(&object, intern!(object.py(), "timestamp"), what).map(Self)
    }
}

/// Converts a number of seconds, or an object whose `method` returns one, to milliseconds.
fn seconds(object: &Bound<'_, PyAny>, method: &Bound<'_, PyString>, what: &str) -> PyResult<f64> {
    let py = object.py();
    match object.extract::<f64>() {
        Ok(seconds) => return Ok(seconds * 1e3),
        Err(error) if error.is_instance_of::<PyTypeError>(py) => {}
        // A number that cannot be converted, such as an integer too large for a float.
        Err(error) => return Err(error),
    }
    let Some(method) = object.getattr_opt(method)? else {
        let name = object.get_type().name()?;
        return Err(PyTypeError::new_err(format!("{what}, not {name}")));
    };
    Ok(call(&method, (), None)?.extract::<f64>()? * 1e3)
}

/// An integer that saturates at the bounds of `i64`.
#[derive(Clone, Copy)]
pub(crate) struct SaturatingInt(pub(crate) i64);

impl<'py> FromPyObject<'_, 'py> for SaturatingInt {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.extract::<i64>() {
            Ok(number) => Ok(Self(number)),
            Err(error) if error.is_instance_of::<PyOverflowError>(object.py()) => {
                let negative = object.lt(0)?;
                Ok(Self(if negative { i64::MIN } else { i64::MAX }))
            }
            Err(error) => Err(error),
        }
    }
}
