//! The one route of every get, put and delete.
//!
//! Multi-calls, and groups of concurrent single calls, [submit](Bucket::submit) a list of requests.
//! They differ only in their [`Sink`], which receives each result as soon as it is known. `gather`
//! forms the groups of Rust and Swift calls, and `facade::auto_batch` those of event loops.
//!
//! Requests share messages in batches of up to [`KEYS_MAX`] where [`Bucket::can_batch`] allows it.
//! Any other request, and a lone one, runs the coordinator of its bucket's mode.

mod batch;
pub(crate) mod gather;
pub(crate) mod group;
pub(crate) mod kinds;

use super::Bucket;
use super::pacing::Paced;
use crate::net::host::Host;
use annulet_coordinator::batch::Callback;
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::sync::Mutex;
use annulet_protocol::time::client::Confidence;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, Either};
use futures_util::stream::{self, Stream, StreamExt};
use futures_util::{FutureExt, future};
use std::collections::HashMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// A kind of request, with the options that all requests of one submission share.
pub(crate) trait Kind: PartialEq + Sized + Send + Sync + 'static {
    /// The part of a call that differs between requests.
    type Request: Clone + Send + Sync;
    /// The result of a request that succeeds.
    type Output: Send + 'static;

    const SIDE: Side;

    fn level(&self) -> Option<Level>;

    fn timeout(&self) -> Option<Duration>;

    fn with_timeout(&self, timeout: Option<Duration>) -> Self;

    /// Whether requests with these options may share messages.
    fn allows_batch(&self) -> bool;

    fn key(request: &Self::Request) -> &Bytes;

    /// The bytes of the value that a request writes.
    fn written_bytes(request: &Self::Request) -> usize;

    /// The bytes of the value that a request has read.
    fn read_bytes(output: &Self::Output) -> usize;

    /// Counts a request's result.
    fn counted(bucket: &Bucket, result: Result<Self::Output>) -> Result<Self::Output>;

    /// Fails a request that was never started, and counts it.
    fn refuse(bucket: &Bucket, error: Error) -> Result<Self::Output>;

    /// Runs one request in a bucket of any mode, and counts it.
    fn run_one(
        &self,
        bucket: &Bucket,
        request: Self::Request,
    ) -> impl Future<Output = Result<Self::Output>> + Send;

    /// Runs up to [`KEYS_MAX`] requests as one batch, without counting them.
    /// Returns the batch's pacing permit.
    fn run_batch(
        &self,
        bucket: &Bucket,
        requests: Vec<Self::Request>,
        callback: Callback<Self::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> impl Future<Output = Paced> + Send;
}

/// Receives results by the index of their request, in any order. It must not call the client,
/// because part of the client is locked meanwhile.
pub(crate) trait Sink<T>: Default + Send + 'static {
    fn accept(&mut self, index: usize, result: Result<T>);
}

impl Bucket {
    /// Runs the requests, and returns the sink once it has every result.
    ///
    /// An explicit timeout covers all requests together; the client's default applies to each from
    /// its start. Two writes of one key take effect in the order of the list. `cancelled` yields
    /// the indexes of requests whose callers have gone, all below [`KEYS_MAX`], and never ends.
    pub(crate) async fn submit<K: Kind, S: Sink<K::Output>>(
        &self,
        kind: &K,
        mut requests: impl ExactSizeIterator<Item = K::Request>,
        mut sink: S,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> S {
        if requests.len() > 1 {
            // Boxed, so that a single call does not carry the state of many.
            return Box::pin(self.submit_many(kind, requests.collect(), sink, cancelled)).await;
        }
        if let Some(request) = requests.next() {
            // Not `tokio::select!`, which may yield first: a later write could overtake this one.
            let one = pin!(kind.run_one(self, request));
            let mut cancelled = pin!(cancelled);
            let result = match future::select(one, cancelled.next()).await {
                Either::Left((result, _)) => result,
                Either::Right(_) => Err(Error::given_up()),
            };
            sink.accept(0, result);
        }
        sink
    }

    /// Whether requests of this kind may share messages. Those of a session may not: it tracks each
    /// key separately, and may have to evict another key first.
    pub(crate) fn can_batch<K: Kind>(&self, kind: &K) -> bool {
        if self.session.is_some() || self.uses_cache::<K>() || !kind.allows_batch() {
            return false;
        }
        let view = self.client.shared().view();
        let bucket = view.bucket_named(&self.name);
        bucket.is_some_and(|bucket| match (K::SIDE, bucket.mode) {
            (Side::Write, mode) => mode == Mode::Lww,
            // A single read refuses a level, and in an update takes a turn on a hot key.
            (Side::Read, Mode::Strong) if kind.level().is_some() || self.is_update => false,
            (Side::Read, _) => true,
        })
    }

    /// Whether each request goes to the near cache first. Its misses are then gathered as single
    /// calls are.
    fn uses_cache<K: Kind>(&self) -> bool {
        K::SIDE == Side::Read && self.is_cached()
    }

    async fn submit_many<K: Kind, S: Sink<K::Output>>(
        &self,
        kind: &K,
        requests: Vec<K::Request>,
        sink: S,
        cancelled: impl Stream<Item = usize> + Send,
    ) -> S {
        let sink = Arc::new(Mutex::new(sink));
        let end_ms = self.end_ms(kind.timeout());
        let total = requests.len();
        // Unbatched writes stay in one chunk, which orders those of each key.
        let is_one_chunk = K::SIDE == Side::Write && !self.can_batch(kind);
        let ranges = if is_one_chunk {
            std::iter::once(0..total).collect()
        } else {
            batches(requests.iter().map(K::written_bytes))
        };
        let mut requests = requests.into_iter();
        let mut cancelled = Some(cancelled);
        let chunks = stream::iter(ranges).map(|range: Range<usize>| {
            let offset = range.start;
            let chunk = requests.by_ref().take(range.len()).collect();
            let sink = Arc::clone(&sink);
            let callback =
                Box::new(move |index, result| lock(&sink).accept(offset + index, result));
            let cancelled = stream::iter(cancelled.take()).flatten();
            self.run_chunk(kind, chunk, end_ms, callback, cancelled)
        });
        chunks.buffered(BATCHES_AT_ONCE).collect::<()>().await;
        std::mem::take(&mut *lock(&sink))
    }

    async fn run_chunk<K: Kind>(
        &self,
        kind: &K,
        requests: Vec<K::Request>,
        end_ms: Option<u64>,
        mut callback: Callback<K::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) {
        // Checked for each chunk: the bucket may have become known, or been replaced, meanwhile.
        let is_batch = (2..=KEYS_MAX).contains(&requests.len()) && self.can_batch(kind);
        if !is_batch || self.diverts_any(kind, &requests) || !self.knows_time(kind.timeout()).await
        {
            return Box::pin(self.run_unbatched(kind, requests, end_ms, callback, cancelled)).await;
        }
        match self.with_time_left(kind, end_ms) {
            Ok(kind) => {
                self.run_batch(&kind, requests, end_ms, callback, cancelled)
                    .await
            }
            Err(late) => {
                (0..requests.len()).for_each(|i| callback(i, K::refuse(self, late.clone())))
            }
        }
    }

    /// Whether the client's time is confirmed, after a short wait if need be. Otherwise each
    /// request has to decide by its own level.
    async fn knows_time(&self, timeout: Option<Duration>) -> bool {
        let shared = self.client.shared();
        if shared.time.is_open(&mut shared.core(), shared.clock.now()) {
            return true;
        }
        let level = Some(Level::One);
        let timeout_ms = self.timeout_ms(timeout);
        let begun = self.begin(timeout_ms, |core, now| {
            core.begin_scan(now, &self.name, level, timeout_ms)
        });
        Box::pin(begun).await.is_ok()
            && shared.core().clock.time.confidence(shared.clock.now()) == Confidence::Confirmed
    }

    /// Runs each request by itself. Writes of one key run in sequence, because concurrent writes
    /// have no order in a strong bucket.
    async fn run_unbatched<K: Kind>(
        &self,
        kind: &K,
        requests: Vec<K::Request>,
        end_ms: Option<u64>,
        callback: Callback<K::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) {
        let mut sequences = Vec::new();
        let mut of_key = HashMap::new();
        let mut aborts = Vec::new();
        for (index, request) in requests.into_iter().enumerate() {
            let next = sequences.len();
            let key = (K::SIDE == Side::Write).then(|| K::key(&request).clone());
            let at = key.map_or(next, |key| *of_key.entry(key).or_insert(next));
            if at == next {
                sequences.push(Vec::new());
            }
            let (abort, registration) = AbortHandle::new_pair();
            aborts.push(abort);
            sequences[at].push((index, request, registration));
        }
        let callback = &Mutex::new(callback);
        let run = |sequence: Vec<_>| async move {
            for (index, request, registration) in sequence {
                let one = async {
                    match self.with_time_left(kind, end_ms) {
                        Ok(kind) => kind.run_one(self, request).await,
                        Err(late) => K::refuse(self, late),
                    }
                };
                let result = Abortable::new(one, registration).await;
                lock(callback)(index, result.unwrap_or_else(|_| Err(Error::given_up())));
            }
        };
        let cancel = cancelled.for_each(|index| {
            aborts[index].abort();
            future::ready(())
        });
        let all = stream::iter(sequences).map(run);
        let all = all.buffer_unordered(REQUESTS_AT_ONCE).collect::<()>();
        let cancel = cancel.then(|()| future::pending::<()>());
        future::select(pin!(all), pin!(cancel)).await;
    }

    /// When a submission must be finished. `None` if it has no explicit timeout, or an invalid one,
    /// which each request then reports.
    pub(super) fn end_ms(&self, timeout: Option<Duration>) -> Option<u64> {
        let timeout_ms = self.timeout_ms(Some(timeout?));
        let is_valid = (1..=u64::from(BUDGET_MS_MAX)).contains(&timeout_ms);
        is_valid.then(|| self.client.shared().clock.mono_ms() + timeout_ms)
    }

    /// The options for requests that start now.
    ///
    /// # Errors
    /// `Timeout` if the submission has no time left.
    pub(super) fn with_time_left<K: Kind>(&self, kind: &K, end_ms: Option<u64>) -> Result<K> {
        let now_ms = self.client.shared().clock.mono_ms();
        match end_ms.map(|end_ms| end_ms.saturating_sub(now_ms)) {
            None => Ok(kind.with_timeout(kind.timeout())),
            Some(0) => {
                let why = "the call timed out before this key was started: use a longer timeout \
                           or fewer keys";
                Err(Error::new(ErrorKind::Timeout, why))
            }
            Some(left_ms) => Ok(kind.with_timeout(Some(Duration::from_millis(left_ms)))),
        }
    }
}

/// Splits requests into batches, given the bytes that each writes. A batch has one deadline, so its
/// bytes are limited too.
fn batches(sizes: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let mut batches = Vec::<Range<usize>>::new();
    let mut bytes = 0;
    for (index, size) in sizes.enumerate() {
        match batches.last_mut() {
            Some(last) if last.len() < KEYS_MAX && bytes + size <= BATCH_BYTES_MAX => {
                last.end += 1;
                bytes += size;
            }
            Some(_) | None => {
                batches.push(index..index + 1);
                bytes = size;
            }
        }
    }
    batches
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Most bytes of values in a batch. An automatic batch always fits.
const BATCH_BYTES_MAX: usize = KEYS_MAX * annulet_coordinator::batch::write::VALUE_BYTES_MAX;
/// Batches of one submission that run at a time.
const BATCHES_AT_ONCE: usize = 4;
/// Unbatched requests of one submission that run at a time.
const REQUESTS_AT_ONCE: usize = BATCHES_AT_ONCE * KEYS_MAX;
