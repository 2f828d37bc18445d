//! The part of size limits and purging that runs on the request path: it records reads, counts
//! refusals, and slows writers that outrun eviction or the purge.

use crate::clock;
use crate::metrics::buckets::{BucketMetrics, Series};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::message::{Answer, Operation, RefusalKind, Source};
use annulet_protocol::record::{Kind, Record};
use annulet_protocol::repair::status::{BucketShare, PurgeDelay, PurgeDelayCause};
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::view::View;
use annulet_replica::size_limit::Usage;
use annulet_replica::workers::Shared;
use arc_swap::ArcSwap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout_at;

/// The longest wait of a request. Clients take a node for down after twice as long.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// A request waits for at most this fraction of its time.
const WAIT_DIVISOR: u32 = 4;

/// The meters of the buckets that have a limit.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    buckets: ArcSwap<BTreeMap<u32, Arc<Meter>>>,
    /// Wakes eviction after a change of the demand.
    pub(super) demanded: Notify,
    /// The buckets whose writers outrun the purge.
    growing: ArcSwap<BTreeSet<u32>>,
    purged: Notify,
}

#[derive(Debug)]
struct Meter {
    name: String,
    limit: SizeLimit,
    series: Series,
    /// The quota is full, and safe time delays the removal of expired values.
    is_expiry_delayed: AtomicBool,
    /// The bytes that writers may add until the next measurement.
    credit: AtomicU64,
    credited: Notify,
}

/// The operations of one request that concern buckets with a limit, by bucket.
pub(crate) struct Metered(BTreeMap<u32, Demand>);

struct Demand {
    meter: Arc<Meter>,
    /// The index of each operation, with the key if it reads from an evicting bucket.
    operations: Vec<(usize, Option<KeyHash>)>,
    put_bytes: u64,
}

impl Meters {
    /// Replaces the meters for a new view.
    pub(super) fn follow(&self, view: &View, metrics: &BucketMetrics) {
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

    /// Publishes a measurement, which renews the writers' credit.
    pub(super) fn publish(&self, bucket: u32, usage: Usage, is_expiry_delayed: bool) {
        if let Some(meter) = self.buckets.load().get(&bucket) {
            meter.series.set_usage(usage);
            meter.series.evicting.set(meter.limit.evict.into());
            meter.is_expiry_delayed.store(is_expiry_delayed, Relaxed);
            meter.credit.store(usage.headroom(), Relaxed);
            meter.credited.notify_waiters();
        }
    }

    pub(super) fn count_evictions(&self, bucket: u32, count: u64) {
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

    /// The full quotas whose expired values wait for safe time.
    pub(crate) fn expiry_delays(&self) -> Vec<PurgeDelay> {
        let delay = |(bucket, meter): (&u32, &Arc<Meter>)| {
            let delay = PurgeDelay::new(*bucket, PurgeDelayCause::ExpiredInQuota, None);
            meter.is_expiry_delayed.load(Relaxed).then_some(delay)
        };
        self.buckets.load().iter().filter_map(delay).collect()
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
                put_bytes: 0,
            });
            let mut read_key = None;
            match operation {
                _ if !meter.limit.evict => {}
                Operation::Read(read) => read_key = Some(view.hash(number, &read.key)),
                Operation::Write(put) if put.record.head.kind == Kind::Value && !put.gone => {
                    demand.put_bytes += (put.key.len() + put.record.value.len()) as u64;
                }
                _ => {}
            }
            demand.operations.push((index, read_key));
        }
        (!demands.is_empty()).then_some(Metered(demands))
    }

    /// The time at which a request with this budget proceeds in any case.
    pub(crate) fn deadline(budget: Duration) -> Instant {
        clock::now() + WAIT_MAX.min(budget / WAIT_DIVISOR)
    }

    pub(super) fn set_growing(&self, buckets: BTreeSet<u32>) {
        self.growing.store(Arc::new(buckets));
        self.purged.notify_waiters();
    }

    /// Whether a client's request may add records to a bucket whose writers outrun the purge. The
    /// later steps of a write are not held up.
    pub(crate) fn outruns_purge(&self, operations: &[Operation]) -> bool {
        let growing = self.growing.load();
        let adds = |operation: &&Operation| match operation {
            Operation::Write(write) => write.source == Source::FirstHand,
            other => matches!(other, Operation::Prepare(_) | Operation::AssignDot(_)),
        };
        let mut buckets = operations.iter().filter(adds).filter_map(Operation::bucket);
        !growing.is_empty() && buckets.any(|bucket| growing.contains(&bucket))
    }

    /// Waits until the purge has caught up with the request's buckets.
    pub(crate) async fn await_purge(&self, operations: &[Operation], deadline: Instant) {
        loop {
            let purged = self.purged.notified();
            if !self.outruns_purge(operations) || timeout_at(deadline.into(), purged).await.is_err()
            {
                return;
            }
        }
    }

    /// Waits until eviction has made room for the request's puts.
    pub(crate) async fn throttle(&self, workers: &Shared, metered: &Metered, deadline: Instant) {
        for (bucket, demand) in metered.0.iter().filter(|(_, one)| one.put_bytes > 0) {
            let meter = &demand.meter;
            let spend = |credit: u64| (credit > 0).then(|| credit.saturating_sub(demand.put_bytes));
            loop {
                let credited = meter.credited.notified();
                if meter.credit.fetch_update(Relaxed, Relaxed, spend).is_ok() {
                    break;
                }
                self.record_write(workers, *bucket, true);
                let began = clock::now();
                let waited = timeout_at(deadline.into(), credited).await;
                let seconds = clock::since(began).as_secs_f64();
                meter.series.write_delay.inc_by(seconds);
                if waited.is_err() {
                    break;
                }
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
            if is_written {
                self.record_write(workers, bucket, false);
            }
            meter.series.hits.inc_by(hits);
            meter.series.misses.inc_by(misses);
            meter.series.quota_refusals.inc_by(refusals);
        }
    }

    fn record_write(&self, workers: &Shared, bucket: u32, is_starved: bool) {
        let mut demand = workers.demand.lock();
        let is_news = demand.written.insert(bucket) || is_starved && !demand.is_starved;
        demand.is_starved |= is_starved;
        drop(demand);
        if is_news {
            self.demanded.notify_one();
        }
    }
}

impl Meter {
    fn new(name: &str, limit: SizeLimit, metrics: &BucketMetrics) -> Self {
        Self {
            name: name.to_owned(),
            limit,
            series: metrics.series(name),
            is_expiry_delayed: AtomicBool::new(false),
            credit: AtomicU64::new(u64::MAX),
            credited: Notify::new(),
        }
    }
}
