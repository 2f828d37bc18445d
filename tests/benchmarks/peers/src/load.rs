//! Callers that each have one operation in flight, in a closed or an open loop.

use crate::clock;
use crate::connection::Connection;
use crate::pace::Pace;
use crate::workload::{Keys, Operation, Workload};
use bytes::Bytes;
use hdrhistogram::Histogram;
use rand::{Rng, RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// What to do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    pub(crate) callers: usize,
    /// Operations per second of an open loop. Without it, the loop is closed.
    pub(crate) rate: Option<f64>,
    pub(crate) warmup: Duration,
    pub(crate) measured: Duration,
    pub(crate) value_size: usize,
    pub(crate) keys: Keys,
}

/// What happened while it was measured.
pub(crate) struct Outcome {
    /// Nanoseconds of each operation that succeeded.
    pub(crate) latencies: Histogram<u64>,
    /// Operations before the measurement, which account for part of the process's CPU time.
    pub(crate) warmup_operations: u64,
    /// Operations of an open loop that were due and never began.
    pub(crate) unstarted: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// From the begin of measuring to the end of the last operation.
    pub(crate) elapsed: Duration,
}

/// Stores every key once.
pub(crate) async fn store_keys<C: Connection>(
    connections: &[C],
    plan: &Plan,
) -> Result<(), String> {
    let values = Values::new(plan.value_size);
    let mut callers = JoinSet::new();
    let loaders = (LOAD_BYTES / plan.value_size).clamp(1, LOADERS);
    for caller in 0..loaders {
        let mut connection = connections[caller % connections.len()].clone();
        let values = values.clone();
        let mut random = ChaCha8Rng::seed_from_u64(caller as u64);
        let numbers = (caller as u64..plan.keys.count).step_by(loaders);
        callers.spawn(async move {
            for number in numbers {
                connection
                    .put(Keys::name(number), values.next(&mut random))
                    .await?;
            }
            Ok::<(), String>(())
        });
    }
    while let Some(ended) = callers.join_next().await {
        let stored = ended.map_err(|error| error.to_string())?;
        stored.map_err(|error| format!("while storing the keys: {error}"))?;
    }
    Ok(())
}

/// Warms up, then measures.
pub(crate) async fn measure<C: Connection>(
    connections: &[C],
    plan: &Plan,
) -> Result<Outcome, String> {
    let values = Values::new(plan.value_size);
    let start = clock::now();
    let from = start + plan.warmup;
    let end = from + plan.measured;
    let pace = plan
        .rate
        .map(|rate| Arc::new(Pace::new(start, from, end, rate)));
    let mut callers = JoinSet::new();
    for number in 0..plan.callers {
        let caller = Caller {
            connection: connections[number % connections.len()].clone(),
            plan: *plan,
            values: values.clone(),
            random: ChaCha8Rng::seed_from_u64(number as u64),
            from,
            end,
        };
        callers.spawn(caller.run(pace.clone()));
    }
    if let Some(pace) = pace.clone() {
        let callers = plan.callers;
        let pacer = tokio::task::spawn_blocking(move || pace.release(callers));
        pacer.await.map_err(|error| error.to_string())?;
    }
    let mut total = Outcome::new()?;
    while let Some(ended) = callers.join_next().await {
        total.add(ended.map_err(|error| error.to_string())??)?;
    }
    total.elapsed = clock::now().max(end) - from;
    total.unstarted = pace.map_or(0, |pace| pace.unstarted());
    Ok(total)
}

/// One caller: the next operation begins when the last one has ended. What begins between
/// `from` and `end` counts, however long it takes.
struct Caller<C> {
    connection: C,
    plan: Plan,
    values: Values,
    random: ChaCha8Rng,
    from: Instant,
    end: Instant,
}

impl<C: Connection> Caller<C> {
    async fn run(mut self, pace: Option<Arc<Pace>>) -> Result<Outcome, String> {
        let mut outcome = Outcome::new()?;
        loop {
            // In an open loop, latency counts from the time at which the operation was due.
            let began = match &pace {
                None => Some(clock::now()).filter(|now| *now < self.end),
                Some(pace) => pace.next().await,
            };
            let Some(began) = began else {
                return Ok(outcome);
            };
            let answer = self.operate().await;
            if began >= self.from {
                outcome.record(answer, clock::now().saturating_duration_since(began))?;
            } else {
                outcome.warmup_operations += 1;
            }
        }
    }

    async fn operate(&mut self) -> Result<(), String> {
        let key = self.plan.keys.choose(&mut self.random);
        match self.plan.workload.operation(&mut self.random) {
            Operation::Read => self.read(key).await,
            Operation::Update => self.update(key).await,
            Operation::ReadThenUpdate => {
                self.read(key.clone()).await?;
                self.update(key).await
            }
        }
    }

    async fn read(&mut self, key: Bytes) -> Result<(), String> {
        match self.connection.get(key).await? {
            Some(length) if length == self.plan.value_size => Ok(()),
            Some(length) => Err(format!("a value has the wrong size, {length} bytes")),
            None => Err("a key is missing".to_owned()),
        }
    }

    async fn update(&mut self, key: Bytes) -> Result<(), String> {
        let value = self.values.next(&mut self.random);
        self.connection.put(key, value).await
    }
}

impl Outcome {
    fn new() -> Result<Self, String> {
        Ok(Self {
            latencies: Histogram::new(SIGNIFICANT_DIGITS).map_err(|error| error.to_string())?,
            warmup_operations: 0,
            unstarted: 0,
            errors: 0,
            first_error: None,
            elapsed: Duration::ZERO,
        })
    }

    fn record(&mut self, answer: Result<(), String>, latency: Duration) -> Result<(), String> {
        match answer {
            Ok(()) => {
                let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
                // Not `saturating_record`, which cuts off instead of growing.
                let recorded = self.latencies.record(nanos.max(1));
                recorded.map_err(|error| error.to_string())
            }
            Err(error) => {
                self.errors += 1;
                self.first_error.get_or_insert(error);
                Ok(())
            }
        }
    }

    fn add(&mut self, other: Self) -> Result<(), String> {
        self.warmup_operations += other.warmup_operations;
        self.errors += other.errors;
        if self.first_error.is_none() {
            self.first_error = other.first_error;
        }
        let added = self.latencies.add(other.latencies);
        added.map_err(|error| error.to_string())
    }
}

/// Values to write, cut out of random bytes, so that storing them is no easier than real ones.
#[derive(Clone)]
struct Values {
    pool: Bytes,
    size: usize,
}

impl Values {
    fn new(size: usize) -> Self {
        let mut pool = vec![0; size + POOL_BYTES];
        ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut pool);
        Self {
            pool: pool.into(),
            size,
        }
    }

    fn next(&self, random: &mut impl Rng) -> Bytes {
        let at = random.random_range(0..=POOL_BYTES);
        self.pool.slice(at..at + self.size)
    }
}

/// Callers that store the keys.
const LOADERS: usize = 256;
/// Bytes in flight while the keys are stored, so that large values do not time out in a queue.
const LOAD_BYTES: usize = 4 << 20;
const SIGNIFICANT_DIGITS: u8 = 3;
/// Random bytes beyond one value: so many different values there are.
const POOL_BYTES: usize = 64 << 10;
