//! The node's metrics, in Prometheus's text format.

mod about;
pub(crate) mod buckets;
pub(crate) mod disk;
mod forwarding;
mod repair;
mod workers;

use crate::disk::Space;
use crate::log;
use crate::storage::{Health, Stall, Usage};
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_replica::hints::store::Tally;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::time::Duration;

/// Media type of the exposition.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Labels of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    pub(crate) endpoint: &'static str,
    pub(crate) status: u16,
}

/// The label of a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RefusalLabels {
    pub(crate) kind: &'static str,
}

/// Why the node closed a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ClosedLabels {
    pub(crate) why: &'static str,
}

/// All metrics of a node.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) requests: Family<RequestLabels, Counter>,
    pub(crate) request_seconds: Histogram,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) reads: Counter,
    pub(crate) writes: Counter,
    pub(crate) bulk_operations: Counter,
    pub(crate) refusals: Family<RefusalLabels, Counter>,
    pub(crate) reads_from_memory: Counter,
    pub(crate) scan_examined: Counter,
    pub(crate) scan_returned: Counter,
    pub(crate) write_batch: Histogram,
    pub(crate) sync_seconds: Histogram,
    pub(crate) disk_slow: Gauge,
    pub(crate) disk: disk::DiskMetrics,
    pub(crate) connections: Gauge,
    pub(crate) closed: Family<ClosedLabels, Counter>,
    pub(crate) handshakes_failed: Counter,
    pub(crate) certificate_reloads: Counter,
    pub(crate) certificate_errors: Counter,
    pub(crate) clock_offset_ms: Gauge,
    pub(crate) clock_trusted: Gauge,
    pub(crate) safe_time_lag_seconds: Gauge,
    pub(crate) peers_heard: Gauge,
    pub(crate) peers_disagreeing: Gauge,
    pub(crate) epoch: Gauge,
    pub(crate) epoch_lookups: Counter,
    pub(crate) epoch_unfinished: Gauge,
    pub(crate) auto_removals: Counter,
    pub(crate) auto_remove_refused: Gauge,
    pub(crate) hints_delivered: Counter,
    pub(crate) hints_corrupt: Counter,
    pub(crate) copied_bytes: Counter,
    pub(crate) sibling_explosions: Counter,
    pub(crate) corrupt: Counter,
    pub(crate) restored: Counter,
    pub(crate) corrupt_waiting: Gauge,
    pub(crate) repair: repair::RepairMetrics,
    pub(crate) about: about::About,
    pub(crate) workers: workers::WorkerMetrics,
    pub(crate) buckets: buckets::BucketMetrics,
    hints: Hints,
    pub(crate) forwarding: forwarding::Forwarding,
    levels: Levels,
    store: StoreHealth,
}

/// The storage engine's write stalls and background errors.
#[derive(Debug, Default)]
struct StoreHealth {
    stall: Gauge,
    stall_seconds: Counter,
    background_errors: Counter,
}

/// The gauges of stored hints.
#[derive(Debug, Default)]
struct Hints {
    waiting: Gauge,
    quarantined: Gauge,
    bytes: Gauge,
}

/// The gauges that are sampled at each scrape.
#[derive(Debug, Default)]
struct Levels {
    reads_queued: Gauge,
    writes_queued: Gauge,
    write_bytes_queued: Gauge,
    message_bytes: Gauge,
    memtables: Gauge,
    tables: Gauge,
    blobs: Gauge,
    cache: Gauge,
    pending_compaction: Gauge,
    keys: Gauge,
    disk_free: Gauge,
    disk_total: Gauge,
}

/// The queue depths at the time of a scrape.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnderWay {
    pub(crate) reads_queued: usize,
    pub(crate) writes_queued: usize,
    pub(crate) write_bytes_queued: usize,
    pub(crate) message_bytes: usize,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let seconds = || Histogram::new(exponential_buckets(50e-6, 2.0, 18));
        let mut metrics = Self {
            registry: Registry::with_prefix("annulet"),
            requests: Family::default(),
            request_seconds: seconds(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            bulk_operations: Counter::default(),
            refusals: Family::default(),
            reads_from_memory: Counter::default(),
            scan_examined: Counter::default(),
            scan_returned: Counter::default(),
            write_batch: Histogram::new(exponential_buckets(1.0, 2.0, 13)),
            sync_seconds: seconds(),
            disk_slow: Gauge::default(),
            disk: disk::DiskMetrics::default(),
            connections: Gauge::default(),
            closed: Family::default(),
            handshakes_failed: Counter::default(),
            certificate_reloads: Counter::default(),
            certificate_errors: Counter::default(),
            clock_offset_ms: Gauge::default(),
            clock_trusted: Gauge::default(),
            safe_time_lag_seconds: Gauge::default(),
            peers_heard: Gauge::default(),
            peers_disagreeing: Gauge::default(),
            epoch: Gauge::default(),
            epoch_lookups: Counter::default(),
            auto_removals: Counter::default(),
            auto_remove_refused: Gauge::default(),
            epoch_unfinished: Gauge::default(),
            hints_delivered: Counter::default(),
            hints_corrupt: Counter::default(),
            copied_bytes: Counter::default(),
            sibling_explosions: Counter::default(),
            corrupt: Counter::default(),
            restored: Counter::default(),
            corrupt_waiting: Gauge::default(),
            repair: repair::RepairMetrics::default(),
            about: about::About::default(),
            workers: workers::WorkerMetrics::default(),
            buckets: buckets::BucketMetrics::default(),
            hints: Hints::default(),
            forwarding: forwarding::Forwarding::default(),
            levels: Levels::default(),
            store: StoreHealth::default(),
        };
        // The clock is trusted until peers disagree with it.
        metrics.clock_trusted.set(1);
        // Prometheus's `rate` needs a sample from before the first refusal.
        for kind in RefusalKind::ALL.iter().map(|kind| kind.as_str()) {
            drop(metrics.refusals.get_or_create(&RefusalLabels { kind }));
        }
        for why in ["room", "limit"] {
            drop(metrics.closed.get_or_create(&ClosedLabels { why }));
        }
        metrics.register_traffic();
        metrics.register_cluster();
        metrics.register_background();
        metrics.register_levels();
        metrics.repair.add_to(&mut metrics.registry);
        metrics.forwarding.add_to(&mut metrics.registry);
        metrics.disk.add_to(&mut metrics.registry);
        metrics.about.add_to(&mut metrics.registry);
        metrics.workers.add_to(&mut metrics.registry);
        metrics.buckets.add_to(&mut metrics.registry);
        metrics.register_health();
        metrics
    }

    fn register_health(&mut self) {
        let Self {
            registry: r, store, ..
        } = self;
        let help = "Whether RocksDB is stalling writes: 0 no, 1 delayed, 2 stopped";
        r.register("store_write_stall", help, store.stall.clone());
        let help = "Time spent in write stalls, sampled once a second";
        r.register(
            "store_write_stall_seconds",
            help,
            store.stall_seconds.clone(),
        );
        let help = "Failed RocksDB flushes and compactions";
        r.register(
            "store_background_errors",
            help,
            store.background_errors.clone(),
        );
        let help = "Log lines dropped because standard error was blocked or closed";
        r.register("log_lines_dropped", help, log::DROPPED.clone());
    }

    /// Records a sample of the store's health, which stands for one `period`.
    pub(crate) fn record_health(&self, health: Health, period: Duration) {
        self.store.stall.set(match health.stall {
            Stall::None => 0,
            Stall::Delayed => 1,
            Stall::Stopped => 2,
        });
        if health.stall != Stall::None {
            self.store.stall_seconds.inc_by(period.as_secs());
        }
        let errors = &self.store.background_errors;
        errors.inc_by(health.background_errors.saturating_sub(errors.get()));
    }

    fn register_background(&mut self) {
        let Self {
            registry: r, hints, ..
        } = self;
        let help = "Hints waiting for delivery, counted once per target node";
        r.register("hints_waiting", help, hints.waiting.clone());
        let help = "Quarantined hints: a replica rejected them as corrupt or below its closed mark";
        r.register("hints_aside", help, hints.quarantined.clone());
        r.register("hint_bytes", "Bytes of stored hints", hints.bytes.clone());
        let help = "Hints delivered to their target nodes";
        r.register("hints_delivered", help, self.hints_delivered.clone());
        let help = "Failed reads of stored hints";
        r.register("hints_damaged", help, self.hints_corrupt.clone());
        let help = "Bytes streamed to this node during rebalancing";
        r.register("copied_bytes", help, self.copied_bytes.clone());
        let help = "Always 0; see annulet_repair_records_total";
        r.register("spread", help, Counter::<u64>::default());
        let help = "Writes that left a key with more than 25 siblings";
        r.register("crowded", help, self.sibling_explosions.clone());
        r.register(
            "damaged",
            "Stored records found to be corrupt",
            self.corrupt.clone(),
        );
        let help = "Corrupt records repaired from other replicas";
        r.register("restored", help, self.restored.clone());
        let help = "Corrupt records waiting for repair";
        r.register("damaged_waiting", help, self.corrupt_waiting.clone());
    }

    pub(crate) fn record_hints(&self, tally: &Tally) {
        let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let waiting = tally.waiting.values().sum();
        self.hints.waiting.set(gauge(waiting));
        self.hints.quarantined.set(gauge(tally.quarantined));
        self.hints.bytes.set(gauge(tally.bytes));
    }

    fn register_traffic(&mut self) {
        let Self { registry: r, .. } = self;
        r.register(
            "requests",
            "Requests by endpoint and HTTP status; 499 means cancelled by the client",
            self.requests.clone(),
        );
        let help = "Latency of data requests, until the reply or until the client cancels";
        r.register("request_seconds", help, self.request_seconds.clone());
        r.register(
            "received_bytes",
            "Bytes of request bodies",
            self.received_bytes.clone(),
        );
        r.register(
            "sent_bytes",
            "Bytes of reply bodies",
            self.sent_bytes.clone(),
        );
        r.register("reads", "Read operations", self.reads.clone());
        r.register("writes", "Write operations", self.writes.clone());
        let help = "Operations of bulk commands, which yield to applications";
        r.register("bulk_operations", help, self.bulk_operations.clone());
        r.register("refusals", "Refusals, by kind", self.refusals.clone());
        let help = "Read operations served entirely from memory";
        r.register("reads_from_memory", help, self.reads_from_memory.clone());
        let help = "Records that scans read, including deleted keys and those without the prefix";
        r.register("scan_examined_records", help, self.scan_examined.clone());
        let help = "Records with a value that scans returned";
        r.register("scan_returned_records", help, self.scan_returned.clone());
        r.register(
            "write_batch",
            "Writes per group commit",
            self.write_batch.clone(),
        );
        r.register(
            "sync_seconds",
            "Duration of write-ahead log syncs",
            self.sync_seconds.clone(),
        );
        let help = "1 while the latest sync of the write-ahead log has taken over a second";
        r.register("disk_slow", help, self.disk_slow.clone());
        r.register("connections", "Open connections", self.connections.clone());
        let help = "Connections closed because they were idle, stalled or revoked, or at the limit";
        r.register("connections_closed", help, self.closed.clone());
        r.register(
            "handshakes_failed",
            "Failed TLS handshakes",
            self.handshakes_failed.clone(),
        );
        let help = "Successful certificate reloads";
        r.register(
            "certificate_reloads",
            help,
            self.certificate_reloads.clone(),
        );
        let help = "Failed certificate reloads";
        r.register("certificate_errors", help, self.certificate_errors.clone());
    }

    fn register_cluster(&mut self) {
        let Self { registry: r, .. } = self;
        let help = "Median of the peers' clocks minus this node's clock";
        r.register("clock_offset_ms", help, self.clock_offset_ms.clone());
        let help = "Whether this node's clock is accurate enough to accept client writes";
        r.register("clock_trusted", help, self.clock_trusted.clone());
        let help = "Cluster time minus the safe time by which data is reclaimed";
        let lag = self.safe_time_lag_seconds.clone();
        r.register("safe_time_lag_seconds", help, lag);
        r.register(
            "peers_heard",
            "Peers with a recent heartbeat",
            self.peers_heard.clone(),
        );
        let help = "Peers with a different view at the same epoch: their cluster files differ";
        r.register("peers_disagreeing", help, self.peers_disagreeing.clone());
        r.register("epoch", "The epoch in effect", self.epoch.clone());
        let help = "Lookups of a newer epoch triggered by a request";
        r.register("epoch_lookups", help, self.epoch_lookups.clone());
        let help = "Dead nodes that this node decommissioned while it was the controller";
        r.register("auto_removals", help, self.auto_removals.clone());
        let help = "Unreachable nodes that this node, as the controller, refuses to remove";
        r.register(
            "auto_remove_refused",
            help,
            self.auto_remove_refused.clone(),
        );
        let help = "Whether the outcome of a vote on the next epoch is still unknown to this node";
        r.register("epoch_unfinished", help, self.epoch_unfinished.clone());
    }

    fn register_levels(&mut self) {
        let Self {
            registry: r,
            levels,
            ..
        } = self;
        r.register("reads_queued", "Queued reads", levels.reads_queued.clone());
        r.register(
            "writes_queued",
            "Queued writes",
            levels.writes_queued.clone(),
        );
        let help = "Bytes of queued writes";
        r.register(
            "write_bytes_queued",
            help,
            levels.write_bytes_queued.clone(),
        );
        let help = "Bytes of requests and replies in memory";
        r.register("message_bytes", help, levels.message_bytes.clone());
        let help = "Bytes in memtables, not yet flushed to SST files";
        r.register("store_memtable_bytes", help, levels.memtables.clone());
        r.register(
            "store_table_bytes",
            "Bytes in SST files",
            levels.tables.clone(),
        );
        r.register(
            "store_blob_bytes",
            "Bytes in blob files, which hold large values",
            levels.blobs.clone(),
        );
        r.register(
            "store_cache_bytes",
            "Bytes in the block cache and the record cache",
            levels.cache.clone(),
        );
        let help = "Bytes pending compaction";
        r.register(
            "store_pending_compaction_bytes",
            help,
            levels.pending_compaction.clone(),
        );
        r.register(
            "store_keys",
            "Estimated number of stored keys",
            levels.keys.clone(),
        );
        let help = "Bytes available on the data disk";
        r.register("disk_free_bytes", help, levels.disk_free.clone());
        let help = "Bytes used plus bytes available on the data disk";
        r.register("disk_total_bytes", help, levels.disk_total.clone());
    }

    /// Counts the refusals in a reply.
    pub(crate) fn count_answers(&self, answers: &[Answer]) {
        for answer in answers {
            if let Answer::Refused(refusal) = answer {
                self.count_refusal(refusal.kind);
            }
        }
    }

    pub(crate) fn count_refusal(&self, kind: RefusalKind) {
        let kind = kind.as_str();
        self.refusals.get_or_create(&RefusalLabels { kind }).inc();
    }

    pub(crate) fn count_request(&self, endpoint: &'static str, status: u16) {
        self.requests
            .get_or_create(&RequestLabels { endpoint, status })
            .inc();
    }

    /// Samples the gauges, and encodes all metrics.
    pub(crate) fn text(&self, under_way: UnderWay, usage: Usage, space: Space) -> String {
        let levels = &self.levels;
        for (gauge, value) in [
            (&levels.reads_queued, under_way.reads_queued as u64),
            (&levels.writes_queued, under_way.writes_queued as u64),
            (
                &levels.write_bytes_queued,
                under_way.write_bytes_queued as u64,
            ),
            (&levels.message_bytes, under_way.message_bytes as u64),
            (&levels.memtables, usage.memtables),
            (&levels.tables, usage.tables),
            (&levels.blobs, usage.blobs),
            (&levels.cache, usage.cache),
            (&levels.pending_compaction, usage.pending_compaction),
            (&levels.keys, usage.keys),
            (&levels.disk_free, space.free),
            (&levels.disk_total, space.total),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        let mut text = String::new();
        // Only a metric that fails to write into memory could fail here.
        if let Err(error) = encode(&mut text, &self.registry) {
            tracing::error!(%error, "failed to encode metrics");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_trusted_metric_starts_at_one() {
        let text = Metrics::new().text(UnderWay::default(), Usage::default(), Space::default());
        let is_trusted = text.lines().any(|line| line == "annulet_clock_trusted 1");
        assert!(is_trusted, "{text}");
    }

    #[test]
    fn every_kind_of_refusal_starts_at_zero() {
        let text = Metrics::new().text(UnderWay::default(), Usage::default(), Space::default());
        for kind in RefusalKind::ALL {
            let series = format!("annulet_refusals_total{{kind=\"{}\"}} 0", kind.as_str());
            assert!(text.lines().any(|line| line == series), "{series}");
        }
    }
}
