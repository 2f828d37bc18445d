//! The native module of the Python package. It translates between Python and the client's facade,
//! and contains no client logic.
//!
//! # Layout
//! - [`client`], [`bucket`], [`lock`], [`watch`]: handles, whose methods return operations
//! - [`merges`]: counters and sets for the built-in merges
//! - [`operation`]: a pending call, which runs either blocking or on an event loop
//! - [`port`]: delivers results to an event loop in batches
//! - [`log`]: passes the core's events to `logging`
//! - [`interpreter`]: calls of Python code, and the check for a second interpreter
//! - [`platform`]: fork detection, and the socket that wakes an event loop
//! - [`request`], [`convert`], [`values`], [`errors`]: conversion of arguments, results and errors

/// For Rust's allocations only; the interpreter keeps its own allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod bucket;
mod client;
mod convert;
mod errors;
mod interpreter;
mod lock;
mod log;
mod merges;
mod operation;
mod platform;
mod port;
mod request;
mod values;
mod watch;

/// The native module. Import the `annulet` package instead.
// No test runs on a free-threaded interpreter, so importing the module turns the GIL on.
#[pyo3::pymodule(gil_used = true)]
mod _annulet {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::bucket::{Bucket, Fill, Merging, Scan, Update};
    #[pymodule_export]
    use crate::client::{Client, Session, connect};
    #[pymodule_export]
    use crate::lock::Lock;
    #[pymodule_export]
    use crate::merges::{counter_add, counter_total, set_elements, set_of};
    #[pymodule_export]
    use crate::operation::Operation;
    #[pymodule_export]
    use crate::platform::process;
    #[pymodule_export]
    use crate::port::{Port, forked};
    #[pymodule_export]
    use crate::values::{BucketMoveStatus, BucketPolicy, Count, Entry, ScanEntry, Written};
    #[pymodule_export]
    use crate::watch::Watch;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::interpreter::check_single(module.py())?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))?;
        annulet::facade::collect_logs();
        Ok(crate::platform::register_fork_handler()?)
    }
}
