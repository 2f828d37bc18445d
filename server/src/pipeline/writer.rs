//! The thread of one write shard. It decides a batch, commits it and answers it before it takes the
//! next, so each batch sees what the previous one left.

use super::admission::Admission;
use super::shards::Writes;
use super::{Jobs, Shared, lock, refuse_all, reply, run_stage, too_late};
use crate::clock;
use crate::pipeline::served::ServedView;
use crate::storage::read_ahead::{Prefetched, ReadAhead};
use annulet_protocol::limits::{SIBLINGS_MAX, SIBLINGS_WARNED};
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_protocol::view::View;
use annulet_replica::fair::{Flow, Size};
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::maintenance::{Maintenance, Progress, ROUTINE_STEP};
use annulet_replica::rules::Mutation;
use annulet_replica::storage::{Batch, StoreError};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Longest time that a write of durability `async` stays unsynced.
const ASYNC_SYNC: Duration = Duration::from_millis(10);

pub(super) enum Job {
    Write(WriteJob),
    Alone(Alone),
}

/// Work that runs between two batches.
pub(super) enum Alone {
    Install(Install),
    Maintain(Step, oneshot::Sender<Progress>),
}

/// A step of maintenance, and the reads that were made for it.
pub(super) struct Step {
    pub(super) work: Maintenance,
    pub(super) size: Size,
    pub(super) ahead: Option<Arc<ReadAhead>>,
}

/// A metadata batch to make durable, and a view to install after it.
pub(super) struct Install {
    pub(super) batch: Batch,
    pub(super) view: Option<Arc<ServedView>>,
    pub(super) gained: Vec<OwnershipChange>,
    pub(super) reply: oneshot::Sender<()>,
}

/// A request's writes for one turn on one shard.
pub(super) struct WriteJob {
    pub(super) writes: Writes,
    pub(super) flow: Flow,
    pub(super) size: Size,
    pub(super) reply: reply::Sender<Vec<Answer>>,
    /// Held until all of the request's jobs are answered.
    pub(super) admission: Arc<Admission>,
}

impl WriteJob {
    /// Replies with this job's part of the batch's answers.
    fn answer(self, answers: &mut impl Iterator<Item = Answer>) {
        let answers = answers.take(self.writes.mutations.len()).collect();
        // Released before the reply, so that the caller's next request finds room.
        drop((self.writes, self.admission));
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

    /// Takes a turn of each flow, writes them as one batch, and answers them.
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
        let mut of_buckets = Size::default();
        for job in jobs
            .iter()
            .filter(|job| matches!(job.flow, Flow::Bucket(_)))
        {
            of_buckets += job.size;
        }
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
            Some(Alone::Maintain(step, reply)) => drop(reply.send(self.maintain(step)?)),
            None => {}
        }
        let sync_us = self.shared.commits.sync_latency().as_micros() as u64;
        let batch_us = clock::since(now).as_micros() as u64;
        lock(&self.shared.turns).record_batch(of_buckets, batch_us, sync_us);
        let is_due = |since| self.stop || clock::since(since) >= ASYNC_SYNC;
        if self.shared.commits.unsynced().is_some_and(is_due) {
            self.sync()
        } else {
            Ok(())
        }
    }

    /// Waits for a job or until a sync is due, then fills the batch from the queue. It stops at a
    /// job that runs alone, which follows the batch.
    fn gather(&mut self, jobs: &mut Vec<WriteJob>) -> Option<Alone> {
        let unsynced = self.shared.commits.unsynced();
        let mut alone = None;
        let take = |job| {
            match job {
                Job::Write(job) => jobs.push(job),
                Job::Alone(job) => alone = Some(job),
            }
            alone.is_none()
        };
        let sync_due = unsynced.map(|since| since + ASYNC_SYNC);
        let taken = self.jobs.take(sync_due, |queue| {
            let turns = self.shared.turns();
            let now_ms = clock::mono_ms();
            queue.round(|flow| turns.turn(flow, now_ms), take);
        });
        self.stop = taken.is_none();
        alone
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
    fn maintain(&self, Step { work, size, ahead }: Step) -> Result<Progress, StoreError> {
        let shared = &*self.shared;
        let parts = &shared.parts;
        let at = shared.snapshot();
        let store = Prefetched::new(&*parts.engine, ahead.as_deref());
        let fingerprints = &parts.ranges.fingerprints;
        let done =
            parts
                .replica
                .maintain_within(&store, shared.context(&at), fingerprints, work, size)?;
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
            self.maintain(Step {
                work: Maintenance::Checkpoint,
                size: ROUTINE_STEP,
                ahead: None,
            })?;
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
        decided.recall(&shared.overwritten, context);
        decided.index(&parts.ranges.fingerprints, &served.view);
        shared.workers.record_corrupt(&decided.corrupt);
        self.record_sibling_explosions(&decided.sibling_explosions, &served.view);
        let mutations = writes().flat_map(|writes| &writes.mutations);
        self.record_contradicted(&contradicted(mutations, &decided.answers), &served.view);
        parts.metrics.write_batch.observe(count as f64);
        // Streamed and repaired records must not displace those that clients use.
        let has_clients = writes().any(|writes| !writes.is_exclusive);
        parts.engine.before_write(&decided.batch, has_clients);
        let group_changes = shared
            .workers
            .groups
            .changes(&served.view, &decided.replaced);
        let decided = shared.commits.commit(shared, decided)?;
        if shared.workers.record_group_changes(group_changes) {
            parts.ranges.groups_changed.notify_one();
        }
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
        shared.changes.record(&served.view, &decided.replaced);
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
