//! Guards against a second interpreter in the process, and against one that is exiting.

use pyo3::exceptions::PyImportError;
use pyo3::ffi::{self, PyObject};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};
use std::sync::OnceLock;

/// Refuses any interpreter but the first, whose classes and objects this module keeps in statics.
pub(crate) fn check_single(_: Python<'_>) -> PyResult<()> {
    static FIRST: OnceLock<i64> = OnceLock::new();
    // SAFETY: the thread holds the GIL, so it has an interpreter.
    let id = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };
    if *FIRST.get_or_init(|| id) == id {
        return Ok(());
    }
    Err(PyImportError::new_err(
        "annulet works in only one interpreter of a process, and another has imported it: give \
         each application its own process, with `WSGIDaemonProcess` and `WSGIApplicationGroup \
         %{GLOBAL}` in mod_wsgi, or `single-interpreter = true` in uWSGI",
    ))
}

/// Calls Python code. Use it in place of PyO3's `call` methods.
///
/// Python code can release the GIL. Before 3.14, an exiting interpreter ends a daemon thread that
/// wants it back with `pthread_exit`, and unwinding our frames would abort the process. This blocks
/// the thread instead, as Python 3.14 does, and as PyO3 does where it takes the GIL itself.
pub(crate) fn call<'py>(
    function: &Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py, Output = Bound<'py, PyTuple>, Error: Into<PyErr>>,
    keywords: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyAny>> {
    type Object = *mut PyObject;
    type Plain = unsafe extern "C" fn(Object, Object, Object) -> Object;
    type Unwinding = unsafe extern "C-unwind" fn(Object, Object, Object) -> Object;
    let py = function.py();
    let arguments = arguments.into_pyobject(py).map_err(Into::into)?;
    let keywords = keywords.map_or(std::ptr::null_mut(), Bound::as_ptr);
    // The optimiser must not see PyO3's declaration, which rules out unwinding.
    let plain: Plain = std::hint::black_box(ffi::PyObject_Call);
    let guard = Block;
    // SAFETY: the two ABIs differ only in unwinding. The thread holds the GIL and the arguments,
    // and the result is a new reference or null.
    unsafe {
        let unwinding = std::mem::transmute::<Plain, Unwinding>(plain);
        let result = unwinding(function.as_ptr(), arguments.as_ptr(), keywords);
        std::mem::forget(guard);
        Bound::from_owned_ptr_or_err(py, result)
    }
}

/// [`call`] for a method, without keywords.
pub(crate) fn call_method<'py>(
    object: &Bound<'py, PyAny>,
    name: impl IntoPyObject<'py, Target = PyString>,
    arguments: impl IntoPyObject<'py, Output = Bound<'py, PyTuple>, Error: Into<PyErr>>,
) -> PyResult<Bound<'py, PyAny>> {
    call(&object.getattr(name)?, arguments, None)
}

/// Blocks the thread that unwinds through it.
struct Block;

impl Drop for Block {
    fn drop(&mut self) {
        loop {
            std::thread::park();
        }
    }
}
