//! A client and its sessions.

use crate::bucket::Bucket;
use crate::convert::Binary;
use crate::errors::py_error;
use crate::operation::Operation;
use crate::request::{Named, filled};
use crate::values::IntoPython;
use annulet::facade;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// A client of one cluster.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Client {
    client: facade::Client,
}

/// A session of a client.
#[pyclass(frozen, module = "annulet._annulet")]
pub(crate) struct Session {
    session: facade::Session,
}

/// Returns an operation that connects a client.
#[pyfunction]
#[pyo3(signature = (**options))]
pub(crate) fn connect(options: Option<&Named<'_>>) -> PyResult<Operation> {
    let options = filled(None, options)?;
    Ok(Operation::new(facade::Client::connect(options)))
}

impl IntoPython for facade::Client {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Client { client: self }.into_bound_py_any(py)
    }
}

#[pymethods]
impl Client {
    fn origin(&self) -> Option<(String, String, u16)> {
        let origin = facade::Origin::of_client(&self.client)?;
        Some((origin.cluster, origin.host, origin.port))
    }

    fn default_bucket(&self) -> String {
        self.client.default_bucket()
    }

    fn bucket(&self, py: Python<'_>, name: &str) -> PyResult<Bucket> {
        let bucket = self
            .client
            .bucket(name)
            .map_err(|error| py_error(py, &error))?;
        Ok(Bucket::new(bucket))
    }

    fn session(&self, py: Python<'_>) -> PyResult<Session> {
        let session = self
            .client
            .session()
            .map_err(|error| py_error(py, &error))?;
        Ok(Session { session })
    }

    fn session_from(&self, py: Python<'_>, token: Binary) -> PyResult<Session> {
        let session = self.client.session_from(&token.0);
        let session = session.map_err(|error| py_error(py, &error))?;
        Ok(Session { session })
    }

    #[pyo3(signature = (name, arguments, /, **options))]
    fn call<'py>(
        &self,
        name: String,
        arguments: Option<&Named<'py>>,
        options: Option<&Named<'py>>,
    ) -> PyResult<Operation> {
        let request = filled(arguments, options)?;
        Ok(Operation::new(self.client.call(name, request)))
    }

    fn statistics<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let statistics = self
            .client
            .statistics()
            .map_err(|error| py_error(py, &error))?;
        let counts = PyDict::new(py);
        for (name, count) in statistics.by_name() {
            counts.set_item(name, count)?;
        }
        Ok(counts)
    }

    fn close(&self) -> Operation {
        Operation::new(self.client.close())
    }
}

#[pymethods]
impl Session {
    fn bucket(&self, py: Python<'_>, name: &str) -> PyResult<Bucket> {
        let bucket = self
            .session
            .bucket(name)
            .map_err(|error| py_error(py, &error))?;
        Ok(Bucket::new(bucket))
    }

    fn to_bytes(&self) -> Operation {
        Operation::new(self.session.to_bytes())
    }
}
