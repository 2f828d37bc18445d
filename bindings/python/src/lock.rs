//! A held lock.

use crate::operation::Operation;
use crate::values::IntoPython;
use annulet::facade;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use std::sync::{Arc, Mutex, PoisonError};

/// An operation that acquires a lock, and releases it if the operation is cancelled after the
/// grant. Garbage collection is not enough for that: a traceback, or an event loop that is no
/// longer running, can keep an undelivered result alive.
pub(crate) fn acquire(
    work: impl Future<Output = annulet::Result<facade::Reply>> + Send + 'static,
) -> Operation {
    let delivery = Arc::new(Mutex::default());
    let process = facade::process();
    let granted = Arc::clone(&delivery);
    let operation = Operation::new(async move {
        let reply = work.await?;
        if let facade::Reply::Lock(lock) = &reply {
            update(&granted, |delivery| delivery.lock = Some(lock.clone()));
        }
        Ok(reply)
    });
    operation.with_undo(move || {
        // In a forked child, a thread of the parent may have left the mutex locked.
        if process == facade::process() {
            update(&delivery, |delivery| delivery.is_cancelled = true);
        }
    })
}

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

impl IntoPython for facade::Lock {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Lock { lock: self }.into_bound_py_any(py)
    }
}

/// The grant and the cancellation of a call, which can happen in either order.
#[derive(Default)]
struct Delivery {
    lock: Option<facade::Lock>,
    is_cancelled: bool,
}

fn update(delivery: &Mutex<Delivery>, change: impl FnOnce(&mut Delivery)) {
    let mut delivery = delivery.lock().unwrap_or_else(PoisonError::into_inner);
    change(&mut delivery);
    if delivery.is_cancelled
        && let Some(lock) = &delivery.lock
    {
        lock.abandon();
    }
}
