//! The metrics of buckets that have a size limit.

use annulet_replica::size_limit::Usage;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

type Labels = [(&'static str, String); 1];
type Seconds = Counter<f64, AtomicU64>;

const GAUGES: [(&str, &str); 5] = [
    (
        "bucket_used_bytes",
        "Bytes of the keys and values in this node's share of a bucket",
    ),
    (
        "bucket_limit_bytes",
        "This node's share of a bucket's size limit",
    ),
    (
        "bucket_headers",
        "Records without a value that await purging",
    ),
    (
        "bucket_purge_delayed",
        "Whether records of the bucket are due and not being purged",
    ),
    (
        "bucket_evicting",
        "1 if the bucket evicts at its size limit, and 0 if the limit is a quota",
    ),
];
const COUNTERS: [(&str, &str); 4] = [
    (
        "bucket_evictions",
        "Values that this node chose for eviction",
    ),
    (
        "bucket_hits",
        "Reads of an evicting bucket that found a value",
    ),
    (
        "bucket_misses",
        "Reads of an evicting bucket that found no value",
    ),
    (
        "bucket_quota_refusals",
        "Writes refused by the bucket's quota",
    ),
];

#[derive(Debug, Default)]
pub(crate) struct BucketMetrics {
    gauges: [Family<Labels, Gauge>; GAUGES.len()],
    counters: [Family<Labels, Counter>; COUNTERS.len()],
    write_delay: Family<Labels, Seconds>,
}

/// The series of one bucket.
#[derive(Debug)]
pub(crate) struct Series {
    used_bytes: Gauge,
    limit_bytes: Gauge,
    headers: Gauge,
    pub(crate) purge_delayed: Gauge,
    pub(crate) evicting: Gauge,
    pub(crate) evictions: Counter,
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
    pub(crate) quota_refusals: Counter,
    pub(crate) write_delay: Seconds,
}

impl BucketMetrics {
    pub(super) fn add_to(&self, registry: &mut Registry) {
        for ((name, help), family) in GAUGES.into_iter().zip(&self.gauges) {
            registry.register(name, help, family.clone());
        }
        for ((name, help), family) in COUNTERS.into_iter().zip(&self.counters) {
            registry.register(name, help, family.clone());
        }
        let help = "Time for which write requests waited for eviction";
        registry.register("bucket_write_delay_seconds", help, self.write_delay.clone());
    }

    /// The series of a bucket, which are created if they do not exist.
    pub(crate) fn series(&self, name: &str) -> Series {
        let labels = &labels(name);
        let [used_bytes, limit_bytes, headers, purge_delayed, evicting] = self
            .gauges
            .each_ref()
            .map(|family| family.get_or_create(labels).clone());
        let [evictions, hits, misses, quota_refusals] = self
            .counters
            .each_ref()
            .map(|family| family.get_or_create(labels).clone());
        let write_delay = self.write_delay.get_or_create(labels).clone();
        Series {
            used_bytes,
            limit_bytes,
            headers,
            purge_delayed,
            evicting,
            evictions,
            hits,
            misses,
            quota_refusals,
            write_delay,
        }
    }

    pub(crate) fn remove(&self, name: &str) {
        let labels = &labels(name);
        for family in &self.gauges {
            family.remove(labels);
        }
        for family in &self.counters {
            family.remove(labels);
        }
        self.write_delay.remove(labels);
    }
}

impl Series {
    pub(crate) fn set_usage(&self, usage: Usage) {
        let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        self.used_bytes.set(gauge(usage.bytes));
        self.limit_bytes.set(gauge(usage.limit_bytes));
        self.headers.set(gauge(usage.headers));
    }
}

fn labels(name: &str) -> Labels {
    [("bucket", name.to_owned())]
}
