//! Throughput and latency, from the differences between two scrapes of each node.

use super::metrics::{Metrics, UNBOUNDED};
use annulet::admin::NodeId;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(super) struct Traffic {
    /// The latest scrape of each node that answered.
    pub(super) metrics: BTreeMap<NodeId, Metrics>,
    /// The nodes that answered the last two scrapes, without a restart in between.
    pub(super) rates: BTreeMap<NodeId, Rates>,
    /// The sum over those nodes for each poll, oldest first.
    pub(super) history: VecDeque<Point>,
}

#[derive(Serialize)]
pub(super) struct Point {
    time_ms: u64,
    /// `None` is a gap in the charts, as opposed to an idle cluster.
    rates: Option<Rates>,
}

/// Operations per second, and the latency if there was any request.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Rates {
    reads: f64,
    writes: f64,
    p50_us: Option<u64>,
    p99_us: Option<u64>,
}

impl Traffic {
    pub(super) fn record(&mut self, metrics: BTreeMap<NodeId, Metrics>, time_ms: u64) {
        let mut total = Activity::default();
        self.rates.clear();
        for (id, now) in &metrics {
            let before = self.metrics.get(id);
            if let Some(activity) = before.and_then(|before| Activity::between(before, now)) {
                self.rates.insert(*id, activity.rates());
                total.add(&activity);
            }
        }
        self.metrics = metrics;
        if self.history.len() == HISTORY_POINTS {
            self.history.pop_front();
        }
        let rates = (!self.rates.is_empty()).then(|| total.rates());
        self.history.push_back(Point { time_ms, rates });
    }
}

#[derive(Default)]
struct Activity {
    reads_per_second: f64,
    writes_per_second: f64,
    /// The requests in each histogram bucket, by its upper bound in microseconds.
    requests: BTreeMap<u64, u64>,
}

impl Activity {
    /// `None` if a counter fell, which means that the node restarted.
    fn between(before: &Metrics, now: &Metrics) -> Option<Self> {
        let seconds = now.at_ms.checked_sub(before.at_ms)?.max(1) as f64 / 1e3;
        let mut requests = BTreeMap::new();
        let mut below = 0;
        for ((bound, count), (_, earlier)) in now.latency.iter().zip(&before.latency) {
            let up_to_bound = count.checked_sub(*earlier)?;
            requests.insert(*bound, up_to_bound.checked_sub(below)?);
            below = up_to_bound;
        }
        Some(Self {
            reads_per_second: now.reads.checked_sub(before.reads)? as f64 / seconds,
            writes_per_second: now.writes.checked_sub(before.writes)? as f64 / seconds,
            requests,
        })
    }

    fn add(&mut self, other: &Self) {
        self.reads_per_second += other.reads_per_second;
        self.writes_per_second += other.writes_per_second;
        for (bound, count) in &other.requests {
            *self.requests.entry(*bound).or_default() += count;
        }
    }

    fn rates(&self) -> Rates {
        let rounded = |rate: f64| (rate * 100.0).round() / 100.0;
        Rates {
            reads: rounded(self.reads_per_second),
            writes: rounded(self.writes_per_second),
            p50_us: self.quantile_us(0.5),
            p99_us: self.quantile_us(0.99),
        }
    }

    /// Interpolates within a bucket, as Prometheus' `histogram_quantile` does.
    fn quantile_us(&self, quantile: f64) -> Option<u64> {
        let mut rank = quantile * self.requests.values().sum::<u64>() as f64;
        let mut lower = 0;
        for (&upper, &count) in &self.requests {
            let count = count as f64;
            if count > 0.0 && rank <= count {
                let width = if upper == UNBOUNDED { 0 } else { upper - lower };
                return Some(lower + (width as f64 * rank / count).round() as u64);
            }
            rank -= count;
            lower = upper;
        }
        None
    }
}

/// Ten minutes at the default interval.
const HISTORY_POINTS: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    /// Records one poll of nodes with these reads and cumulative buckets, and returns the total.
    fn poll(traffic: &mut Traffic, at_ms: u64, nodes: &[(u64, [u64; 3])]) -> Option<Rates> {
        let metrics = |(reads, counts): &(u64, [u64; 3])| Metrics {
            at_ms,
            reads: *reads,
            latency: [100, 200, UNBOUNDED].into_iter().zip(*counts).collect(),
            ..Metrics::default()
        };
        let nodes = (1..).map(NodeId).zip(nodes.iter().map(metrics));
        traffic.record(nodes.collect(), at_ms);
        traffic.history.back().unwrap().rates
    }

    #[test]
    fn rates_add_up_and_quantiles_cover_the_requests_of_all_nodes() {
        let mut traffic = Traffic::default();
        assert_eq!(poll(&mut traffic, 0, &[(10, [5, 5, 5]), (0, [0; 3])]), None);
        let nodes = [(110, [85, 85, 85]), (50, [0, 20, 20])];
        let total = poll(&mut traffic, 2_000, &nodes).unwrap();
        assert_eq!(total.reads, 75.0);
        assert_eq!((total.p50_us, total.p99_us), (Some(63), Some(195)));
        assert_eq!(traffic.rates[&NodeId(2)].p50_us, Some(150));
        let idle = poll(&mut traffic, 4_000, &nodes).unwrap();
        assert_eq!((idle.reads, idle.p99_us), (0.0, None));
    }

    #[test]
    fn a_node_that_restarts_joins_or_returns_causes_no_spike() {
        let mut traffic = Traffic::default();
        poll(&mut traffic, 0, &[(1_000, [9; 3])]);
        let restarted = (5, [1; 3]);
        let joined = (7_000, [7; 3]);
        assert_eq!(poll(&mut traffic, 1_000, &[restarted, joined]), None);
        assert_eq!(poll(&mut traffic, 2_000, &[]), None);
        assert_eq!(poll(&mut traffic, 3_000, &[(9_000, [1; 3])]), None);
        let slow = poll(&mut traffic, 4_000, &[(9_001, [1, 1, 2])]).unwrap();
        assert_eq!((slow.reads, slow.p99_us), (1.0, Some(200)));
    }

    #[test]
    fn the_history_is_bounded() {
        let mut traffic = Traffic::default();
        for at_ms in 0..1_000 {
            poll(&mut traffic, at_ms, &[]);
        }
        assert_eq!(traffic.history.len(), HISTORY_POINTS);
        assert_eq!(traffic.history[0].time_ms, 700);
    }
}
