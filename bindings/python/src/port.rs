//! Delivers results to an event loop. Client threads push them onto a queue and wake the loop
//! through a socket that it watches, so they never take the GIL. The loop drains the queue in one
//! batch.

use crate::errors::py_error;
use crate::interpreter::{call, call_method};
use crate::operation::{Answer, Work};
use crate::platform::WakeReader;
use annulet::facade::{self, Call, Completions};
use pyo3::exceptions::PyMemoryError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyWeakrefMethods, PyWeakrefReference};
use pyo3::{PyTraverseError, PyVisit};
use slab::Slab;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maps each event loop to its port. Both references are weak: the loop owns the port, so they are
/// freed together.
static PORTS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
/// The most recently used port. Most programs have only one.
static LAST: Mutex<Option<Py<PyWeakrefReference>>> = Mutex::new(None);
/// `asyncio.get_running_loop`.
static GET_RUNNING_LOOP: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
/// `contextvars.Context`.
static CONTEXT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// The completion queue of one event loop.
#[pyclass(frozen, weakref, module = "annulet._annulet")]
pub(crate) struct Port {
    /// The process that created the port.
    process: u32,
    event_loop: Py<PyWeakrefReference>,
    /// The futures of running operations. They stay here so that client threads hold no Python
    /// objects.
    waiting: Mutex<Slab<Py<PyAny>>>,
    completions: Arc<Completions<Vec<Completed>>>,
    wake_reader: WakeReader,
    /// Whether a call of `go` is scheduled on the loop.
    is_go_scheduled: AtomicBool,
}

struct Completed {
    /// The future's key in `Port::waiting`.
    slot: usize,
    result: annulet::Result<Answer>,
}

/// The `asyncio` event loop that runs in this thread.
pub(crate) fn running_loop(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    call(
        GET_RUNNING_LOOP.import(py, "asyncio", "get_running_loop")?,
        (),
        None,
    )
}

impl Port {
    /// The port of an event loop that runs in this thread.
    pub(crate) fn of<'py>(running: &Bound<'py, PyAny>) -> PyResult<Bound<'py, Self>> {
        let py = running.py();
        if let Some(port) = Self::last(py, running) {
            port.get().check_process(py)?;
            return Ok(port);
        }
        let ports = PORTS.get_or_try_init(py, || {
            let weak = py.import("weakref")?.getattr("WeakKeyDictionary")?;
            call(&weak, (), None).map(Bound::unbind)
        })?;
        let ports = ports.bind(py);
        let known = call_method(ports, intern!(py, "get"), (running,))?;
        if let Ok(known) = known.cast::<PyWeakrefReference>()
            && let Some(port) = known.upgrade_as::<Self>()?
        {
            port.get().check_process(py)?;
            Self::set_last(known);
            return Ok(port);
        }
        let port = Self::open(py, running)?;
        let known = PyWeakrefReference::new(&port)?;
        call_method(ports, "__setitem__", (running, known))?;
        Ok(port)
    }

    /// The most recently used port, if it belongs to this loop. This is ten times faster than the
    /// dictionary lookup.
    fn last<'py>(py: Python<'py>, running: &Bound<'py, PyAny>) -> Option<Bound<'py, Self>> {
        let last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.as_ref()?.bind(py).upgrade_as::<Self>().ok()??;
        let event_loop = last.get().event_loop.bind(py).upgrade()?;
        event_loop.is(running).then_some(last)
    }

    fn set_last(known: &Bound<'_, PyWeakrefReference>) {
        let known = known.clone().unbind();
        let before = LAST
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(known);
        // Dropped only after the lock is released.
        drop(before);
    }

    /// Refuses a loop inherited through a fork, because it shares its sockets with the parent.
    fn check_process(&self, py: Python<'_>) -> PyResult<()> {
        if self.process == facade::process() {
            return Ok(());
        }
        let why = "this event loop ran before the process was forked: create a new one in the \
                   child, for example with `asyncio.run`, and connect there";
        Err(py_error(
            py,
            &annulet::Error::new(annulet::ErrorKind::Closed, why),
        ))
    }

    fn open<'py>(py: Python<'py>, event_loop: &Bound<'py, PyAny>) -> PyResult<Bound<'py, Self>> {
        let (wake_reader, wake_writer) = WakeReader::pair()?;
        let wake = move || {
            // Errors are harmless: a closed loop has no waiters, and a full socket is readable.
            let _ = (&wake_writer).write(&[1]);
        };
        let port = Self {
            process: facade::process(),
            event_loop: PyWeakrefReference::new(event_loop)?.unbind(),
            waiting: Mutex::default(),
            completions: Arc::new(Completions::new(wake)),
            wake_reader,
            is_go_scheduled: AtomicBool::new(false),
        };
        let port = Bound::new(py, port)?;
        // Use a new context, or the loop would keep the first caller's context alive.
        let context = call(CONTEXT.import(py, "contextvars", "Context")?, (), None)?;
        let deliver = port.getattr(intern!(py, "deliver"))?;
        port.get()
            .wake_reader
            .watch(event_loop, &context, deliver)?;
        Ok(port)
    }

    /// Starts an operation, and returns the future for its result. If others are in flight, sending
    /// is deferred, so that the operations of one loop iteration are batched.
    pub(crate) fn begin<'py>(
        this: &Bound<'py, Self>,
        event_loop: &Bound<'py, PyAny>,
        work: Work,
    ) -> PyResult<(Bound<'py, PyAny>, Call)> {
        let py = event_loop.py();
        let port = this.get();
        let future = call_method(event_loop, intern!(py, "create_future"), ())?;
        let pending = future.clone().unbind();
        let (slot, is_alone) = {
            let mut waiting = port.waiting();
            (waiting.insert(pending), waiting.len() == 1)
        };
        let completions = Arc::clone(&port.completions);
        let on_result =
            move |result| completions.add(|ready| ready.push(Completed { slot, result }));
        let started = match work.begin(on_result) {
            Ok(started) => started,
            Err(error) => {
                // Two statements, so that the future is dropped after the lock is released.
                let waiting = port.waiting().try_remove(slot);
                drop(waiting);
                return Err(py_error(py, &error));
            }
        };
        if is_alone {
            facade::go();
        } else if !port.is_go_scheduled.swap(true, Ordering::Relaxed) {
            let go = this.getattr(intern!(py, "go"))?;
            call_method(event_loop, intern!(py, "call_soon"), (go,))?;
        }
        Ok((future, started))
    }

    /// No Python code may run under this lock. It could release the GIL to a thread that then
    /// blocks on the lock.
    fn waiting(&self) -> MutexGuard<'_, Slab<Py<PyAny>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes a future with its result, unless it was cancelled.
    fn complete(&self, py: Python<'_>, completed: Completed) -> PyResult<()> {
        let waiting = self.waiting().try_remove(completed.slot);
        let Some(future) = waiting else {
            return Ok(());
        };
        let future = future.bind(py);
        if call_method(future, intern!(py, "done"), ())?.is_truthy()? {
            return Ok(());
        }
        // PyO3 panics if a small allocation fails, which must not affect the other calls.
        let converted = catch_unwind(AssertUnwindSafe(|| match completed.result {
            Ok(answer) => answer(py),
            Err(error) => Err(py_error(py, &error)),
        }));
        let no_memory = |_| Err(PyMemoryError::new_err("out of memory for a result"));
        let converted = converted.unwrap_or_else(no_memory);
        match converted {
            Ok(value) => call_method(future, intern!(py, "set_result"), (value,))?,
            Err(error) => {
                let error = error.into_value(py);
                call_method(future, intern!(py, "set_exception"), (error,))?
            }
        };
        Ok(())
    }

    /// Fails the pending futures in a forked child, because only the parent receives their results.
    fn fail_pending(&self, py: Python<'_>) {
        let why = "this call was started before the process was forked: only the parent receives \
                   its result";
        let error = annulet::Error::new(annulet::ErrorKind::Closed, why);
        let waiting = std::mem::take(&mut *self.waiting());
        for (_, future) in waiting {
            let future = future.bind(py);
            let error = py_error(py, &error).into_value(py);
            // This fails harmlessly if the future was cancelled or the loop is closed.
            let _ = call_method(future, intern!(py, "set_exception"), (error,));
            // Mark the exception as retrieved, or Python logs it if the loop is never resumed.
            let _ = call_method(future, intern!(py, "exception"), ());
        }
    }
}

/// Fails the pending futures of all inherited event loops. The interpreter calls this in a forked
/// child, which has no client threads to complete them.
#[pyfunction]
pub(crate) fn forked(py: Python<'_>) -> PyResult<()> {
    let Some(ports) = PORTS.get(py) else {
        return Ok(());
    };
    let ports = call_method(ports.bind(py), intern!(py, "values"), ())?;
    for known in ports.try_iter()? {
        let known = known?;
        if let Ok(known) = known.cast::<PyWeakrefReference>()
            && let Some(port) = known.upgrade_as::<Port>()?
        {
            port.get().fail_pending(py);
        }
    }
    Ok(())
}

#[pymethods]
impl Port {
    /// Lets the garbage collector see the cycle from future to loop to port.
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        // The lock is never held while the collector runs.
        let Ok(waiting) = self.waiting.try_lock() else {
            return Ok(());
        };
        waiting
            .iter()
            .try_for_each(|(_, future)| visit.call(future))
    }

    fn __clear__(&self) {
        let waiting = std::mem::take(&mut *self.waiting());
        drop(waiting);
    }

    /// Runs all operations that were started since the last call.
    fn go(&self) {
        self.is_go_scheduled.store(false, Ordering::Relaxed);
        facade::go();
    }

    /// Called by the event loop when there are results.
    fn deliver(&self, py: Python<'_>) -> PyResult<()> {
        // In a forked child, reading the socket would consume the parent's wake-up.
        if self.process != facade::process() {
            return Ok(());
        }
        // Read the socket before draining the queue, so that any later result wakes the loop again.
        self.wake_reader.clear()?;
        let completed = self.completions.take(Vec::new());
        let mut result = Ok(());
        for one in completed {
            // A failure to complete one future must not block the others.
            result = result.and(self.complete(py, one));
        }
        result.and(crate::log::flush(py))
    }
}
