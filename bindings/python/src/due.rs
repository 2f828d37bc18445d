//! Tasks whose results are there, and which go on in one callback of the event loop.
//!
//! A future that gets its result has the loop call its task. For that the loop makes and runs a
//! handle, in Python, which is a third of all that a call costs its thread. So the callback is
//! taken off the future before, and called from here as the loop would: in its context, in order.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyList;
use pyo3::{PyTraverseError, PyVisit};
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// See the module.
#[derive(Default)]
pub(crate) struct Due(Mutex<VecDeque<Callback>>);

struct Callback {
    function: Py<PyAny>,
    context: Py<PyAny>,
    future: Py<PyAny>,
}

impl Callback {
    /// The one callback of a future, which has it no more then. No future promises to list them:
    /// one that does not as those of `asyncio` do keeps them, and the loop calls them as ever.
    fn take(future: &Bound<'_, PyAny>) -> Option<Self> {
        let py = future.py();
        let listed = future.getattr(intern!(py, "_callbacks")).ok()?;
        let listed = listed.cast::<PyList>().ok().filter(|all| all.len() == 1)?;
        let (function, context): (Py<PyAny>, _) = listed.get_item(0).ok()?.extract().ok()?;
        let removed = future.call_method1(intern!(py, "remove_done_callback"), (&function,));
        (removed.ok()?.extract::<usize>().ok()? == 1).then(|| Self {
            function,
            context,
            future: future.clone().unbind(),
        })
    }
}

impl Due {
    /// It is held for a moment, in which nothing of Python runs, so nobody waits for it who has
    /// the interpreter's lock.
    fn lock(&self) -> MutexGuard<'_, VecDeque<Callback>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over the task that waits for a future which is about to get its result.
    pub(crate) fn take_over(&self, future: &Bound<'_, PyAny>) {
        let callback = Callback::take(future);
        self.lock().extend(callback);
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Lets them go on, until one raises, as `KeyboardInterrupt` and `SystemExit` do.
    pub(crate) fn resume(&self, py: Python<'_>) -> PyResult<()> {
        loop {
            // Not in one expression: the task runs when the lock is free again.
            let next = self.lock().pop_front();
            let Some(callback) = next else {
                return Ok(());
            };
            let call = (callback.function, callback.future);
            callback
                .context
                .call_method1(py, intern!(py, "run"), call)?;
        }
    }

    /// For the garbage collector.
    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        // Nobody holds it while the collector runs.
        let Ok(due) = self.0.try_lock() else {
            return Ok(());
        };
        let mut held = due
            .iter()
            .flat_map(|it| [&it.function, &it.context, &it.future]);
        held.try_for_each(|object| visit.call(object))
    }

    /// For the same.
    pub(crate) fn clear(&self) {
        let due = std::mem::take(&mut *self.lock());
        drop(due);
    }
}
