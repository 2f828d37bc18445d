//! A client and its sessions.

use crate::bucket::Bucket;
use crate::convert::{Binary, Credential, Milliseconds, SaturatingInt};
use crate::errors::py_error;
use crate::operation::Operation;
use crate::values::IntoPython;
use annulet::facade::{self, BucketChanges, BucketMoveOptions, BucketOptions, ConnectOptions};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use std::path::PathBuf;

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
#[expect(
    clippy::too_many_arguments,
    reason = "each is a keyword argument in Python"
)]
pub(crate) fn connect(
    url: Option<String>,
    profile: Option<PathBuf>,
    seeds: Option<Vec<String>>,
    ca: Option<Credential>,
    cert: Option<Credential>,
    key: Option<Credential>,
    address_map: Option<Vec<(String, String)>>,
    lazy: bool,
    connect_timeout: Option<Milliseconds>,
    timeout: Option<Milliseconds>,
    level: Option<String>,
    zone: Option<String>,
    region: Option<String>,
    connections_max: Option<SaturatingInt>,
    idle_after: Option<Milliseconds>,
    check_one_in: Option<SaturatingInt>,
    circuit_breaker: bool,
    failover: bool,
) -> Operation {
    Operation::new(facade::Client::connect(ConnectOptions {
        url,
        profile,
        seeds,
        ca: ca.map(|ca| ca.0),
        cert: cert.map(|cert| cert.0),
        key: key.map(|key| key.0),
        address_map,
        lazy,
        connect_timeout_ms: connect_timeout.map(|ms| ms.0),
        timeout_ms: timeout.map(|ms| ms.0),
        level,
        zone,
        region,
        connections_max: connections_max.map(|most| most.0),
        idle_after_ms: idle_after.map(|ms| ms.0),
        check_one_in: check_one_in.map(|one_in| one_in.0),
        circuit_breaker,
        failover,
    }))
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

    #[expect(
        clippy::too_many_arguments,
        reason = "each is a keyword argument in Python"
    )]
    fn create_bucket(
        &self,
        name: String,
        mode: Option<String>,
        replicas: Option<SaturatingInt>,
        durability: Option<String>,
        read_level: Option<String>,
        write_level: Option<String>,
        ttl: Option<Milliseconds>,
        merge: Option<String>,
        grace: Option<Milliseconds>,
        max_bytes: Option<f64>,
        evict: Option<bool>,
        cache: Option<f64>,
        regions: Option<Vec<String>>,
        if_absent: bool,
        group_by: Option<String>,
        group_max_bytes: Option<f64>,
    ) -> Operation {
        let options = BucketOptions {
            mode,
            replicas: replicas.map(|replicas| replicas.0),
            durability,
            read_level,
            write_level,
            ttl_ms: ttl.map(|ms| ms.0),
            merge,
            grace_ms: grace.map(|ms| ms.0),
            max_bytes,
            evict,
            cache,
            regions,
            if_absent,
            group_by,
            group_max_bytes,
        };
        Operation::new(self.client.create_bucket(name, options))
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "each is a keyword argument in Python"
    )]
    fn set_bucket(
        &self,
        name: String,
        read_level: Option<String>,
        write_level: Option<String>,
        ttl: Option<Milliseconds>,
        grace: Option<Milliseconds>,
        max_bytes: Option<f64>,
        evict: Option<bool>,
        regions: Option<Vec<String>>,
        group_by: Option<String>,
        group_max_bytes: Option<f64>,
    ) -> Operation {
        let changes = BucketChanges {
            read_level,
            write_level,
            ttl_ms: ttl.map(|ms| ms.0),
            grace_ms: grace.map(|ms| ms.0),
            max_bytes,
            evict,
            regions,
            group_by,
            group_max_bytes,
        };
        Operation::new(self.client.set_bucket(name, changes))
    }

    fn delete_bucket(&self, name: String) -> Operation {
        Operation::new(self.client.delete_bucket(name))
    }

    fn move_bucket(
        &self,
        name: String,
        replicas: Option<SaturatingInt>,
        regions: Option<Vec<String>>,
    ) -> Operation {
        let options = BucketMoveOptions {
            replicas: replicas.map(|replicas| replicas.0),
            regions,
        };
        Operation::new(self.client.move_bucket(name, options))
    }

    fn cancel_bucket_move(&self, name: String) -> Operation {
        Operation::new(self.client.cancel_bucket_move(name))
    }

    fn bucket_move_status(&self, name: String) -> Operation {
        Operation::new(self.client.bucket_move_status(name))
    }

    fn erase_deleted_buckets(&self) -> Operation {
        Operation::new(self.client.erase_deleted_buckets())
    }

    fn erasure_status(&self) -> Operation {
        Operation::new(self.client.erasure_status())
    }

    fn buckets(&self) -> Operation {
        Operation::new(self.client.buckets())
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
