//! Load generators for benchmarks: an open loop at a fixed rate, and a closed loop with a fixed
//! number of callers.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use super::standstill;
use annulet::{Error, ErrorKind};
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The largest latency that the histograms distinguish.
const LONGEST_US: u64 = 60_000_000;
/// The interval at which due operations are started.
const TICK: Duration = Duration::from_micros(100);

/// The measurements of a load.
#[derive(Clone, Debug)]
pub struct Figures {
    /// The latency of successful operations, in microseconds. In an open loop it counts from the
    /// due time, so it includes queueing.
    pub times: Histogram<u64>,
    /// The latency in an open loop, excluding detected machine stalls.
    pub awake: Histogram<u64>,
    /// Operations that failed, by the kind of error.
    pub errors: BTreeMap<&'static str, u64>,
    /// Operations that were due.
    pub offered: u64,
    /// Due operations that were not started, because the application's in-flight limit was reached.
    pub withheld: u64,
    /// From the first operation to the end of the last.
    pub elapsed: Duration,
}

impl Default for Figures {
    fn default() -> Self {
        let times = Histogram::new_with_bounds(1, LONGEST_US, 3);
        let times = times.expect("valid bounds");
        Self {
            awake: times.clone(),
            times,
            errors: BTreeMap::new(),
            offered: 0,
            withheld: 0,
            elapsed: Duration::ZERO,
        }
    }
}

impl Figures {
    fn record(&mut self, took: Duration, done: Result<(), ErrorKind>) {
        match done {
            Ok(()) => record(&mut self.times, took),
            Err(kind) => *self.errors.entry(kind.as_str()).or_default() += 1,
        }
    }

    /// Adds the measurements of another load that ran after this one.
    pub fn add(&mut self, other: &Self) {
        self.times.add(&other.times).expect("the same bounds");
        self.awake.add(&other.awake).expect("the same bounds");
        for (kind, count) in &other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
        self.offered += other.offered;
        self.withheld += other.withheld;
        self.elapsed += other.elapsed;
    }

    /// Successful operations per second.
    pub fn rate(&self) -> f64 {
        self.times.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// A latency percentile of the successful operations.
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_micros(self.times.value_at_percentile(percent))
    }

    /// Like `percentile`, for an open loop and excluding machine stalls.
    pub fn percentile_awake(&self, percent: f64) -> Duration {
        Duration::from_micros(self.awake.value_at_percentile(percent))
    }
}

fn record(times: &mut Histogram<u64>, took: Duration) {
    let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    times.saturating_record(us.max(1));
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |percent| self.percentile(percent).as_secs_f64() * 1_000.0;
        write!(
            f,
            "{:7.0}/s  p50 {:7.2} ms  p99 {:7.2} ms  p99.9 {:7.2} ms",
            self.rate(),
            ms(50.0),
            ms(99.0),
            ms(99.9)
        )?;
        let awake = self.percentile_awake(99.0);
        if !self.awake.is_empty() && awake < self.percentile(99.0) {
            let awake_ms = awake.as_secs_f64() * 1_000.0;
            write!(f, "  p99 while the machine ran {awake_ms:7.2} ms")?;
        }
        if self.withheld > 0 {
            write!(f, "  withheld {}", self.withheld)?;
        }
        for (kind, count) in &self.errors {
            write!(f, "  {kind} {count}")?;
        }
        Ok(())
    }
}

/// Starts operations at `rate` for `time`, regardless of earlier ones, and waits for them to
/// finish. An operation that is due while `most` are in flight is withheld.
pub async fn open<F>(
    rate: f64,
    time: Duration,
    most: usize,
    operation: impl Fn(u64) -> F,
) -> Figures
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    standstill::watch();
    let figures = Arc::new(Mutex::new((Figures::default(), Vec::new())));
    let begun = Instant::now();
    let due = Arc::new(Semaphore::new(0));
    let pacer = std::thread::spawn({
        let due = Arc::clone(&due);
        move || pace(rate, begun, time, &due)
    });
    let mut offered = 0;
    let mut withheld = 0;
    let mut under_way = JoinSet::new();
    while let Ok(permit) = due.acquire().await {
        permit.forget();
        let due_at = begun + Duration::from_secs_f64(offered as f64 / rate);
        offered += 1;
        while under_way.try_join_next().is_some() {}
        if under_way.len() >= most {
            withheld += 1;
            continue;
        }
        let operation = operation(offered);
        let figures = Arc::clone(&figures);
        under_way.spawn(async move {
            let done = operation.await.map_err(|error| error.kind());
            let over_at = Instant::now();
            let mut figures = figures.lock().unwrap_or_else(PoisonError::into_inner);
            let (figures, done_ones) = &mut *figures;
            done_ones.extend(done.is_ok().then_some((due_at, over_at)));
            figures.record(over_at - due_at, done);
        });
    }
    while under_way.join_next().await.is_some() {}
    pacer.join().expect("the pacer does not panic");
    // These operations were due, but this process was too busy to start them.
    let left = due.available_permits() as u64;
    offered += left;
    withheld += left;
    let elapsed = begun.elapsed();
    let mut figures = figures.lock().unwrap_or_else(PoisonError::into_inner);
    let (figures, done_ones) = std::mem::take(&mut *figures);
    let mut awake = figures.awake;
    for (due_at, over_at) in done_ones {
        let took = over_at - due_at;
        record(&mut awake, took - standstill::within(due_at, over_at));
    }
    Figures {
        awake,
        offered,
        withheld,
        elapsed,
        ..figures
    }
}

/// Releases a permit for each due operation. It runs on its own thread, because the runtime's
/// timers are coarser than the measured latencies.
fn pace(rate: f64, begun: Instant, time: Duration, due: &Semaphore) {
    let mut said = 0;
    let due_by = |after: Duration| (after.as_secs_f64() * rate).ceil() as usize;
    while begun.elapsed() < time {
        std::thread::sleep(TICK);
        // Each operation is due at the start of its interval, so the first is due immediately.
        let all = due_by(begun.elapsed().min(time));
        due.add_permits(all - said);
        said = all;
    }
    due.close();
}

/// Runs `callers` sequential callers for `time`. `operation` receives a number that is unique
/// within this load.
pub async fn closed<F>(
    callers: u64,
    time: Duration,
    operation: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Figures
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let begun = Instant::now();
    let over = Arc::new(AtomicBool::new(false));
    let mut set = JoinSet::new();
    for caller in 0..callers {
        let operation = operation.clone();
        let over = Arc::clone(&over);
        set.spawn(async move {
            let mut figures = Figures::default();
            let mut number = caller;
            while !over.load(Ordering::Relaxed) {
                let at = Instant::now();
                let done = operation(number).await.map_err(|error| error.kind());
                figures.record(at.elapsed(), done);
                figures.offered += 1;
                number += callers;
            }
            figures
        });
    }
    tokio::time::sleep(time).await;
    over.store(true, Ordering::Relaxed);
    let mut all = Figures::default();
    for figures in set.join_all().await {
        all.add(&figures);
    }
    all.elapsed = begun.elapsed();
    all
}
