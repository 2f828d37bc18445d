//! Which process this is. Whatever is handed to another language knows the one that it belongs to,
//! and looks on every call; the system's own number takes a system call each time.

use annulet_coordinator::{Error, ErrorKind};
use std::sync::atomic::{AtomicU32, Ordering};

/// One more than the forks between the process that began to count them and this one; 0: nobody
/// counts.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// A number that a forked process does not share with its parent.
pub fn process() -> u32 {
    match FORKS.load(Ordering::Relaxed) {
        0 => std::process::id(),
        forks => forks,
    }
}

/// What a forked process is told that uses something of its parent's.
pub(super) fn not_ours() -> Error {
    let why = "this client was connected before the process was forked: connect a new one in the \
               child";
    Error::new(ErrorKind::Closed, why)
}

/// To be called before anything else of this module, by languages that call [`forked`] or cannot
/// fork: [`process`] takes their word for it.
pub fn count_forks() {
    // Counted already, if this is another thread's turn.
    let _ = FORKS.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed);
}

/// To be called first in a process that was forked: from here on, nothing of the parent's is used.
/// It may be called where only little may be done, as in a handler of `pthread_atfork`.
pub fn forked() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}
