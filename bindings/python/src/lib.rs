//! The native module of the Python package: translates between Python and the façade of the client
//! core, and decides nothing.
//!
//! # Layout
//! - [`client`], [`bucket`], [`lock`], [`watch`]: handles, whose calls give operations
//! - [`merges`]: what is in buckets that merge by themselves
//! - [`operation`]: a call that was made, and two ways to let it run: for a caller that blocks, and
//!   for an event loop
//! - [`port`]: how results reach an event loop, many with one wake-up
//! - [`forks`]: how a forked process notices that it is one
//! - [`convert`]: what Python gives; [`values`]: what it gets; [`errors`]: and what is raised

/// Of Rust's part only: what the interpreter owns is its own business.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod bucket;
mod client;
mod convert;
mod errors;
mod forks;
mod lock;
mod merges;
mod operation;
mod port;
mod values;
mod watch;

/// The module; the package around it is what users import.
// No test runs on a free-threaded interpreter, so importing the module turns the GIL on.
#[pyo3::pymodule(gil_used = true)]
mod _annulet {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::bucket::{Bucket, Merging, Scan, Update};
    #[pymodule_export]
    use crate::client::{Client, Session, connect};
    #[pymodule_export]
    use crate::forks::process;
    #[pymodule_export]
    use crate::lock::Lock;
    #[pymodule_export]
    use crate::merges::{counter_add, counter_total, set_elements, set_of};
    #[pymodule_export]
    use crate::operation::Operation;
    #[pymodule_export]
    use crate::port::{Port, forked};
    #[pymodule_export]
    use crate::values::{BucketPolicy, Count, Entry, ScanEntry, Written};
    #[pymodule_export]
    use crate::watch::Watch;

    #[pymodule_init]
    fn init(_module: &Bound<'_, PyModule>) -> PyResult<()> {
        Ok(crate::forks::notice()?)
    }
}
