//! How results reach an event loop. Threads of the core push them to a list and wake the loop
//! through a socket that it watches, which needs no lock of the interpreter; the loop takes all
//! that are there at once.

use crate::errors::raised;
use crate::operation::{Answer, Work};
use annulet::facade::{self, Call, Completions};
use pyo3::exceptions::PyMemoryError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyWeakrefMethods, PyWeakrefReference};
use pyo3::{PyTraverseError, PyVisit};
use slab::Slab;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Weak references to ports by their event loops, which keep them: a loop that goes takes its own
/// along.
static PORTS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
/// The one of them that was used last: nearly always there is only one.
static LAST: Mutex<Option<Py<PyWeakrefReference>>> = Mutex::new(None);
/// `asyncio.get_running_loop`.
static GET_RUNNING_LOOP: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
/// `contextvars.Context`.
static CONTEXT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Where the results for one event loop arrive.
#[pyclass(frozen, weakref, module = "annulet._annulet")]
pub(crate) struct Port {
    /// The process that it belongs to.
    process: u32,
    /// The event loop, weakly.
    event_loop: Py<PyWeakrefReference>,
    /// Futures of operations that run, so that no thread of the core holds anything of Python's.
    waiting: Mutex<Slab<Py<PyAny>>>,
    completions: Arc<Completions<Vec<Completed>>>,
    /// The end that the loop watches.
    woken: UnixStream,
    /// The loop was asked to call `go`.
    is_going: AtomicBool,
}

struct Completed {
    /// The future's place.
    place: usize,
    result: annulet::Result<Answer>,
}

/// The `asyncio` event loop that runs in this thread.
pub(crate) fn running_loop(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    GET_RUNNING_LOOP
        .import(py, "asyncio", "get_running_loop")?
        .call0()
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
            weak.call0().map(Bound::unbind)
        })?;
        let ports = ports.bind(py);
        let known = ports.call_method1(intern!(py, "get"), (running,))?;
        if let Ok(known) = known.cast::<PyWeakrefReference>()
            && let Some(port) = known.upgrade_as::<Self>()?
        {
            port.get().check_process(py)?;
            Self::note_last(known);
            return Ok(port);
        }
        let port = Self::open(py, running)?;
        ports.set_item(running, PyWeakrefReference::new(&port)?)?;
        Ok(port)
    }

    /// The port that was used last, if it is this loop's. Looking into the dictionary takes ten
    /// times as long.
    fn last<'py>(py: Python<'py>, running: &Bound<'py, PyAny>) -> Option<Bound<'py, Self>> {
        let last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.as_ref()?.bind(py).upgrade_as::<Self>().ok()??;
        let event_loop = last.get().event_loop.bind(py).upgrade()?;
        event_loop.is(running).then_some(last)
    }

    fn note_last(known: &Bound<'_, PyWeakrefReference>) {
        let known = known.clone().unbind();
        let before = LAST
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(known);
        // The lock is free again.
        drop(before);
    }

    /// A loop that goes on in a forked process shares what it watches with its parent's.
    fn check_process(&self, py: Python<'_>) -> PyResult<()> {
        if self.process == facade::process() {
            return Ok(());
        }
        let why = "this event loop ran before the process was forked: create a new one in the \
                   child, for example with `asyncio.run`, and connect there";
        Err(raised(
            py,
            &annulet::Error::new(annulet::ErrorKind::Closed, why),
        ))
    }

    fn open<'py>(py: Python<'py>, event_loop: &Bound<'py, PyAny>) -> PyResult<Bound<'py, Self>> {
        let (woken, waker) = UnixStream::pair()?;
        woken.set_nonblocking(true)?;
        waker.set_nonblocking(true)?;
        let wake = move || {
            // If the loop is closed nobody waits; a full socket wakes it as well.
            let _ = (&waker).write(&[1]);
        };
        let port = Self {
            process: facade::process(),
            event_loop: PyWeakrefReference::new(event_loop)?.unbind(),
            waiting: Mutex::default(),
            completions: Arc::new(Completions::new(wake)),
            woken,
            is_going: AtomicBool::new(false),
        };
        let port = Bound::new(py, port)?;
        let descriptor = port.get().woken.as_raw_fd();
        // In a context of its own, or the loop would keep that of the first caller.
        let context = CONTEXT.import(py, "contextvars", "Context")?.call0()?;
        let add_reader = event_loop.getattr(intern!(py, "add_reader"))?;
        let deliver = port.getattr(intern!(py, "deliver"))?;
        context.call_method1(intern!(py, "run"), (add_reader, descriptor, deliver))?;
        Ok(port)
    }

    /// Lets an operation run whose result goes to the future. While others run the loop says when:
    /// all that its tasks begin in one turn go together, in few messages.
    pub(crate) fn begin<'py>(
        this: &Bound<'py, Self>,
        event_loop: &Bound<'py, PyAny>,
        work: Work,
    ) -> PyResult<(Bound<'py, PyAny>, Call)> {
        let (py, port) = (event_loop.py(), this.get());
        let future = event_loop.call_method0(intern!(py, "create_future"))?;
        let kept = future.clone().unbind();
        let (place, is_alone) = {
            let mut waiting = port.waiting();
            (waiting.insert(kept), waiting.len() == 1)
        };
        let completions = Arc::clone(&port.completions);
        let tell = move |result| completions.add(|ready| ready.push(Completed { place, result }));
        let call = match work.begin(tell) {
            Ok(call) => call,
            Err(error) => {
                // Not in one expression: the future goes when the lock is free again.
                let waiting = port.waiting().try_remove(place);
                drop(waiting);
                return Err(raised(py, &error));
            }
        };
        if is_alone {
            facade::go();
        } else if !port.is_going.swap(true, Ordering::Relaxed) {
            let go = this.getattr(intern!(py, "go"))?;
            event_loop.call_method1(intern!(py, "call_soon"), (go,))?;
        }
        Ok((future, call))
    }

    /// It is held for a moment, in which nothing of Python runs, so nobody waits for it who has
    /// the interpreter's lock.
    fn waiting(&self) -> MutexGuard<'_, Slab<Py<PyAny>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a future its result, unless nobody wants it any more.
    fn settle(&self, py: Python<'_>, completed: Completed) -> PyResult<()> {
        let waiting = self.waiting().try_remove(completed.place);
        let Some(future) = waiting else {
            return Ok(());
        };
        let future = future.bind(py);
        if future.call_method0(intern!(py, "done"))?.is_truthy()? {
            return Ok(());
        }
        // PyO3 panics where it has no memory for something short: that is no other call's business.
        let shown = catch_unwind(AssertUnwindSafe(|| match completed.result {
            Ok(answer) => answer(py),
            Err(error) => Err(raised(py, &error)),
        }));
        let no_memory = |_| Err(PyMemoryError::new_err("out of memory for a result"));
        let shown = shown.unwrap_or_else(no_memory);
        match shown {
            Ok(value) => future.call_method1(intern!(py, "set_result"), (value,))?,
            Err(error) => {
                let error = error.into_value(py);
                future.call_method1(intern!(py, "set_exception"), (error,))?
            }
        };
        Ok(())
    }

    /// Ends what waits in a forked process, whose parent alone gets the results.
    fn end(&self, py: Python<'_>) {
        let why = "this call was started before the process was forked: only the parent receives \
                   its result";
        let error = annulet::Error::new(annulet::ErrorKind::Closed, why);
        let waiting = std::mem::take(&mut *self.waiting());
        for (_, future) in waiting {
            let future = future.bind(py);
            let error = raised(py, &error).into_value(py);
            // A call that was given up takes nothing, and neither does a loop that is closed.
            let _ = future.call_method1(intern!(py, "set_exception"), (error,));
            // Looked at, or Python complains of it where nobody goes on with the loop.
            let _ = future.call_method0(intern!(py, "exception"));
        }
    }
}

/// Called by the interpreter in a forked process, in which no thread is left that would settle what
/// the parent's event loops wait for.
#[pyfunction]
pub(crate) fn forked(py: Python<'_>) -> PyResult<()> {
    let Some(ports) = PORTS.get(py) else {
        return Ok(());
    };
    let ports = ports.bind(py).call_method0(intern!(py, "values"))?;
    for known in ports.try_iter()? {
        let known = known?;
        if let Ok(known) = known.cast::<PyWeakrefReference>()
            && let Some(port) = known.upgrade_as::<Port>()?
        {
            port.get().end(py);
        }
    }
    Ok(())
}

#[pymethods]
impl Port {
    /// For the garbage collector: futures know their loop, which knows this.
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        // Nobody holds it while the collector runs.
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

    /// Lets everything run that was begun.
    fn go(&self) {
        self.is_going.store(false, Ordering::Relaxed);
        facade::go();
    }

    /// Called by the event loop when there are results.
    fn deliver(&self, py: Python<'_>) -> PyResult<()> {
        // What a forked process would read here is its parent's.
        if self.process != facade::process() {
            return Ok(());
        }
        // What is pushed from here on wakes the loop again.
        let mut woken = [0; 16];
        match (&self.woken).read(&mut woken) {
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        let completed = self.completions.take(Vec::new());
        let mut result = Ok(());
        for one in completed {
            // One future that takes no result must not keep the others from theirs.
            result = result.and(self.settle(py, one));
        }
        result
    }
}
