//! Gets and writes as kinds of request.

use super::Kind;
use crate::bucket::pacing::Paced;
use crate::bucket::unsent::Unsent;
use crate::bucket::{Bucket, RawEntry, Stamped, siblings, written};
use crate::driver::run::run_parts;
use crate::net::host::Host;
use crate::options::{ReadOptions, WriteOptions, Written};
use annulet_coordinator::batch::Callback;
use annulet_coordinator::batch::read::{BatchRead, BatchedRead};
use annulet_coordinator::batch::write::BatchWrite;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::policy::admission::ALONE_BYTES;
use annulet_coordinator::read::ReadOperation;
use annulet_coordinator::siblings::read::SiblingsRead;
use annulet_coordinator::strong::StrongOperation;
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_protocol::register::Condition;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use futures_util::future::{self, Either};
use futures_util::{Stream, StreamExt, stream};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tracing::Span;

impl Kind for ReadOptions {
    type Request = Bytes;
    type Output = Option<RawEntry>;

    const SIDE: Side = Side::Read;

    fn level(&self) -> Option<Level> {
        self.level
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..*self }
    }

    fn allows_batch(&self) -> bool {
        !self.stale
    }

    fn key(key: &Bytes) -> &Bytes {
        key
    }

    fn written_bytes(_: &Bytes) -> usize {
        0
    }

    fn read_bytes(entry: &Self::Output) -> usize {
        match entry {
            Some(RawEntry::Plain { value, .. }) => value.len(),
            Some(RawEntry::Whole(entry)) => entry.value.len(),
            None => 0,
        }
    }

    fn counted(bucket: &Bucket, result: Result<Self::Output>) -> Result<Self::Output> {
        bucket.counted_read(result)
    }

    fn refuse(bucket: &Bucket, error: Error) -> Result<Self::Output> {
        bucket.counted_read(Err(error))
    }

    async fn run_one(&self, bucket: &Bucket, key: Bytes) -> Result<Self::Output> {
        let entry = match bucket.cache_for(self) {
            Some(cache) => {
                let found = Box::pin(bucket.get_cached(cache, key, self)).await?;
                found.map(Arc::unwrap_or_clone)
            }
            None => bucket.counted_read(bucket.try_get(key, self).await)?,
        };
        Ok(entry.map(|entry| RawEntry::Whole(Box::new(entry))))
    }

    fn run_batch(
        &self,
        bucket: &Bucket,
        keys: Vec<Bytes>,
        callback: Callback<Self::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> impl Future<Output = Paced> + Send {
        read_batch(bucket, keys, self, None, callback, cancelled)
    }
}

/// A get that fails instead of fetching a value of more than `bytes_max`. It is not counted,
/// because its caller repeats it with a higher limit.
#[derive(PartialEq)]
pub(crate) struct LimitedRead {
    pub(crate) options: ReadOptions,
    pub(crate) bytes_max: u32,
}

impl Kind for LimitedRead {
    type Request = Bytes;
    type Output = Option<RawEntry>;

    const SIDE: Side = Side::Read;

    fn level(&self) -> Option<Level> {
        self.options.level
    }

    fn timeout(&self) -> Option<Duration> {
        self.options.timeout
    }

    fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        let options = self.options.with_timeout(timeout);
        Self { options, ..*self }
    }

    /// Shared messages carry values up to this size. They could exceed a lower limit, and a higher
    /// one means that the value is known to be too long for them.
    fn allows_batch(&self) -> bool {
        self.options.allows_batch() && self.bytes_max as usize == ALONE_BYTES
    }

    fn key(key: &Bytes) -> &Bytes {
        key
    }

    fn written_bytes(_: &Bytes) -> usize {
        0
    }

    fn read_bytes(entry: &Self::Output) -> usize {
        ReadOptions::read_bytes(entry)
    }

    fn counted(_: &Bucket, result: Result<Self::Output>) -> Result<Self::Output> {
        result
    }

    fn refuse(_: &Bucket, error: Error) -> Result<Self::Output> {
        Err(error)
    }

    async fn run_one(&self, bucket: &Bucket, key: Bytes) -> Result<Self::Output> {
        let entry = bucket
            .try_get_limited(key, Some(self.bytes_max), &self.options)
            .await?;
        Ok(entry.map(|entry| RawEntry::Whole(Box::new(entry))))
    }

    fn run_batch(
        &self,
        bucket: &Bucket,
        keys: Vec<Bytes>,
        callback: Callback<Self::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> impl Future<Output = Paced> + Send {
        let bytes_max = Some(self.bytes_max);
        read_batch(bucket, keys, &self.options, bytes_max, callback, cancelled)
    }
}

impl Kind for WriteOptions {
    /// A key and its value; a delete has no value.
    type Request = (Bytes, Option<Bytes>);
    type Output = Written;

    const SIDE: Side = Side::Write;

    fn level(&self) -> Option<Level> {
        self.level
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    fn allows_batch(&self) -> bool {
        self.context.is_none() && !self.keep_ttl
    }

    fn key(entry: &Self::Request) -> &Bytes {
        let (key, _) = entry;
        key
    }

    fn written_bytes(entry: &Self::Request) -> usize {
        let (_, value) = entry;
        value.as_ref().map_or(0, Bytes::len)
    }

    fn read_bytes(_: &Written) -> usize {
        0
    }

    fn counted(bucket: &Bucket, result: Result<Written>) -> Result<Written> {
        bucket.counted_write(result)
    }

    fn refuse(bucket: &Bucket, error: Error) -> Result<Written> {
        bucket.counted_write(Err(error.with_outcome(Outcome::NotApplied)))
    }

    async fn run_one(&self, bucket: &Bucket, entry: Self::Request) -> Result<Written> {
        let (key, value) = entry;
        bucket.counted_write(bucket.try_write(key, value, Condition::Always, self).await)
    }

    async fn run_batch(
        &self,
        bucket: &Bucket,
        requests: Vec<Self::Request>,
        mut callback: Callback<Written>,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> Paced {
        let count = requests.len();
        let mut cancelled = pin!(cancelled);
        let load = (count, requests.iter().map(Self::written_bytes).sum());
        let (keys, values): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let mut begun = begin_writes(bucket, keys, self);
        let unsent = Unsent::new(bucket, begun.iter().flatten().map(|(start, _)| start));
        let starts = begun.iter_mut().flatten().map(|(start, _)| start);
        let mut starts: Vec<_> = starts.collect();
        let paced = bucket.pace_writes(&mut starts, self.timeout, load);
        let (paced, gone) = wait_cancellable(paced, cancelled.as_mut(), &mut callback).await;
        let paced = match paced {
            Ok(paced) => paced,
            Err(error) => return fail(count, &error, callback),
        };
        unsent.start();
        for index in gone {
            if let Ok((start, _)) = std::mem::replace(&mut begun[index], Err(Error::given_up())) {
                bucket.withdraw(&start);
            }
        }
        let deadlines = begun.iter().flatten().map(|(start, _)| start.deadline_ms);
        let deadline_ms = deadlines.max().unwrap_or(0);
        let callback =
            move |index, done: Result<WriteDone>| callback(index, done.map(|d| written(&d)));
        let starts = begun.iter().map(|begun| Some(&begun.as_ref().ok()?.0));
        let callback = bucket.writing_batch(starts, Box::new(callback));
        let writes = begun.into_iter().zip(values).map(|(begun, value)| {
            let (start, stamped) = begun?;
            bucket.write_operation(start, value, stamped).map(Box::new)
        });
        let shared = bucket.client.shared();
        let batch = BatchWrite::new(writes, callback);
        run_parts(span(bucket, count), shared, batch, deadline_ms, cancelled).await;
        paced
    }
}

async fn read_batch(
    bucket: &Bucket,
    keys: Vec<Bytes>,
    options: &ReadOptions,
    bytes_max: Option<u32>,
    mut callback: Callback<Option<RawEntry>>,
    cancelled: impl Stream<Item = usize> + Send,
) -> Paced {
    let count = keys.len();
    let mut cancelled = pin!(cancelled);
    let begun = async {
        let mut start = begin_reads(bucket, count, options)?;
        start.read_bytes_max = bytes_max;
        // The batch is admitted by the replicas of its first key.
        start.hash = start.view.hash(start.bucket().number, &keys[0]);
        let paced = bucket.pace_read(&mut start, options.timeout, count).await?;
        Ok::<_, Error>((start, paced))
    };
    let (begun, gone) = wait_cancellable(begun, cancelled.as_mut(), &mut callback).await;
    let (start, paced) = match begun {
        Ok(begun) => begun,
        Err(error) => return fail(count, &error, callback),
    };
    let cancelled = stream::iter(gone).chain(cancelled);
    let batch = (start, keys, callback);
    match batch.0.bucket().mode {
        Mode::Lww => run_reads::<ReadOperation>(bucket, batch, RawEntry::of, cancelled).await,
        Mode::Strong => {
            run_reads::<StrongOperation>(bucket, batch, RawEntry::of_register, cancelled).await;
        }
        Mode::Siblings => {
            let entry = |done| siblings::entry(done).map(|entry| RawEntry::Whole(Box::new(entry)));
            run_reads::<SiblingsRead>(bucket, batch, entry, cancelled).await;
        }
    }
    paced
}

/// Runs a batch of the gets `R`, and converts each result with `entry`.
async fn run_reads<R: BatchedRead + Send + 'static>(
    bucket: &Bucket,
    (start, keys, mut callback): (OpContext, Vec<Bytes>, Callback<Option<RawEntry>>),
    entry: fn(R::Done) -> Option<RawEntry>,
    cancelled: impl Stream<Item = usize> + Send,
) {
    let span = span(bucket, keys.len());
    let deadline_ms = start.deadline_ms;
    let callback = move |index, done: Result<R::Done>| callback(index, done.map(entry));
    let batch = BatchRead::<R>::new(start, keys, Box::new(callback));
    run_parts(span, bucket.client.shared(), batch, deadline_ms, cancelled).await;
}

/// Waits until a batch may start, and meanwhile answers the requests that are cancelled. Returns
/// their indexes too. Only automatic batches have such requests, and their sink ignores a second
/// result.
async fn wait_cancellable<R, T>(
    waiting: impl Future<Output = R>,
    mut cancelled: Pin<&mut impl Stream<Item = usize>>,
    callback: &mut Callback<T>,
) -> (R, Vec<usize>) {
    let mut waiting = pin!(waiting);
    let mut gone = Vec::new();
    loop {
        match future::select(waiting.as_mut(), cancelled.next()).await {
            Either::Left((result, _)) => return (result, gone),
            Either::Right((Some(index), _)) => {
                callback(index, Err(Error::given_up()));
                gone.push(index);
            }
            Either::Right((None, waiting)) => return (waiting.await, gone),
        }
    }
}

/// Fails all requests of a batch that has not started.
fn fail<T>(count: usize, error: &Error, mut callback: Callback<T>) -> Paced {
    (0..count).for_each(|index| callback(index, Err(error.clone())));
    Paced::default()
}

/// The context that `count` reads share.
fn begin_reads(bucket: &Bucket, count: usize, options: &ReadOptions) -> Result<OpContext> {
    let shared = bucket.client.shared();
    shared.check_open()?;
    let level = options.level.or(shared.config.level);
    let now = shared.clock.now();
    let timeout_ms = bucket.timeout_ms(options.timeout);
    let mut core = shared.core();
    core.begin_reads(now, &bucket.name, count, level, timeout_ms)
}

/// The contexts of writes of these keys, with timestamps in list order.
fn begin_writes(
    bucket: &Bucket,
    keys: Vec<Bytes>,
    options: &WriteOptions,
) -> Vec<Result<(OpContext, Stamped)>> {
    let shared = bucket.client.shared();
    let now = shared.clock.now();
    let mut core = shared.core();
    let begin = |key| {
        shared.check_open()?;
        let call = bucket.call(key, options.level, options.timeout);
        core.begin(now, Side::Write, call)
    };
    let starts: Vec<_> = keys.into_iter().map(begin).collect();
    drop(core);
    let stamp = |start: Result<OpContext>| {
        let start = start.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        bucket
            .stamp(&start, options)
            .map(|stamped| (start, stamped))
    };
    starts.into_iter().map(stamp).collect()
}

fn span(bucket: &Bucket, keys: usize) -> Span {
    tracing::debug_span!("annulet.many", bucket = %bucket.name, keys)
}
