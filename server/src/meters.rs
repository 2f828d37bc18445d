//! The part of size limits and purging that runs on the request path: it records reads, counts
//! refusals, and makes requests wait for the [`brake`].

use crate::clock;
use crate::metrics::Metrics;
use crate::metrics::buckets::{BucketMetrics, Series};
use annulet_protocol::hash::KeyId;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::record::Record;
use annulet_protocol::repair::status::{BucketShare, PurgeDelay};
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::view::View;
use annulet_replica::size_limit::Usage;
use annulet_replica::workers::Shared;
use annulet_replica::workers::brake::{self, Hold};
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout_at;

/// The meters of the buckets that have a limit.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    buckets: ArcSwap<BTreeMap<u32, Arc<Meter>>>,
    /// Wakes eviction after a change of the demand.
    pub(crate) demanded: Notify,
    /// Wakes the requests that the brake holds.
    pub(crate) eased: Notify,
}

#[derive(Debug)]
struct Meter {
    name: String,
    limit: SizeLimit,
    series: Series,
    is_full: AtomicBool,
}

/// The operations of one request that concern buckets with a limit, by bucket.
pub(crate) struct Metered(BTreeMap<u32, Demand>);

struct Demand {
    meter: Arc<Meter>,
    /// The index of each operation, with the key if it reads from an evicting bucket.
    operations: Vec<(usize, Option<KeyId>)>,
}

impl Meters {
    /// Replaces the meters for a new view.
    pub(crate) fn follow(&self, view: &View, metrics: &BucketMetrics) {
        let old = self.buckets.load();
        let mut new = BTreeMap::new();
        for (number, meter) in old.iter() {
            let name = view.bucket(*number).map(|bucket| &bucket.name);
            match view
                .size_limit(*number)
                .filter(|_| name == Some(&meter.name))
            {
                None => metrics.remove(&meter.name),
                Some(limit) if limit == meter.limit => drop(new.insert(*number, Arc::clone(meter))),
                Some(_) => {}
            }
        }
        for bucket in &view.buckets {
            if let Some(limit) = view.size_limit(bucket.number) {
                let meter = || Arc::new(Meter::new(&bucket.name, limit, metrics));
                new.entry(bucket.number).or_insert_with(meter);
            }
        }
        self.buckets.store(Arc::new(new));
    }

    /// Publishes a measurement.
    pub(crate) fn publish(&self, bucket: u32, usage: Usage) {
        if let Some(meter) = self.buckets.load().get(&bucket) {
            meter.series.set_usage(usage);
            meter.series.evicting.set(meter.limit.evict.into());
            meter.is_full.store(usage.is_full(), Relaxed);
        }
    }

    pub(crate) fn count_evictions(&self, bucket: u32, count: u64) {
        if let Some(meter) = self.buckets.load().get(&bucket) {
            meter.series.evictions.inc_by(count);
        }
    }

    /// Updates the gauges for a scrape.
    pub(crate) fn sample(&self, delays: &[PurgeDelay]) {
        for (bucket, meter) in self.buckets.load().iter() {
            let is_delayed = delays.iter().any(|delay| delay.bucket == *bucket);
            meter.series.purge_delayed.set(is_delayed.into());
        }
    }

    /// The buckets of which this node's share has reached the quota.
    pub(crate) fn full_quotas(&self) -> Vec<u32> {
        let is_full = |meter: &Meter| !meter.limit.evict && meter.is_full.load(Relaxed);
        let buckets = self.buckets.load();
        let full = buckets.iter().filter(|(_, meter)| is_full(meter));
        full.map(|(bucket, _)| *bucket).collect()
    }

    /// Adds a bucket's counters to its report.
    pub(crate) fn report(&self, share: &mut BucketShare) {
        if let Some(meter) = self.buckets.load().get(&share.bucket) {
            share.evictions = meter.series.evictions.get();
            share.hits = meter.series.hits.get();
            share.misses = meter.series.misses.get();
        }
    }

    /// Examines a client's request. `None`: none of its buckets has a limit.
    pub(crate) fn begin(&self, view: &View, operations: &[Operation]) -> Option<Metered> {
        let buckets = self.buckets.load();
        if buckets.is_empty() {
            return None;
        }
        let mut demands = BTreeMap::new();
        for (index, operation) in operations.iter().enumerate() {
            let found = operation.bucket().and_then(|n| buckets.get_key_value(&n));
            let Some((&number, meter)) = found else {
                continue;
            };
            let demand = demands.entry(number).or_insert_with(|| Demand {
                meter: Arc::clone(meter),
                operations: Vec::new(),
            });
            let read_key = match operation {
                Operation::Read(read) if meter.limit.evict => Some(view.key_id(number, &read.key)),
                _ => None,
            };
            demand.operations.push((index, read_key));
        }
        (!demands.is_empty()).then_some(Metered(demands))
    }

    /// Waits until the brake admits a client's request, for a part of its budget at most.
    pub(crate) async fn await_credit(
        &self,
        workers: &Shared,
        metrics: &Metrics,
        operations: &[Operation],
        budget: Duration,
    ) {
        let wait_ms = brake::wait_max_ms(budget.as_millis() as u64);
        let deadline = clock::now() + Duration::from_millis(wait_ms);
        loop {
            let eased = self.eased.notified();
            let Some(hold) = workers.admit(operations) else {
                return;
            };
            let delay = match hold {
                Hold::Purge => Some(metrics.repair.write_delay.clone()),
                Hold::Eviction(bucket) => {
                    self.demanded.notify_one();
                    let meters = self.buckets.load();
                    meters.get(&bucket).map(|m| m.series.write_delay.clone())
                }
            };
            let began = clock::now();
            let waited = timeout_at(deadline.into(), eased).await;
            if let Some(delay) = delay {
                delay.inc_by(clock::since(began).as_secs_f64());
            }
            if waited.is_err() {
                return;
            }
        }
    }

    /// Counts the answers to the request.
    pub(crate) fn finish(
        &self,
        workers: &Shared,
        metered: Metered,
        answers: &[Answer],
        now_ms: u64,
    ) {
        for (bucket, demand) in metered.0 {
            let meter = demand.meter;
            let mut is_written = false;
            let mut hits = 0;
            let mut misses = 0;
            let mut refusals = 0;
            for (index, read_key) in demand.operations {
                match (&answers[index], read_key) {
                    (Answer::Refused(no), _) => {
                        refusals += u64::from(no.kind == RefusalKind::Quota);
                    }
                    (Answer::Found(Record { head, .. }) | Answer::FoundHead(head), Some(key))
                        if head.is_live(now_ms) =>
                    {
                        workers.recency().record(key, now_ms);
                        hits += 1;
                    }
                    (_, Some(_)) => misses += 1,
                    (Answer::Written(_) | Answer::DotAssigned(_) | Answer::Accepted(_), None) => {
                        is_written = true;
                    }
                    (_, None) => {}
                }
            }
            if is_written && workers.demand.lock().written.insert(bucket) {
                self.demanded.notify_one();
            }
            meter.series.hits.inc_by(hits);
            meter.series.misses.inc_by(misses);
            meter.series.quota_refusals.inc_by(refusals);
        }
    }
}

impl Meter {
    fn new(name: &str, limit: SizeLimit, metrics: &BucketMetrics) -> Self {
        Self {
            name: name.to_owned(),
            limit,
            series: metrics.series(name),
            is_full: AtomicBool::new(false),
        }
    }
}
