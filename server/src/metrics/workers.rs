//! The metrics of the background workers.

use annulet_protocol::workers::{WorkerState, WorkerStatus};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Gauges = Family<[(&'static str, String); 1], Gauge>;

#[derive(Debug, Default)]
pub(crate) struct WorkerMetrics {
    backlog: Gauges,
    failing: Gauges,
}

impl WorkerMetrics {
    pub(super) fn add_to(&self, registry: &mut Registry) {
        let help = "Work that a background worker has left, in that worker's unit";
        registry.register("worker_backlog", help, self.backlog.clone());
        let help = "Whether the last step of a background worker failed";
        registry.register("worker_failing", help, self.failing.clone());
    }

    /// Sets the gauges.
    pub(crate) fn update(&self, workers: Vec<WorkerStatus>) {
        for worker in workers {
            let labels = &[("worker", worker.name)];
            let backlog = i64::try_from(worker.backlog.unwrap_or(0)).unwrap_or(i64::MAX);
            let is_failing = worker.state == WorkerState::Failing;
            self.backlog.get_or_create(labels).set(backlog);
            self.failing.get_or_create(labels).set(is_failing.into());
        }
    }
}
