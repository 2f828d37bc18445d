//! Fork detection. Every handle of a binding checks on each call that it belongs to the current
//! process, and the process id would cost a system call each time.

use annulet_coordinator::{Error, ErrorKind};
use std::sync::atomic::{AtomicU32, Ordering};

/// One more than the number of forks since counting began; 0 if forks are not counted.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// A number that a forked process does not share with its parent.
pub fn process() -> u32 {
    match FORKS.load(Ordering::Relaxed) {
        0 => std::process::id(),
        forks => forks,
    }
}

/// The error for using a parent's handle in a forked process.
pub(super) fn not_ours() -> Error {
    let why = "this client was connected before the process was forked: connect a new one in the \
               child";
    Error::new(ErrorKind::Closed, why)
}

/// Makes [`process`] count forks instead of reading the process id. Call it before anything else,
/// and only from a binding that calls [`forked`] after every fork or cannot fork.
pub fn count_forks() {
    // Another thread may have started counting already.
    let _ = FORKS.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed);
}

/// Records a fork, after which the parent's handles are unusable. Call it first in the child. It is
/// async-signal-safe, so a `pthread_atfork` handler can call it.
pub fn forked() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}
