//! The status of a node's background workers.

use crate::names::named;
use serde::{Deserialize, Serialize};

/// The most workers in one report.
pub const WORKERS_MAX: usize = 64;
/// A node cuts the text of an error at this many bytes.
pub const ERROR_BYTES_MAX: usize = 512;

/// One background worker of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// Its name, such as `purge`. Later versions may add workers.
    pub name: String,
    /// What it is doing.
    pub state: WorkerState,
    /// The unit of `total` and `per_second`, such as `records` or `bytes`.
    pub unit: String,
    /// The work that it has done since the node started.
    pub total: u64,
    /// Its rate over about the last ten seconds.
    pub per_second: u64,
    /// The work that is left, if the worker can tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog: Option<u64>,
    /// The unit of `backlog`.
    pub backlog_unit: String,
    /// Its last error, which may be the failure of a request to another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The time since that error, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error_age_ms: Option<u64>,
}

named! {
    /// What a worker is doing.
    #[derive(Default)]
    #[non_exhaustive]
    pub enum WorkerState {
        /// It has nothing to do.
        #[default]
        Idle = "idle",
        /// It has work, which it may pace.
        Working = "working",
        /// Its last step failed, and will be retried.
        Failing = "failing",
        /// A state that this version does not recognize.
        Other = "other",
    }
    else Other
}
