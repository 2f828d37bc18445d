//! Notices forks, also those of programs in C around the interpreter, which do not all tell it.

use pyo3::pyfunction;
use std::ffi::c_int;
use std::io;

type Handler = Option<extern "C" fn()>;

unsafe extern "C" {
    /// Of POSIX; what is called before a fork, after it in the parent, and in the child.
    fn pthread_atfork(prepare: Handler, parent: Handler, child: Handler) -> c_int;
}

/// Called in a forked process before anything else.
extern "C" fn in_child() {
    annulet::facade::forked();
}

/// A number that is different in a forked process.
#[pyfunction]
pub(crate) fn process() -> u32 {
    annulet::facade::process()
}

/// Notices every fork from here on.
///
/// # Errors
/// If the system has no memory for it.
pub(crate) fn notice() -> io::Result<()> {
    // SAFETY: all that the function does is to add to an atomic number, which is allowed in a child
    // of a process of many threads; and it stays loaded, as all modules of Python's do.
    match unsafe { pthread_atfork(None, None, Some(in_child)) } {
        0 => {
            annulet::facade::count_forks();
            Ok(())
        }
        error => Err(io::Error::from_raw_os_error(error)),
    }
}
