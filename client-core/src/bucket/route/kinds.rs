//! Gets and writes as kinds of request.

use super::Kind;
use crate::bucket::{Bucket, RawEntry, written};
use crate::driver::run::run_parts;
use crate::net::host::Host;
use crate::options::{ReadOptions, WriteOptions, Written};
use annulet_coordinator::batch::Tell;
use annulet_coordinator::batch::read::BatchRead;
use annulet_coordinator::batch::write::BatchWrite;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::register::Condition;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use futures_util::Stream;
use std::time::Duration;
use tracing::Span;

impl Kind for ReadOptions {
    type Request = Bytes;
    type Output = Option<RawEntry>;

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..*self }
    }

    fn allows_batch(&self) -> bool {
        !self.stale
    }

    fn written_key(_: &Bytes) -> Option<&Bytes> {
        None
    }

    fn refuse(bucket: &Bucket, error: Error) -> Result<Self::Output> {
        bucket.counted_read(Err(error))
    }

    async fn run_one(&self, bucket: &Bucket, key: Bytes) -> Result<Self::Output> {
        let entry = bucket.counted_read(bucket.try_get(key, self).await)?;
        Ok(entry.map(|entry| RawEntry::Whole(Box::new(entry))))
    }

    async fn run_batch(
        &self,
        bucket: &Bucket,
        keys: Vec<Bytes>,
        mut tell: Tell<Self::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) {
        let count = keys.len();
        let start = match begin_reads(bucket, count, self) {
            Ok(start) => start,
            Err(error) => {
                return (0..count).for_each(|i| tell(i, Self::refuse(bucket, error.clone())));
            }
        };
        let counter = bucket.clone();
        let tell = move |index, done: Result<ReadDone>| {
            let entry = done.map(RawEntry::of);
            tell(index, counted(entry, |entry| counter.counted_read(entry)));
        };
        let (shared, deadline_ms) = (bucket.client.shared(), start.deadline_ms);
        let batch = BatchRead::new(start, keys, Box::new(tell));
        run_parts(span(bucket, count), shared, batch, deadline_ms, cancelled).await;
    }
}

impl Kind for WriteOptions {
    /// A key and its value; a delete has no value.
    type Request = (Bytes, Option<Bytes>);
    type Output = Written;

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
        self.context.is_none()
    }

    fn written_key((key, _): &Self::Request) -> Option<&Bytes> {
        Some(key)
    }

    fn refuse(bucket: &Bucket, error: Error) -> Result<Written> {
        bucket.counted_write(Err(error.with_outcome(Outcome::NotApplied)))
    }

    async fn run_one(&self, bucket: &Bucket, (key, value): Self::Request) -> Result<Written> {
        bucket.counted_write(bucket.try_write(key, value, Condition::Always, self).await)
    }

    async fn run_batch(
        &self,
        bucket: &Bucket,
        requests: Vec<Self::Request>,
        mut tell: Tell<Written>,
        cancelled: impl Stream<Item = usize> + Send,
    ) {
        let (counter, span) = (bucket.clone(), span(bucket, requests.len()));
        let tell = move |index, done: Result<WriteDone>| {
            let write = done.map(|done| written(&done));
            tell(index, counted(write, |write| counter.counted_write(write)));
        };
        let (batch, deadline_ms) = begin_writes(bucket, requests, self, Box::new(tell));
        run_parts(span, bucket.client.shared(), batch, deadline_ms, cancelled).await;
    }
}

/// The context that `count` reads share.
fn begin_reads(bucket: &Bucket, count: usize, options: &ReadOptions) -> Result<OpContext> {
    let shared = bucket.client.shared();
    shared.check_open()?;
    let level = options.level.or(shared.config.level);
    let (now, timeout_ms) = (shared.clock.now(), bucket.timeout_ms(options.timeout));
    let mut core = shared.core();
    core.begin_reads(now, (&bucket.name, count), level, timeout_ms)
}

/// The batch of these writes, with timestamps in list order, and its deadline.
fn begin_writes(
    bucket: &Bucket,
    requests: Vec<(Bytes, Option<Bytes>)>,
    options: &WriteOptions,
    tell: Tell<WriteDone>,
) -> (BatchWrite, u64) {
    let shared = bucket.client.shared();
    let now = shared.clock.now();
    let mut core = shared.core();
    let mut begin = |key| {
        shared.check_open()?;
        let call = bucket.call(key, options.level, options.timeout);
        core.begin(now, Side::Write, call)
    };
    let requests = requests.into_iter();
    let starts: Vec<_> = requests.map(|(key, value)| (begin(key), value)).collect();
    drop(core);
    let begun = starts.iter().filter_map(|(start, _)| start.as_ref().ok());
    let deadline_ms = begun.map(|start| start.deadline_ms).max().unwrap_or(0);
    let writes = starts.into_iter().map(|(start, value)| {
        let start = start.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        bucket.write_operation(&start, value, options).map(Box::new)
    });
    (BatchWrite::new(writes, tell), deadline_ms)
}

fn span(bucket: &Bucket, keys: usize) -> Span {
    tracing::debug_span!("annulet.many", bucket = %bucket.name, keys)
}

/// Counts a result, unless its request was cancelled: a cancelled call has not failed.
fn counted<T>(result: Result<T>, count: impl FnOnce(Result<T>) -> Result<T>) -> Result<T> {
    match result {
        Err(error) if error == Error::given_up() => Err(error),
        result => count(result),
    }
}
