//! The thread of one write shard. It decides a batch, commits it and answers it before it takes the
//! next, so each batch sees what the previous one left.

use super::shards::Writes;
use super::{Jobs, Shared, refuse_all, reply, run_stage, too_late};
use crate::budget::Share;
use crate::clock;
use crate::metadata::served::ServedView;
use crate::storage::read_ahead::{Prefetched, ReadAhead};
use annulet_protocol::limits::{SIBLINGS_MAX, SIBLINGS_WARNED};
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::rules::Mutation;
use annulet_replica::storage::{Batch, StoreError};
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The most writes in one batch. More would add latency without making the sync cheaper.
const BATCH_OPERATIONS_MAX: usize = 1024;
/// The most bytes of keys and values in one batch.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// Longest time that a write of durability `async` stays unsynced.
const ASYNC_SYNC: Duration = Duration::from_millis(10);

pub(super) enum Job {
    Write(WriteJob),
    Alone(Alone),
}

/// Work that runs between two batches.
pub(super) enum Alone {
    Install(Install),
    Maintain(
        Maintenance,
        Option<Arc<ReadAhead>>,
        oneshot::Sender<Progress>,
    ),
}

/// A metadata batch to make durable, and a view to install after it.
pub(super) struct Install {
    pub(super) batch: Batch,
    pub(super) view: Option<Arc<ServedView>>,
    pub(super) gained: Vec<OwnershipChange>,
    pub(super) reply: oneshot::Sender<()>,
}

/// A request's writes for one shard.
pub(super) struct WriteJob {
    pub(super) writes: Writes,
    pub(super) bytes: usize,
    pub(super) queued: Instant,
    pub(super) reply: reply::Sender<Vec<Answer>>,
    /// The request's shares of the queue limits, held until all of its shards have answered.
    pub(super) shares: Arc<[Share; 2]>,
}

impl WriteJob {
    /// Replies with this job's part of the batch's answers.
    fn answer(self, answers: &mut impl Iterator<Item = Answer>) {
        let answers = answers.take(self.writes.mutations.len()).collect();
        // Released before the reply, so that the caller's next request finds room.
        drop((self.writes, self.shares));
        self.reply.send(answers);
    }
}

pub(super) struct Writer {
    shared: Arc<Shared>,
    shard: usize,
    jobs: Arc<Jobs<Job>>,
    stop: bool,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, shard: usize, jobs: Arc<Jobs<Job>>) -> Self {
        Self {
            shared,
            shard,
            jobs,
            stop: false,
        }
    }

    /// Works until the queue is closed or the store fails.
    pub(super) fn run(&mut self) {
        let shared = self.shared.clone();
        let jobs = self.jobs.clone();
        run_stage(&shared, &jobs, || {
            while !self.stop {
                self.round()?;
            }
            // A failed shard never decrements the count.
            match shared.shards_running.fetch_sub(1, Ordering::SeqCst) {
                1 => self.store_invalidations(),
                _ => Ok(()),
            }
        });
    }

    /// Takes the queued jobs, writes them as one batch, and answers them.
    fn round(&mut self) -> Result<(), StoreError> {
        let mut jobs = Vec::new();
        let alone = self.gather(&mut jobs);
        let shared = &*self.shared;
        *shared.batch_started(self.shard) = Some(clock::now());
        // The lock guards no data, so poisoning does not matter.
        if alone.is_some() || jobs.iter().any(|job| job.writes.is_exclusive) {
            let _turn = shared.turn.write().unwrap_or_else(PoisonError::into_inner);
            self.work(jobs, alone)?;
        } else {
            let _turn = shared.turn.read().unwrap_or_else(PoisonError::into_inner);
            self.work(jobs, None)?;
        }
        *shared.batch_started(self.shard) = None;
        Ok(())
    }

    fn work(&self, mut jobs: Vec<WriteJob>, alone: Option<Alone>) -> Result<(), StoreError> {
        let oldest = jobs.first().map(|job| job.queued);
        let now = clock::now();
        for job in jobs.extract_if(.., |job| now >= job.writes.deadline) {
            let refusals = refuse_all(job.writes.mutations.len(), &too_late());
            job.answer(&mut refusals.into_iter());
        }
        if !jobs.is_empty() {
            self.write(jobs)?;
        }
        match alone {
            Some(Alone::Install(install)) => self.install(install)?,
            // A caller that gave up waiting needs no answer.
            Some(Alone::Maintain(work, ahead, reply)) => {
                drop(reply.send(self.maintain(work, ahead)?))
            }
            None => {}
        }
        if let Some(oldest) = oldest {
            self.shared.write_delay.record(oldest);
        }
        let is_due = |since| self.stop || clock::since(since) >= ASYNC_SYNC;
        if self.shared.commits.unsynced().is_some_and(is_due) {
            self.sync()
        } else {
            Ok(())
        }
    }

    /// Waits for a job or until a sync is due, then fills the batch from the queue. It stops at a
    /// job that runs alone, so that earlier jobs are written first.
    fn gather(&mut self, jobs: &mut Vec<WriteJob>) -> Option<Alone> {
        let unsynced = self.shared.commits.unsynced();
        let mut next = match self.jobs.take(unsynced.map(|since| since + ASYNC_SYNC)) {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                self.stop = true;
                None
            }
        };
        let mut operations = 0;
        let mut bytes = 0;
        while let Some(job) = next {
            let job = match job {
                Job::Write(job) => job,
                Job::Alone(alone) => return Some(alone),
            };
            operations += job.writes.mutations.len();
            bytes += job.bytes;
            jobs.push(job);
            let full = operations >= BATCH_OPERATIONS_MAX || bytes >= BATCH_BYTES_MAX;
            next = if full { None } else { self.jobs.try_take() };
        }
        None
    }

    /// The view is durable before anything is answered under it.
    fn install(&self, install: Install) -> Result<(), StoreError> {
        let Install {
            batch,
            view,
            gained,
            reply,
        } = install;
        if !batch.is_empty() {
            self.shared.commits.write_alone(&self.shared, batch)?;
            self.sync()?;
        }
        if let Some(view) = view {
            let current = &self.shared.parts.current;
            debug_assert!(
                view.view.ordinal() >= current.load().view.ordinal(),
                "a node never returns to an earlier epoch"
            );
            let mut unready = current.load().unready.to_vec();
            unready.extend(gained);
            current.set(view.with_unready(unready));
            // Watchers must learn of new replicas and deleted buckets.
            self.shared.changes.interrupt();
        }
        // The caller may have stopped waiting.
        let _ = reply.send(());
        Ok(())
    }

    /// New marks are durable before they take effect or are reported.
    fn maintain(
        &self,
        work: Maintenance,
        ahead: Option<Arc<ReadAhead>>,
    ) -> Result<Progress, StoreError> {
        let shared = &*self.shared;
        let parts = &shared.parts;
        let at = shared.snapshot();
        let store = Prefetched::new(&*parts.engine, ahead.as_deref());
        let fingerprints = &parts.ranges.fingerprints;
        let done = parts
            .replica
            .maintain(&store, shared.context(&at), fingerprints, work)?;
        if !done.batch.is_empty() {
            // It is synced soon: a long unsynced tail could tear in the middle, which looks like
            // corruption.
            shared.commits.write_alone(shared, done.batch)?;
        }
        if let Some(marks) = done.marks {
            self.sync()?;
            parts.ranges.marks.store(Arc::new(marks));
        }
        Ok(done.progress)
    }

    /// A range that was just found to be corrupt must be scanned after the next start.
    fn store_invalidations(&self) -> Result<(), StoreError> {
        if self.shared.parts.ranges.fingerprints.needs_checkpoint() {
            self.maintain(Maintenance::Checkpoint, None)?;
        }
        self.sync()
    }

    fn write(&self, jobs: Vec<WriteJob>) -> Result<(), StoreError> {
        let shared = &*self.shared;
        let parts = &shared.parts;
        let writes = || jobs.iter().map(|job| &job.writes);
        let mutations = writes().flat_map(|writes| {
            let mutations = writes.mutations.iter();
            mutations.map(|mutation| (writes.epoch, mutation))
        });
        let count = writes().map(|writes| writes.mutations.len() as u64).sum();
        let stamp = shared.stamps().reserve(parts.clock.now_ms(), count);
        let at = shared.snapshot();
        let full_quotas = parts.ranges.full_quotas.load_full();
        let served = &at.served;
        let mut context = shared.write_context(&at, stamp);
        context.full_quotas = &full_quotas;
        let aheads = writes().filter_map(|writes| writes.read_ahead.as_deref());
        let mut store = Prefetched::new(&*parts.engine, aheads);
        store.uses_cached_values = !writes().any(|writes| writes.is_exclusive);
        let mut decided = parts.replica.decide(&store, context, mutations)?;
        decided.index(&parts.ranges.fingerprints, &served.view);
        shared.workers.record_corrupt(&decided.corrupt);
        self.record_sibling_explosions(&decided.sibling_explosions, &served.view);
        let mutations = writes().flat_map(|writes| &writes.mutations);
        self.record_contradicted(&contradicted(mutations, &decided.answers), &served.view);
        parts.metrics.write_batch.observe(count as f64);
        // Streamed and repaired records must not displace those that clients use.
        let has_clients = writes().any(|writes| !writes.is_exclusive);
        parts.engine.before_write(&decided.batch, has_clients);
        let decided = shared.commits.commit(shared, decided)?;
        shared.read_aheads.record_write(&decided.batch);
        if !decided.forwarded.is_empty() {
            let mut forwarder = shared.workers.forwarder.lock();
            let wake_ms = forwarder.next_wake_ms();
            forwarder.handle_queued(&decided.forwarded);
            if forwarder.next_wake_ms() != wake_ms {
                shared.forwarding_queued.notify_one();
            }
        }
        if !decided.ready.is_empty() {
            let mut unready = served.unready.to_vec();
            unready.retain(|holding| !decided.ready.contains(holding));
            parts.current.set(served.with_unready(unready));
        }
        let mut answers = decided.answers.into_iter();
        for job in jobs {
            job.answer(&mut answers);
        }
        shared.changes.record(&decided.replaced);
        parts.engine.after_write(&decided.batch);
        Ok(())
    }

    /// Counts sibling explosions, and logs a rate-limited warning.
    fn record_sibling_explosions(&self, buckets: &[u32], view: &View) {
        let metrics = &self.shared.parts.metrics;
        metrics.sibling_explosions.inc_by(buckets.len() as u64);
        for bucket in self.due(buckets, view) {
            tracing::warn!(
                bucket,
                "sibling explosion: a key has more than {SIBLINGS_WARNED} siblings, and the limit \
                 is {SIBLINGS_MAX}; writers should pass the context that their read returned"
            );
        }
    }

    /// Logs a rate-limited warning about two proposals at one ballot. The metrics already count
    /// these as refusals.
    fn record_contradicted(&self, buckets: &[u32], view: &View) {
        for bucket in self.due(buckets, view) {
            tracing::warn!(
                bucket,
                "a client proposed two values at one ballot, and the second was refused; this is a \
                 bug in Annulet, please report it"
            );
        }
    }

    /// The names of the buckets whose warning is due. A bucket has one mode, and so one kind of
    /// warning.
    fn due<'a>(&self, buckets: &[u32], view: &'a View) -> Vec<&'a str> {
        if buckets.is_empty() {
            return Vec::new();
        }
        let due = self.shared.warnings().due(buckets, clock::now());
        let due = due.into_iter().filter_map(|number| view.bucket(number));
        due.map(|bucket| bucket.name.as_str()).collect()
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.shared.commits.sync(&self.shared)
    }
}

/// The bucket of each accept that was refused because a different value had been accepted at its
/// ballot. That is a bug in the proposer.
pub(super) fn contradicted<'a>(
    mutations: impl IntoIterator<Item = &'a Mutation>,
    answers: &[Answer],
) -> Vec<u32> {
    let answered = mutations.into_iter().zip(answers);
    let buckets = answered.filter_map(|pair| match pair {
        (Mutation::Accept(accept), Answer::Refused(refusal))
            if refusal.kind == RefusalKind::Contradiction =>
        {
            Some(accept.bucket)
        }
        _ => None,
    });
    buckets.collect()
}
