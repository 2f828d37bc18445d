//! A held lock.

use crate::operation::Operation;
use crate::values::Show;
use annulet::facade;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

/// A held lock. It is released in the background if Python drops it.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Lock {
    lock: facade::Lock,
}

#[pymethods]
impl Lock {
    fn token(&self) -> u64 {
        self.lock.token()
    }

    fn is_held(&self) -> bool {
        self.lock.is_held()
    }

    fn release(&self) -> Operation {
        Operation::new(self.lock.release())
    }
}

impl Show for facade::Lock {
    fn show<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Lock { lock: self }.into_bound_py_any(py)
    }
}
