//! A watch of one key.

use crate::convert::Milliseconds;
use crate::errors::exception;
use crate::operation::{Operation, Work};
use crate::values::IntoPython;
use annulet::facade::{self, WatchEvent};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

/// A watch. It closes if Python drops it.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Watch(pub(crate) facade::Watch);

#[pymethods]
impl Watch {
    #[pyo3(signature = (seen, timeout=None))]
    fn next(&self, seen: u64, timeout: Option<Milliseconds>) -> Operation {
        Operation::of(Work::Watch(match timeout {
            Some(Milliseconds(timeout_ms)) => self.0.next_within(seen, timeout_ms),
            None => self.0.next(seen),
        }))
    }

    fn close(&self) {
        self.0.close();
    }
}

impl IntoPython for facade::NumberedEvent {
    /// The number, and the fields of the package's `WatchEvent`.
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let fields = match self.event {
            WatchEvent::Value(entry) => ("value", Some(entry.into_python(py)?), None),
            WatchEvent::Absent => ("absent", None, None),
            WatchEvent::Unavailable(error) => ("unavailable", None, Some(exception(py, &error)?)),
        };
        (self.number, fields).into_bound_py_any(py)
    }
}
