//! Passes the core's events to the logger `annulet.client`.

use crate::interpreter::call_method;
use annulet::facade::{self, LogRecord};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;

/// Logs the queued events. A broken handler does not fail the call that has just ended, but an
/// interrupt is raised.
pub(crate) fn flush(py: Python<'_>) -> PyResult<()> {
    for record in facade::take_logs() {
        match log(py, record) {
            Err(error) if error.is_instance_of::<PyException>(py) => {
                error.write_unraisable(py, None)
            }
            result => result?,
        }
    }
    Ok(())
}

fn log(py: Python<'_>, record: LogRecord) -> PyResult<()> {
    let logging = py.import("logging")?;
    let logger = call_method(&logging, "getLogger", ("annulet.client",))?;
    let level = if record.is_warning { "warning" } else { "info" };
    call_method(&logger, level, (record.message,)).map(drop)
}
