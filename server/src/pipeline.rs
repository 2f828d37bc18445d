//! Runs operations against the store, in three stages.
//!
//! | stage | threads | limit |
//! |---|---|---|
//! | writes | one per key shard, sharing a group commit | operations and bytes |
//! | reads | none for cached records, otherwise a pool that grows as they wait | operations |
//! | pages | a separate pool, so that slow range reads do not delay point reads | operations |
//!
//! Background writes also use the write stage. So does a new view, which takes effect between two
//! batches of every shard: a write decided under the old view is written first. A read that has
//! seen an unsynced write waits for its sync. In every stage, buckets and maintenance
//! [take turns](annulet_replica::fair).
//!
//! # Layout
//! - `shards`: which shard takes a write; `writer`: a shard's thread; `commit`: the group commit
//! - `queue`: hands jobs to a shard's thread; `reply`: hands its answers back
//! - `readers`: reads from memory and from disk; `pool`: the threads for the disk
//! - `prefetch`: the reads that writes need; `served`: the view in effect
//! - `sync_waiters`: answers that wait for a sync; `split`: a request's operations by stage
//! - `ranges`: purge marks and fingerprints; `watch_log`: change notices
//! - `admission`: load shedding; `warnings`: rate limit of per-bucket warnings

mod admission;
mod commit;
mod pool;
mod prefetch;
mod queue;
pub(crate) mod ranges;
mod readers;
mod reply;
pub(crate) mod served;
mod shards;
mod split;
mod sync_waiters;
#[cfg(test)]
mod tests;
mod warnings;
mod watch_log;
mod writer;

use crate::budget::{Budget, Gate, Share};
use crate::clock::{self, ClusterClock};
use crate::config::Limits;
use crate::disk::Disk;
use crate::metrics::{Metrics, UnderWay};
use crate::scheduling::run_soon;
use crate::storage::Engine;
use crate::storage::read_ahead::ReadAheads;
use annulet_protocol::bucket::Durability;
use annulet_protocol::message::{Answer, Load, Operation, Refusal, RefusalKind, WasStored};
use annulet_protocol::record::Version;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::sync::Mutex;
use annulet_protocol::timestamp::{HybridClock, Stamp};
use annulet_replica::fair::{FairQueue, Flow, Pieces, Size, Turns};
use annulet_replica::hints::forward::Forwarder;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::rules::overwritten::{self, Overwritten};
use annulet_replica::rules::{Mutation, Replica, RequestContext};
use annulet_replica::storage::{Batch, StoreError};
use annulet_replica::workers;
use commit::GroupCommit;
use queue::{Jobs, Queue};
use ranges::Ranges;
use readers::{PageTurns, Readers};
use served::{Current, ServedView};
use shards::{Shards, Submitted, Writes};
use split::Split;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use sync_waiters::{SyncWait, SyncWaiters};
use tokio::sync::{oneshot, watch};
use warnings::Warnings;
use watch_log::Changes;
use writer::{Alone, Install, Step, Writer};

/// The dependencies of a pipeline.
pub(crate) struct Parts {
    pub(crate) replica: Replica,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) disk: Disk,
    pub(crate) clock: ClusterClock,
    pub(crate) current: Arc<Current>,
    pub(crate) ranges: Ranges,
    pub(crate) metrics: Arc<Metrics>,
    /// The memory budget of requests and replies.
    pub(crate) memory: Arc<Budget>,
}

/// The state that all stages share.
struct Shared {
    parts: Parts,
    sync_waiters: SyncWaiters,
    turns: Mutex<Turns>,
    commits: GroupCommit,
    changes: Changes,
    overwritten: Overwritten,
    read_aheads: ReadAheads,
    /// Bounds the large values that are being read from disk.
    reading: Gate,
    /// Held by each shard for one batch; exclusively for work that may concern any key.
    turn: RwLock<()>,
    shards_running: AtomicUsize,
    /// Stamps the siblings that this node creates.
    stamps: Mutex<HybridClock>,
    warnings: Mutex<Warnings>,
    /// The number of batches written, and of batches synced.
    written: AtomicU64,
    synced: watch::Sender<u64>,
    /// When each shard started its current batch, or `None` if it is idle.
    batch_started: Vec<Mutex<Option<Instant>>>,
    workers: workers::Shared,
    /// Notified when new forwarding hints change when the next batch is due.
    forwarding_queued: tokio::sync::Notify,
    failed: AtomicBool,
    failure: watch::Sender<Option<String>>,
}

/// The view and the marks that one read or one batch of writes is decided under.
struct Snapshot {
    served: Arc<ServedView>,
    marks: Arc<RangeMarks>,
}

impl Snapshot {
    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.served, &other.served) && Arc::ptr_eq(&self.marks, &other.marks)
    }
}

/// The write shards and the reader pools.
pub(crate) struct Pipeline {
    shared: Arc<Shared>,
    shards: Shards,
    readers: Readers,
    /// The pool for scans, streaming, anti-entropy and background writes.
    pages: Readers,
    page_turns: PageTurns,
    /// The pool for hints. It does not grow, because their size is unknown until they are read.
    hints: Readers,
    in_flight: Arc<Budget>,
    service_us: AtomicU32,
    write_requests: AtomicU32,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// If one write batch takes longer than this, the disk counts as unresponsive.
    pub(crate) unresponsive_after: Duration,
}

/// Answers, and the memory reserved for their values until they are sent.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) answers: Vec<Answer>,
    /// If set, the reply must not be replaced by a refusal.
    pub(crate) may_have_written: bool,
    pub(crate) shares: [Option<Share>; 5],
}

/// The store has failed, and the node must not answer any more requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failed;

impl Pipeline {
    /// Starts the threads.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub(crate) fn start(parts: Parts, limits: &Limits) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            parts,
            sync_waiters: SyncWaiters::default(),
            turns: Mutex::new(Turns::new(
                limits.copy_bytes_per_second_min,
                limits.rebuild_bytes_per_second_min,
            )),
            commits: GroupCommit::default(),
            changes: Changes::new(crate::descriptors::connection_slots(limits)),
            overwritten: Overwritten::new(overwritten::SETS),
            read_aheads: ReadAheads::default(),
            reading: Gate::new(READING_BYTES_MAX, limits.reader_threads),
            turn: RwLock::default(),
            shards_running: AtomicUsize::new(limits.write_shards),
            stamps: Mutex::default(),
            warnings: Mutex::default(),
            written: AtomicU64::new(0),
            synced: watch::Sender::new(0),
            batch_started: (0..limits.write_shards).map(|_| Mutex::default()).collect(),
            workers: workers::Shared::default(),
            forwarding_queued: tokio::sync::Notify::new(),
            failed: AtomicBool::new(false),
            failure: watch::Sender::new(None),
        });
        let (shards, queues) = Shards::new(limits);
        let mut threads = Vec::new();
        for (shard, jobs) in queues.into_iter().enumerate() {
            let mut writer = Writer::new(shared.clone(), shard, jobs);
            threads.push(thread("writer".into(), move || {
                run_soon();
                writer.run();
            })?);
        }
        let for_keys = |name, threads_max| pool::Settings {
            name,
            threads: limits.reader_threads,
            threads_max,
            is_urgent: true,
            metrics: shared.parts.metrics.disk.clone(),
        };
        let for_pages = pool::Settings {
            is_urgent: false,
            metrics: Default::default(),
            ..for_keys("pages", limits.reader_threads_max / READERS_PER_PAGE_THREAD)
        };
        Ok(Self {
            readers: Readers::start(for_keys("reader", limits.reader_threads_max), limits)?,
            hints: Readers::start(for_keys("hint-reader", limits.reader_threads), limits)?,
            pages: Readers::start(for_pages, limits)?,
            page_turns: PageTurns::default(),
            shared,
            shards,
            in_flight: Budget::new(usize::MAX),
            service_us: AtomicU32::new(0),
            write_requests: AtomicU32::new(1),
            threads: Mutex::new(threads),
            unresponsive_after: UNRESPONSIVE_AFTER,
        })
    }

    /// Answers a request's operations, in order. Those not started by `deadline` are refused.
    /// Without a `flow`, they take the turns of their buckets.
    ///
    /// # Errors
    /// [`Failed`]: the outcome is unknown, and the node is about to stop.
    pub(crate) async fn answer(
        &self,
        epoch: u64,
        flow: Option<Flow>,
        operations: Vec<Operation>,
        arrived: Instant,
        deadline: Instant,
    ) -> Result<Answered, Failed> {
        let _in_flight = self.in_flight.take(operations.len());
        // A request's reads stay together, in the flow of the first.
        let first = operations.first().and_then(Operation::bucket);
        let reading = flow
            .or(first.map(Flow::Bucket))
            .unwrap_or(Flow::Maintenance);
        let mut split = Split::of(operations, || self.disk().takes_repairs());
        let mutations = take(&mut split.mutations);
        let cold = self.cold_writes(&mutations);
        let writing = if !cold.is_empty()
            && let Err(refusal) = Box::pin(self.prefetch(reading, cold, deadline)).await?
        {
            Submitted::Answered(refuse_all(mutations.len(), &refusal))
        } else {
            // The writers work while this task reads.
            self.submit(
                flow,
                Writes {
                    epoch,
                    mutations,
                    deadline,
                    is_exclusive: false,
                    read_ahead: None,
                },
            )
        };
        let (read, share) = self
            .read(epoch, reading, take(&mut split.reads), deadline)
            .await?;
        let (registers, register_share) = self
            .read(epoch, reading, take(&mut split.registers), deadline)
            .await?;
        let (pages, page_share) = self
            .read(epoch, reading, take(&mut split.scans), deadline)
            .await?;
        // Streaming and anti-entropy do not count towards client latency.
        let is_page = !split.copies.is_empty() || !split.repairs.is_empty();
        let (copies, copy_share) = self
            .read(epoch, reading, take(&mut split.copies), deadline)
            .await?;
        let (repairs, repair_share) = self
            .read(epoch, reading, take(&mut split.repairs), deadline)
            .await?;
        let may_have_written = writing.is_queued();
        let written = writing.answers().await?;
        if self.shared.failed.load(Ordering::Acquire) {
            return Err(Failed);
        }
        let answers = split.join([read, registers, pages, copies, repairs, written]);
        self.shared.parts.metrics.count_answers(&answers);
        if !is_page {
            self.record_service(clock::since(arrived).as_micros());
        }
        let shares = [share, register_share, page_share, copy_share, repair_share];
        Ok(Answered {
            answers,
            may_have_written,
            shares,
        })
    }

    /// Like [`Self::answer`], but also waits for the sync of `async` buckets, because the peer may
    /// drop its own copy once it has the answer.
    ///
    /// # Errors
    /// If the store has failed.
    pub(crate) async fn answer_peer(
        &self,
        epoch: u64,
        flow: Option<Flow>,
        operations: Vec<Operation>,
        arrived: Instant,
        deadline: Instant,
    ) -> Result<Answered, Failed> {
        let waits = self.may_depend_on_unsynced(&operations);
        let answered = self
            .answer(epoch, flow, operations, arrived, deadline)
            .await?;
        if waits {
            self.await_sync().await?;
        }
        Ok(answered)
    }

    /// Whether the answers may depend on unsynced writes.
    fn may_depend_on_unsynced(&self, operations: &[Operation]) -> bool {
        let served = self.shared.parts.current.load();
        let mut buckets = operations.iter().filter_map(|operation| match operation {
            Operation::Repair(RepairQuestion::Confirm(asked)) => Some(asked.bucket),
            other => other.bucket(),
        });
        buckets.any(|number| {
            // An unknown bucket may be known by the time of the answer.
            let bucket = served.view.bucket(number);
            bucket.is_none_or(|bucket| bucket.durability != Durability::Group)
        })
    }

    /// Waits until all earlier writes are durable. Forcing a sync would delay clients, so this
    /// waits for the next periodic one.
    async fn await_sync(&self) -> Result<(), Failed> {
        let written = self.shared.written.load(Ordering::SeqCst);
        let mut synced = self.shared.synced.subscribe();
        tokio::select! {
            _ = synced.wait_for(|synced| *synced >= written) => Ok(()),
            () = self.failure() => Err(Failed),
        }
    }

    /// Applies a background task's writes. Returns `None` if the write stage is full, too slow or
    /// stopping. Some of the [pieces](Pieces) may then have been written.
    ///
    /// # Errors
    /// If the store has failed.
    pub(crate) async fn apply_background(
        &self,
        flow: Flow,
        mutations: Vec<Mutation>,
    ) -> Result<Option<Vec<Answer>>, Failed> {
        let mut pieces = Pieces::new(mutations);
        let mut all = Vec::new();
        while let Some(piece) = pieces.next(self.shared.turn_of(flow)) {
            let applied = self.apply_within(flow, piece, BACKGROUND_WRITE_TIMEOUT);
            let Some(answers) = applied.await? else {
                return Ok(None);
            };
            all.extend(answers);
        }
        Ok(Some(all))
    }

    /// The timeout starts after the reads, which a retry would only repeat.
    async fn apply_within(
        &self,
        flow: Flow,
        mutations: Vec<Mutation>,
        timeout: Duration,
    ) -> Result<Option<Vec<Answer>>, Failed> {
        let epoch = self.shared.parts.current.load().view.ordinal();
        let read_ahead = self.read_ahead_of_writes(flow, &mutations).await?;
        let writing = self.submit(
            Some(flow),
            Writes {
                epoch,
                mutations,
                deadline: clock::now() + timeout,
                is_exclusive: true,
                read_ahead,
            },
        );
        let is_queued = writing.is_queued();
        let answers = writing.answers().await?;
        // Writes that come too late are refused as a whole.
        let is_noted = is_queued && !answers.iter().any(is_too_late);
        Ok((is_noted || answers.is_empty()).then_some(answers))
    }

    /// Makes a metadata batch durable, then installs `view`, if any. `gained` lists the newly
    /// assigned ranges, which must be cleared.
    ///
    /// # Errors
    /// If the store has failed.
    pub(crate) async fn install(
        &self,
        batch: Batch,
        view: Option<Arc<ServedView>>,
        gained: Vec<OwnershipChange>,
    ) -> Result<(), Failed> {
        let (reply, done) = oneshot::channel();
        let install = Install {
            batch,
            view,
            gained,
            reply,
        };
        self.shards
            .send_alone(Flow::Metadata, Alone::Install(install))?;
        done.await.map_err(|_| Failed)
    }

    /// Does one step of maintenance between two batches of writes.
    ///
    /// # Errors
    /// If the store has failed.
    pub(crate) async fn maintain(&self, flow: Flow, work: Maintenance) -> Result<Progress, Failed> {
        let (reply, done) = oneshot::channel();
        let size = Maintenance::step_size(flow, self.shared.turn_of(flow));
        let ahead = self.read_ahead_of_step(flow, &work, size).await?;
        let step = Step { work, size, ahead };
        self.shards.send_alone(flow, Alone::Maintain(step, reply))?;
        done.await.map_err(|_| Failed)
    }

    /// Takes the request of an application, for which other flows make room from now on.
    pub(crate) fn record_client(&self, operations: &[Operation]) {
        let now_ms = clock::mono_ms();
        let ends = [operations.first(), operations.last()]
            .into_iter()
            .flatten();
        let mut turns = lock(&self.shared.turns);
        for bucket in ends.filter_map(Operation::bucket) {
            turns.record_client(bucket, now_ms);
        }
    }

    /// Whether an application has made a request recently.
    pub(crate) fn has_clients(&self) -> bool {
        self.shared.turns().has_clients(clock::mono_ms())
    }

    /// The state that requests share with the background workers.
    pub(crate) fn workers(&self) -> &workers::Shared {
        &self.shared.workers
    }

    pub(crate) fn ranges(&self) -> &Ranges {
        &self.shared.parts.ranges
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.shared.parts.replica
    }

    /// See [`Overwritten::was_stored`].
    pub(crate) fn was_stored(&self, version: &Version) -> WasStored {
        let at = self.shared.snapshot();
        self.shared
            .overwritten
            .was_stored(self.shared.context(&at), version)
    }

    /// Stops answering requests, for a reason other than a store failure.
    pub(crate) fn give_up(&self, why: String) {
        self.shared.fail(why);
    }

    pub(crate) fn forwarder(&self) -> MutexGuard<'_, Forwarder> {
        self.workers().forwarder.lock()
    }

    /// Waits until new forwarding hints need attention.
    pub(crate) async fn forwarding_queued(&self) {
        self.shared.forwarding_queued.notified().await;
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.shared.parts.disk
    }

    /// Signals each new view.
    pub(crate) fn view_changes(&self) -> watch::Receiver<()> {
        self.shared.parts.current.changes()
    }

    pub(crate) fn load(&self) -> Load {
        Load {
            in_flight: u32::try_from(self.in_flight.used()).unwrap_or(u32::MAX),
            service_us: self.service_us.load(Ordering::Relaxed),
        }
    }

    /// Whether a write batch has run for so long that the disk counts as unresponsive.
    pub(crate) fn is_stuck(&self) -> bool {
        let shards = 0..self.shared.batch_started.len();
        let mut since = shards.filter_map(|shard| *self.shared.batch_started(shard));
        since.any(|since| clock::since(since) >= self.unresponsive_after)
    }

    /// The latency of syncs, if it is so high that the disk counts as slow.
    pub(crate) fn slow_sync(&self) -> Option<Duration> {
        const SLOW: Duration = Duration::from_secs(1);
        Some(self.shared.commits.sync_latency()).filter(|latency| *latency > SLOW)
    }

    /// Queue depths, for the metrics.
    pub(crate) fn under_way(&self) -> UnderWay {
        let writes = self.shards.admissions.queued();
        UnderWay {
            reads_queued: self.readers.queued() + self.pages.queued() + self.hints.queued(),
            writes_queued: writes.records,
            write_bytes_queued: writes.bytes,
            message_bytes: self.shared.parts.memory.used(),
        }
    }

    pub(crate) fn engine(&self) -> &dyn Engine {
        &*self.shared.parts.engine
    }

    /// Cluster time and safe time.
    pub(crate) fn clock(&self) -> &ClusterClock {
        &self.shared.parts.clock
    }

    /// Whether this node's clock is close enough to its peers' clocks to accept client writes.
    pub(crate) fn trusts_clock(&self) -> bool {
        !self.clock().time().is_skewed()
    }

    /// Waits until the store fails.
    pub(crate) async fn failure(&self) {
        let mut failure = self.shared.failure.subscribe();
        while self.failed().is_none() {
            if failure.changed().await.is_err() {
                // The sender lives as long as `self`.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Why the store failed, if it did.
    pub(crate) fn failed(&self) -> Option<String> {
        self.shared.failure.borrow().clone()
    }

    /// Drains the queues, syncs a last time, and joins the threads.
    pub(crate) fn stop(&self) {
        self.shards.close();
        for readers in [&self.readers, &self.pages, &self.hints] {
            readers.pool.stop();
        }
        let mut threads = lock(&self.threads);
        for thread in threads.drain(..) {
            let name = thread.thread().name().unwrap_or_default().to_owned();
            if thread.join().is_err() {
                tracing::error!(name, "a pipeline thread panicked");
            }
        }
    }

    fn submit(&self, flow: Option<Flow>, writes: Writes) -> Submitted {
        if writes.mutations.is_empty() {
            return Submitted::Answered(Vec::new());
        }
        let count = writes.mutations.len() as u64;
        self.shared.parts.metrics.writes.inc_by(count);
        self.shards.submit(flow, writes, &self.shared.turns())
    }

    /// Updates a moving average with weight 1/8. A race may lose a sample, which is harmless.
    fn record_service(&self, us: u128) {
        let us = i64::try_from(us)
            .unwrap_or(i64::MAX)
            .min(i64::from(u32::MAX));
        let mean = i64::from(self.service_us.load(Ordering::Relaxed));
        let moved = mean + (us - mean) / 8;
        self.service_us.store(moved as u32, Ordering::Relaxed);
    }
}

/// The deadline of a background write.
const BACKGROUND_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of [`Pipeline::unresponsive_after`].
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(10);
/// Threads beyond `limits.reader_threads` read large values only up to this many bytes in all.
const READING_BYTES_MAX: usize = 8 << 20;
/// The page pool grows less, because its large reads would crowd out those of single keys.
const READERS_PER_PAGE_THREAD: usize = 8;

impl Drop for Pipeline {
    /// Joins the threads, which must exit before the store is closed.
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn turns(&self) -> Turns {
        *lock(&self.turns)
    }

    /// The turns, once they know that this flow has work.
    fn turns_with(&self, flow: Flow) -> Turns {
        let mut turns = lock(&self.turns);
        if flow == Flow::Rebuild {
            turns.record_rebuild(clock::mono_ms());
        }
        *turns
    }

    fn turn_of(&self, flow: Flow) -> Size {
        self.turns_with(flow).turn(flow, clock::mono_ms())
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            served: self.parts.current.load(),
            marks: self.parts.ranges.marks(),
        }
    }

    /// The context of a read, which ignores free disk space.
    fn context<'a>(&self, at: &'a Snapshot) -> RequestContext<'a> {
        let time = self.parts.clock.time();
        let now = clock::read();
        RequestContext {
            now_ms: time.now_ms(now),
            safe_ms: time.safe_ms(now),
            started_ms: self.parts.clock.started_ms(&time, now),
            stamp: Stamp::default(),
            clock_trusted: !time.is_skewed(),
            time_confirmed: time.was_confirmed(),
            disk_full: false,
            full_quotas: &[],
            view: &at.served.view,
            unready: &at.served.unready,
            marks: &at.marks,
        }
    }

    /// The context of a write batch, whose first timestamp is `stamp`.
    fn write_context<'a>(&self, at: &'a Snapshot, stamp: Stamp) -> RequestContext<'a> {
        RequestContext {
            stamp,
            disk_full: self.parts.disk.is_full(),
            ..self.context(at)
        }
    }

    fn batch_started(&self, shard: usize) -> MutexGuard<'_, Option<Instant>> {
        lock(&self.batch_started[shard])
    }

    fn stamps(&self) -> MutexGuard<'_, HybridClock> {
        lock(&self.stamps)
    }

    fn warnings(&self) -> MutexGuard<'_, Warnings> {
        lock(&self.warnings)
    }

    /// Stops answering requests, permanently.
    fn fail(&self, why: String) {
        self.failed.store(true, Ordering::Release);
        self.sync_waiters.close();
        tracing::error!(why, "this node has stopped acknowledging requests");
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert(why);
            first
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn thread(name: String, run: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name).spawn(run)
}

/// Runs a stage's thread until its queue is closed. After a store failure it drops all jobs, so
/// that their callers fail.
fn run_stage<J>(shared: &Shared, jobs: &Jobs<J>, work: impl FnOnce() -> Result<(), StoreError>) {
    // A panic must not leave a node that accepts work and never answers.
    let why = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "a pipeline thread panicked; this is a bug".into(),
    };
    shared.fail(why);
    while let Some(job) = jobs.take(None, FairQueue::pop) {
        drop(job);
    }
}

fn refuse_all(count: usize, refusal: &Refusal) -> Vec<Answer> {
    vec![Answer::Refused(refusal.clone()); count]
}

fn too_late() -> Refusal {
    Refusal::new(
        RefusalKind::TooLate,
        "the deadline passed before the operation started",
    )
}

fn is_too_late(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::TooLate)
}

fn stopping() -> Refusal {
    Refusal::new(
        RefusalKind::Stopping,
        "this node is shutting down: use another node",
    )
}
