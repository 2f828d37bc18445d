//! The metrics of the keys that gets and writes read from disk, and of the cluster's disk space.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskMetrics {
    reads: Counter,
    pub(crate) wait_seconds: Counter<f64, AtomicU64>,
    pub(crate) bound: Gauge,
    pub(crate) without_room: Gauge,
    pub(crate) rebuild_shortfall: Gauge,
}

impl DiskMetrics {
    pub(super) fn add_to(&self, registry: &mut Registry) {
        let help = "Uncached keys that reader threads read for gets and writes";
        registry.register("disk_reads", help, self.reads.clone());
        let help = "Estimated time that those reads waited for the disk, summed over the threads";
        registry.register("disk_read_wait_seconds", help, self.wait_seconds.clone());
        let help = "1 while, on average, more reads wait for the disk than limits.reader_threads";
        registry.register("disk_bound", help, self.bound.clone());
        let help = "On the controller, the nodes whose disks cannot take another partition";
        registry.register("nodes_without_room", help, self.without_room.clone());
        let help = "On the controller, the space that a rebuild of the largest node would lack";
        let shortfall = self.rebuild_shortfall.clone();
        registry.register("rebuild_shortfall_bytes", help, shortfall);
    }

    pub(crate) fn record(&self, reads: usize, wait: Duration) {
        self.reads.inc_by(reads as u64);
        self.wait_seconds.inc_by(wait.as_secs_f64());
    }
}
