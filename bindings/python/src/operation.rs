//! A pending call, which runs either blocking or on an event loop.

use crate::errors::py_error;
use crate::interpreter::call_method;
use crate::port::{Port, running_loop};
use crate::values::IntoPython;
use annulet::facade::{self, Call, Get, Next, Put};
use pyo3::exceptions::PyRuntimeError;
use pyo3::intern;
use pyo3::prelude::*;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// An operation's result, which is converted to a Python object once the GIL is held.
pub(crate) type Answer =
    Box<dyn for<'py> FnOnce(Python<'py>) -> PyResult<Bound<'py, PyAny>> + Send>;

/// The work of an operation.
pub(crate) enum Work {
    Get(Get),
    Put(Put),
    Watch(Next),
    Other(Pin<Box<dyn Future<Output = annulet::Result<Answer>> + Send>>),
}

impl Work {
    /// See [`facade::begin`].
    pub(crate) fn begin(
        self,
        on_result: impl FnOnce(annulet::Result<Answer>) + Send + 'static,
    ) -> annulet::Result<Call> {
        match self {
            Self::Get(get) => get.begin(|got| on_result(got.map(answer))),
            Self::Put(put) => put.begin(|done| on_result(done.map(answer))),
            Self::Watch(next) => facade::begin(next, |event| on_result(event.map(answer))),
            Self::Other(work) => facade::begin(work, on_result),
        }
    }

    /// See [`facade::wait`].
    fn wait(self, keep_waiting: impl FnMut() -> bool) -> Option<annulet::Result<Answer>> {
        Some(match self {
            Self::Get(get) => facade::wait(get.alone(), keep_waiting)?.map(answer),
            Self::Put(put) => facade::wait(put.alone(), keep_waiting)?.map(answer),
            Self::Watch(next) => next.wait(keep_waiting)?.map(answer),
            Self::Other(work) => facade::wait(work, keep_waiting)?,
        })
    }

    /// See [`Get::hit`]. The cache is read when the operation starts, because a coroutine may be
    /// awaited long after it was created.
    fn hit<'py>(&self, py: Python<'py>) -> Option<PyResult<Bound<'py, PyAny>>> {
        match self {
            Self::Get(get) => get.hit().map(|entry| entry.into_python(py)),
            Self::Put(_) | Self::Watch(_) | Self::Other(_) => None,
        }
    }
}

fn answer<T: IntoPython>(done: T) -> Answer {
    Box::new(move |py| done.into_python(py))
}

/// A pending call. It does nothing until it is started.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Operation {
    state: Mutex<OperationState>,
    undo: Option<Box<dyn Fn() + Send + Sync>>,
}

enum OperationState {
    Ready(Work),
    Running(Call),
    Taken,
}

impl Operation {
    pub(crate) fn new<T: IntoPython>(
        work: impl Future<Output = annulet::Result<T>> + Send + 'static,
    ) -> Self {
        Self::of(Work::Other(Box::pin(async move { work.await.map(answer) })))
    }

    pub(crate) fn of(work: Work) -> Self {
        Self {
            state: Mutex::new(OperationState::Ready(work)),
            undo: None,
        }
    }

    /// Makes `cancel` call `undo`, even if the operation has finished.
    pub(crate) fn with_undo(mut self, undo: impl Fn() + Send + Sync + 'static) -> Self {
        self.undo = Some(Box::new(undo));
        self
    }

    /// No Python code may run under this lock. It could release the GIL to a thread that then
    /// blocks on the lock.
    fn lock(&self) -> MutexGuard<'_, OperationState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> PyResult<Work> {
        let mut state = self.lock();
        match std::mem::replace(&mut *state, OperationState::Taken) {
            OperationState::Ready(work) => Ok(work),
            other => {
                *state = other;
                Err(PyRuntimeError::new_err("the operation was already started"))
            }
        }
    }
}

#[pymethods]
impl Operation {
    /// Starts the operation, and returns a future of the running event loop for its result.
    fn begin<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.begin_on(&running_loop(py)?)
    }

    /// As `begin`, for any object with the `add_reader`, `call_soon` and `create_future` of an
    /// event loop.
    fn begin_on<'py>(&self, event_loop: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let port = Port::of(event_loop)?;
        let py = event_loop.py();
        let work = self.take()?;
        if let Some(entry) = work.hit(py) {
            let future = call_method(event_loop, intern!(py, "create_future"), ())?;
            call_method(&future, intern!(py, "set_result"), (entry?,))?;
            return Ok(future);
        }
        let (future, call) = Port::begin(&port, event_loop, work)?;
        *self.lock() = OperationState::Running(call);
        Ok(future)
    }

    /// Cancels the operation, whose caller will not receive the result.
    fn cancel(&self) {
        if let OperationState::Running(call) = &*self.lock() {
            call.cancel();
        }
        if let Some(undo) = &self.undo {
            undo();
        }
    }

    /// Runs the operation and blocks until it finishes. Signal handlers still run, and may raise.
    fn wait<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let work = self.take()?;
        if let Some(entry) = work.hit(py) {
            return entry;
        }
        let mut interrupted = None;
        let keep_waiting = || {
            let checked = Python::try_attach(|py| match py.check_signals() {
                Ok(()) => true,
                Err(error) => {
                    interrupted = Some(error);
                    false
                }
            });
            // A finalised interpreter handles no signals, but the process may still be running.
            checked.unwrap_or(true)
        };
        let result = py.detach(|| work.wait(keep_waiting));
        crate::log::flush(py)?;
        match (result, interrupted) {
            (Some(Ok(answer)), _) => answer(py),
            (Some(Err(error)), _) => Err(py_error(py, &error)),
            (None, Some(interrupted)) => Err(interrupted),
            (None, None) => Err(PyRuntimeError::new_err("the operation was cancelled")),
        }
    }
}
