//! Runs one process's share of a benchmark: its callers and their pacing.

use super::store::Store;
use super::tally::Tally;
use super::workload::{Keys, Operation, Workload};
use crate::clock;
use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The settings of one process's run.
#[derive(Clone)]
pub struct Plan {
    pub workload: Workload,
    pub keys: Keys,
    pub values: Values,
    pub callers: usize,
    /// Keys per call.
    pub batch: usize,
    /// Calls per second in an open loop. `None` runs a closed loop.
    pub rate: Option<f64>,
    pub warmup: Duration,
    pub measured: Duration,
    pub seed: u64,
}

/// Values to write, sliced from random bytes so that they do not compress.
#[derive(Clone)]
pub struct Values {
    pool: Bytes,
    size: usize,
}

impl Values {
    pub fn new(size: usize, seed: u64) -> Self {
        let mut pool = vec![0; size + POOL_BYTES];
        ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut pool);
        Self {
            pool: pool.into(),
            size,
        }
    }

    pub fn next(&self, random: &mut impl RngExt) -> Bytes {
        let at = random.random_range(0..=POOL_BYTES);
        self.pool.slice(at..at + self.size)
    }
}

/// Warms up, then measures. The callers are divided evenly among the clients in `stores`.
///
/// # Errors
/// If the pacing thread cannot start, or a caller panics. The store's errors are only counted.
pub async fn run(plan: Plan, stores: &[impl Store]) -> io::Result<Tally> {
    let start = clock::now();
    let from = start + plan.warmup;
    let end = from + plan.measured;
    let pace = plan.rate.map(|rate| Arc::new(Pace::new(start, rate)));
    let tallies: Vec<_> = (0..plan.callers.min(TALLIES))
        .map(|_| Arc::new(Mutex::new(Tally::default())))
        .collect();
    let pacer = pace
        .clone()
        .map(|pace| pacing_thread(pace, end, plan.callers))
        .transpose()?;
    let taken = Arc::new(AtomicU64::new(0));
    let mut callers = JoinSet::new();
    for (number, store) in (0..plan.callers).zip(stores.iter().cycle()) {
        let caller = Caller {
            plan: plan.clone(),
            store: store.clone(),
            tally: Arc::clone(&tallies[number % tallies.len()]),
            random: ChaCha8Rng::seed_from_u64(plan.seed.wrapping_add(number as u64)),
            taken: Arc::clone(&taken),
            from,
            end,
        };
        callers.spawn(caller.run(pace.clone()));
    }
    while let Some(ended) = callers.join_next().await {
        ended.map_err(|error| io::Error::other(format!("a caller task failed: {error}")))?;
    }
    let elapsed = clock::now().max(end) - from;
    if let Some(pacer) = pacer {
        // The thread exits by itself at `end`, which has passed.
        pacer
            .join()
            .map_err(|_| io::Error::other("the pacing thread panicked"))?;
    }
    let mut whole = Tally::default();
    for tally in tallies {
        whole.merge(&tally.lock().unwrap_or_else(PoisonError::into_inner));
    }
    whole.elapsed = elapsed;
    whole.unstarted = pace.map_or(0, |pace| pace.unstarted(from, end)) * plan.batch as u64;
    Ok(whole)
}

/// A task that issues one call at a time.
struct Caller<S> {
    plan: Plan,
    store: S,
    tally: Arc<Mutex<Tally>>,
    random: ChaCha8Rng,
    taken: Arc<AtomicU64>,
    from: Instant,
    end: Instant,
}

impl<S: Store> Caller<S> {
    async fn run(mut self, pace: Option<Arc<Pace>>) {
        loop {
            // An open loop measures from the scheduled start, to avoid coordinated omission.
            let began = match &pace {
                None => Some(clock::now()).filter(|now| *now < self.end),
                Some(pace) => pace.next(self.from, self.end).await,
            };
            let Some(began) = began else { return };
            match self.plan.batch {
                1 => {
                    let result = self.operate().await;
                    self.record(began, [result]);
                }
                _ => {
                    let results = Box::pin(self.operate_on_batch()).await;
                    self.record(began, results);
                }
            }
        }
    }

    /// Counts the results of a call that has just returned.
    fn record(&self, began: Instant, results: impl IntoIterator<Item = Result<bool, S::Error>>) {
        let latency = clock::now().saturating_duration_since(began);
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        for result in results {
            match result {
                _ if began < self.from => tally.warmup_operations += 1,
                Ok(found) => {
                    tally.record(latency);
                    tally.not_found += u64::from(!found);
                }
                Err(error) => tally.record_error(S::error_kind(&error), || error.to_string()),
            }
        }
    }

    /// Does one kind of operation on a batch of keys, with results as from [`Self::operate`].
    async fn operate_on_batch(&mut self) -> Vec<Result<bool, S::Error>> {
        let plan = &self.plan;
        let store = &mut self.store;
        let random = &mut self.random;
        let operation = plan.workload.operation(random);
        let key = |_| match operation {
            Operation::Insert => plan.keys.fresh(&self.taken),
            _ => plan.keys.existing(random),
        };
        let keys: Vec<_> = (0..plan.batch).map(key).collect();
        let mut results = match operation {
            Operation::Read => return store.multi_get(keys).await,
            Operation::ReadThenUpdate => store.multi_get(keys.clone()).await,
            Operation::Update | Operation::Insert => keys.iter().map(|_| Ok(true)).collect(),
        };
        let entries = keys.into_iter().map(|key| (key, plan.values.next(random)));
        let written = store.multi_put(entries.collect()).await;
        for (result, written) in results.iter_mut().zip(written) {
            match written {
                Ok(()) if operation == Operation::Insert => plan.keys.was_inserted(),
                Ok(()) => {}
                Err(error) => *result = Err(error),
            }
        }
        results
    }

    /// Returns false if a read found no value.
    async fn operate(&mut self) -> Result<bool, S::Error> {
        let plan = &self.plan;
        let store = &mut self.store;
        let random = &mut self.random;
        let operation = plan.workload.operation(random);
        let key = match operation {
            Operation::Read => return store.get(plan.keys.existing(random)).await,
            Operation::Insert => plan.keys.fresh(&self.taken),
            Operation::Update | Operation::ReadThenUpdate => plan.keys.existing(random),
        };
        let value = plan.values.next(random);
        let is_found =
            operation != Operation::ReadThenUpdate || store.get_for_update(key.clone()).await?;
        store.put(key, value).await?;
        if operation == Operation::Insert {
            plan.keys.was_inserted();
        }
        Ok(is_found)
    }
}

/// The schedule of an open loop: the n-th call is due at `start + n / rate`.
struct Pace {
    start: Instant,
    rate: f64,
    /// One permit per call that is due but not started, so a backlog takes no memory.
    due: Semaphore,
    begun: AtomicU64,
}

impl Pace {
    fn new(start: Instant, rate: f64) -> Self {
        Self {
            start,
            rate,
            due: Semaphore::new(0),
            begun: AtomicU64::new(0),
        }
    }

    /// Waits until the next call is due, and returns its scheduled time. Returns `None` once the
    /// schedule is exhausted or [`CATCH_UP`] has passed. Skips any backlog from the warm-up.
    async fn next(&self, from: Instant, end: Instant) -> Option<Instant> {
        loop {
            self.due.acquire().await.ok()?.forget();
            let now = clock::now();
            if now >= end + CATCH_UP {
                return None;
            }
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let due = self.time_of(number);
            if due >= end {
                self.begun.fetch_sub(1, Ordering::Relaxed);
                return None;
            }
            if due >= from || now < from {
                return Some(due);
            }
        }
    }

    fn time_of(&self, number: u64) -> Instant {
        self.start + Duration::from_secs_f64(number as f64 / self.rate)
    }

    /// The number of calls due before `time`.
    fn due_until(&self, time: Instant) -> u64 {
        let seconds = time.saturating_duration_since(self.start).as_secs_f64();
        (seconds * self.rate).ceil() as u64
    }

    /// The number of measured calls that were due but never started.
    fn unstarted(&self, from: Instant, end: Instant) -> u64 {
        let begun = self.begun.load(Ordering::Relaxed).max(self.due_until(from));
        self.due_until(end).saturating_sub(begun)
    }
}

/// Releases calls when they are due. It is a thread because tokio's timers tick in milliseconds.
fn pacing_thread(
    pace: Arc<Pace>,
    end: Instant,
    callers: usize,
) -> io::Result<std::thread::JoinHandle<()>> {
    let work = move || {
        let mut released = 0;
        loop {
            let now = clock::now();
            let due = pace.due_until(now.min(end));
            pace.due.add_permits((due - released) as usize);
            released = due;
            if now >= end {
                // Wake every caller, so that it sees that the run is over.
                pace.due.add_permits(callers);
                return;
            }
            let next = pace.time_of(due).min(end);
            clock::pause(next.saturating_duration_since(now).max(SHORTEST_PAUSE));
        }
    };
    std::thread::Builder::new()
        .name("pacer".to_owned())
        .spawn(work)
        .map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))
}

/// The pool's size beyond one value, and so about the number of distinct values.
const POOL_BYTES: usize = 64 << 10;
/// The number of tallies that callers share, which trades memory against lock contention.
const TALLIES: usize = 8;
/// How long an open loop works off its backlog after the end of the run.
const CATCH_UP: Duration = Duration::from_secs(5);
/// The pacer's shortest sleep. Shorter ones are imprecise and waste CPU.
const SHORTEST_PAUSE: Duration = Duration::from_micros(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_loop_schedules_operations_and_counts_missed_ones() {
        let start = clock::now();
        let pace = Pace::new(start, 100.0);
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(pace.time_of(50), at(500));
        assert_eq!((pace.due_until(at(0)), pace.due_until(at(995))), (0, 100));
        // One second of warm-up, two of measuring.
        assert_eq!(pace.unstarted(at(1000), at(3000)), 200);
        pace.begun.store(250, Ordering::Relaxed);
        assert_eq!(pace.unstarted(at(1000), at(3000)), 50);
        pace.begun.store(300, Ordering::Relaxed);
        assert_eq!(pace.unstarted(at(1000), at(3000)), 0);
    }

    #[tokio::test]
    async fn warm_up_backlog_is_skipped_when_measuring_begins() {
        let second = Duration::from_secs(1);
        let now = clock::now();
        let start = now - 2 * second;
        let from = now - second;
        let end = now + 60 * second;
        let pace = Pace::new(start, 100.0);
        pace.due.add_permits(150);
        assert_eq!(pace.next(from, end).await, Some(from));
        assert_eq!(pace.unstarted(from, end), 6099);
        let late = pace.next(from, now - 10 * second).await;
        assert_eq!(late, None, "an operation started long after the end");
    }

    #[test]
    fn values_have_their_size_and_differ() {
        let values = Values::new(100, 1);
        let mut random = ChaCha8Rng::seed_from_u64(2);
        let one = values.next(&mut random);
        let other = values.next(&mut random);
        assert_eq!((one.len(), other.len()), (100, 100));
        assert_ne!(one, other);
        assert_eq!(Values::new(0, 1).next(&mut random), Bytes::new());
    }
}
