//! The metrics of forwarding, and of other traffic between regions.

use annulet_protocol::status::RegionBacklog;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

type Seconds = Gauge<f64, AtomicU64>;

#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    lag_seconds: Seconds,
    bytes: Gauge,
    region_lag_seconds: Family<Destination, Seconds>,
    region_bytes: Family<Destination, Gauge>,
    pub(crate) delivered: Counter,
    pub(crate) dropped: Counter,
    pub(crate) wan_bytes: Counter,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Destination {
    to_region: String,
}

impl Forwarding {
    pub(super) fn add_to(&self, registry: &mut Registry) {
        let help = "Age of the oldest write that waits to be forwarded to another region";
        registry.register("forwarding_lag_seconds", help, self.lag_seconds.clone());
        let help = "Bytes of forwarding hints";
        registry.register("forwarding_bytes", help, self.bytes.clone());
        let help = "Age of the oldest write that waits to be forwarded to this region";
        registry.register("region_lag_seconds", help, self.region_lag_seconds.clone());
        let help = "Approximate bytes of the writes that wait to be forwarded to this region";
        registry.register("region_waiting_bytes", help, self.region_bytes.clone());
        let help = "Records forwarded to another region, or spread in this one";
        registry.register("forwarded", help, self.delivered.clone());
        let help = "Forwarding hints dropped at their limit or refused, and left to anti-entropy";
        registry.register("forwarding_dropped", help, self.dropped.clone());
        let help = "Bytes of the background transfers that this node has made with other regions";
        registry.register("wan_bytes", help, self.wan_bytes.clone());
    }

    /// Takes the size of all hints, and each region's backlog. Other regions get no series.
    pub(crate) fn update(&self, hint_bytes: u64, backlogs: &[RegionBacklog]) {
        let gauge = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let lag_ms = backlogs.iter().map(|backlog| backlog.lag_ms).max();
        self.bytes.set(gauge(hint_bytes));
        self.lag_seconds.set(lag_ms.unwrap_or(0) as f64 / 1e3);
        self.region_lag_seconds.clear();
        self.region_bytes.clear();
        for backlog in backlogs {
            let to = &Destination {
                to_region: backlog.region.clone(),
            };
            let seconds = backlog.lag_ms as f64 / 1e3;
            self.region_lag_seconds.get_or_create(to).set(seconds);
            self.region_bytes
                .get_or_create(to)
                .set(gauge(backlog.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_regions_have_a_series_and_their_names_stay_text() {
        let metrics = Forwarding::default();
        let mut registry = Registry::default();
        metrics.add_to(&mut registry);
        let scrape = |backlogs: &[RegionBacklog]| {
            metrics.update(0, backlogs);
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
            text
        };
        let mut backlog = RegionBacklog::default();
        (backlog.region, backlog.lag_ms) = ("u\"s\\".into(), 1_500);
        let text = scrape(&[backlog]);
        let line = r#"region_lag_seconds{to_region="u\"s\\"} 1.5"#;
        assert!(text.contains(line), "{text}");
        assert!(!scrape(&[]).contains("to_region"));
    }
}
