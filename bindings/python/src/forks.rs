//! Detects forks, including those of a C host program that does not notify the interpreter.

use pyo3::pyfunction;
use std::ffi::c_int;
use std::io;

type Handler = Option<extern "C" fn()>;

unsafe extern "C" {
    /// Registers POSIX fork handlers: before the fork, then in the parent and in the child.
    fn pthread_atfork(prepare: Handler, parent: Handler, child: Handler) -> c_int;
}

/// Runs in the child before `fork` returns.
extern "C" fn in_child() {
    annulet::facade::forked();
}

/// Identifies this process. The number changes in a forked child.
#[pyfunction]
pub(crate) fn process() -> u32 {
    annulet::facade::process()
}

/// Registers the fork handler.
///
/// # Errors
/// If the system is out of memory.
pub(crate) fn register_handler() -> io::Result<()> {
    // SAFETY: the handler only increments an atomic, which is safe in the child of a multithreaded
    // process. It stays loaded, because Python never unloads extension modules.
    match unsafe { pthread_atfork(None, None, Some(in_child)) } {
        0 => {
            annulet::facade::count_forks();
            Ok(())
        }
        error => Err(io::Error::from_raw_os_error(error)),
    }
}
