//! The metrics of anti-entropy, crash recovery and purging.

use annulet_protocol::repair::status::RepairReport;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub(crate) struct RepairMetrics {
    pub(crate) records: Counter,
    pub(crate) bytes: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) purged: Counter,
    pub(crate) write_delay: Counter<f64, AtomicU64>,
    pub(crate) indexed: Counter,
    pub(crate) mismatches: Counter,
    lag_seconds: Gauge,
    interval_seconds: Gauge,
    recovering: Gauge,
    purge_delays: Gauge,
}

impl RepairMetrics {
    pub(super) fn add_to(&self, registry: &mut Registry) {
        let help = "Records that anti-entropy pulled from other replicas";
        registry.register("repair_records", help, self.records.clone());
        let help = "Bytes of the anti-entropy requests that this node sent, and of their replies";
        registry.register("repair_bytes", help, self.bytes.clone());
        let help = "Bytes of records that anti-entropy read, for this node and for its peers";
        registry.register("repair_read_bytes", help, self.read_bytes.clone());
        let help = "Time since this node last had every write that its peers held";
        registry.register("repair_lag_seconds", help, self.lag_seconds.clone());
        let help = "Pause between anti-entropy passes if many peers have lengthened it, else 0";
        registry.register(
            "repair_interval_seconds",
            help,
            self.interval_seconds.clone(),
        );
        let help = "Ranges that this node does not serve until it has recovered them";
        registry.register("recovering_ranges", help, self.recovering.clone());
        let help = "Tombstones and expired records that were purged";
        registry.register("purged_records", help, self.purged.clone());
        let help = "Time for which write requests waited for purging";
        registry.register("purge_write_delay_seconds", help, self.write_delay.clone());
        let help = "Ranges that were scanned because they had no fingerprints";
        registry.register("indexed_ranges", help, self.indexed.clone());
        let help = "Ranges whose fingerprints a scan found to differ from their records";
        registry.register("fingerprint_mismatches", help, self.mismatches.clone());
        let help = "Reasons why records that are due are not being purged";
        registry.register("purge_delays", help, self.purge_delays.clone());
    }

    /// Sets the gauges.
    pub(crate) fn update(&self, report: &RepairReport) {
        let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let lag_ms = report.lags.iter().map(|lag| lag.lag_ms).max();
        self.lag_seconds.set(gauge(lag_ms.unwrap_or(0) / 1_000));
        let interval_ms = report.lags.first().map_or(0, |lag| lag.interval_ms);
        self.interval_seconds.set(gauge(interval_ms / 1_000));
        self.recovering.set(gauge(report.recovering_ranges));
        self.purge_delays
            .set(gauge(report.purge_delays.len() as u64));
    }
}
