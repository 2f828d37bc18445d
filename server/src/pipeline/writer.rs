//! The write lane: one thread, so that a batch is decided on what the batch before it left.

use super::warnings::Warnings;
use super::{Shared, refuse_all, run_lane, too_late};
use crate::budget::Share;
use crate::clock;
use crate::metadata::served::ServedView;
use crate::storage::wrap::Plain;
use annulet_protocol::clock::HybridClock;
use annulet_protocol::limits::{SIBLINGS_MAX, SIBLINGS_WARNED};
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::rules::Mutation;
use annulet_replica::storage::{Batch, Store, StoreError};
use crossbeam_channel::{Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Most writes decided together. More would not make a sync cheaper, only later.
const BATCH_OPERATIONS_MAX: usize = 1024;
/// Most bytes of keys and values decided together.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// Longest time that a write of durability `async` stays unsynced.
const ASYNC_SYNC: Duration = Duration::from_millis(10);

/// What the lane is given to do.
pub(super) enum Job {
    Write(WriteJob),
    Alone(Alone),
}

/// Work that runs between two batches.
pub(super) enum Alone {
    Install(Install),
    Maintain(Maintenance, oneshot::Sender<Progress>),
}

/// Notes to make durable, then a view that takes effect.
pub(super) struct Install {
    pub(super) batch: Batch,
    pub(super) view: Option<Arc<ServedView>>,
    pub(super) gained: Vec<OwnershipChange>,
    pub(super) reply: oneshot::Sender<()>,
}

/// What a request changes.
pub(super) struct WriteJob {
    pub(super) epoch: u64,
    pub(super) mutations: Vec<Mutation>,
    pub(super) bytes: usize,
    pub(super) queued: Instant,
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Vec<Answer>>,
    /// Its places in the queue, held until it is answered.
    pub(super) shares: [Share; 2],
}

impl WriteJob {
    /// Gives it its part of the answers.
    fn answer(self, answers: &mut impl Iterator<Item = Answer>) {
        let answers = answers.take(self.mutations.len()).collect();
        // Whoever has an answer finds the places free again.
        drop((self.mutations, self.shares));
        // Whoever gave up waiting needs no answer.
        let _ = self.reply.send(answers);
    }
}

pub(super) struct Writer {
    shared: Arc<Shared>,
    jobs: Receiver<Job>,
    /// Since when something is written and not synced.
    unsynced: Option<Instant>,
    /// Stamps the concurrent values that are minted here.
    clock: HybridClock,
    warnings: Warnings,
    stop: bool,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, jobs: Receiver<Job>) -> Self {
        Self {
            shared,
            jobs,
            unsynced: None,
            clock: HybridClock::default(),
            warnings: Warnings::default(),
            stop: false,
        }
    }

    /// Works until the queue is closed or the store fails.
    pub(super) fn run(&mut self) {
        let (shared, jobs) = (self.shared.clone(), self.jobs.clone());
        run_lane(&shared, &jobs, || {
            while !self.stop {
                self.round()?;
            }
            self.save_fingerprints()
        });
    }

    /// Takes what is queued, writes it, and answers it.
    fn round(&mut self) -> Result<(), StoreError> {
        let mut jobs = Vec::new();
        let alone = self.gather(&mut jobs);
        let oldest = jobs.first().map(|job| job.queued);
        let now = clock::now();
        *self.shared.at_work() = Some(now);
        let (late, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|j| now >= j.deadline);
        for job in late {
            let refusals = refuse_all(job.mutations.len(), &too_late());
            job.answer(&mut refusals.into_iter());
        }
        if !jobs.is_empty() {
            self.write(jobs)?;
        }
        match alone {
            Some(Alone::Install(install)) => self.install(install)?,
            // A caller that gave up waiting needs no answer.
            Some(Alone::Maintain(work, reply)) => drop(reply.send(self.maintain(work)?)),
            None => {}
        }
        if let Some(oldest) = oldest {
            self.shared.write_delay.note(oldest);
        }
        let due = self
            .unsynced
            .is_some_and(|since| clock::since(since) >= ASYNC_SYNC);
        if self.unsynced.is_some() && (due || self.stop) {
            self.sync()?;
        }
        *self.shared.at_work() = None;
        Ok(())
    }

    /// Waits for a job, but not longer than unsynced writes may; then takes all that are there, up
    /// to one that runs alone: what was queued before that is written first.
    fn gather(&mut self, jobs: &mut Vec<WriteJob>) -> Option<Alone> {
        let first = match self.unsynced {
            Some(since) => self.jobs.recv_deadline(since + ASYNC_SYNC),
            None => self.jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        let mut next = match first {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                self.stop = true;
                None
            }
        };
        let (mut operations, mut bytes) = (0, 0);
        while let Some(job) = next {
            let job = match job {
                Job::Write(job) => job,
                Job::Alone(alone) => return Some(alone),
            };
            operations += job.mutations.len();
            bytes += job.bytes;
            jobs.push(job);
            let full = operations >= BATCH_OPERATIONS_MAX || bytes >= BATCH_BYTES_MAX;
            next = if full {
                None
            } else {
                self.jobs.try_recv().ok()
            };
        }
        None
    }

    /// The view is durable before anything is answered under it.
    fn install(&mut self, install: Install) -> Result<(), StoreError> {
        let Install {
            batch,
            view,
            gained,
            reply,
        } = install;
        if !batch.is_empty() {
            Plain(&*self.shared.parts.engine).write(batch)?;
            self.sync()?;
        }
        if let Some(view) = view {
            let current = &self.shared.parts.current;
            let mut unready = current.load().unready.to_vec();
            unready.extend(gained);
            current.set(view.with_unready(unready));
        }
        // Whoever gave up waiting needs no answer.
        let _ = reply.send(());
        Ok(())
    }

    /// New marks are durable before they take effect or are reported.
    fn maintain(&mut self, work: Maintenance) -> Result<Progress, StoreError> {
        let shared = self.shared.clone();
        let (parts, at) = (&shared.parts, shared.snapshot());
        let store = Plain(&*parts.engine);
        let fingerprints = &parts.ranges.fingerprints;
        let done = parts
            .replica
            .maintain(&store, shared.moment(&at), fingerprints, work)?;
        if !done.batch.is_empty() {
            store.write(done.batch)?;
            // A long unsynced tail could tear in the middle, which looks like corruption.
            self.unsynced.get_or_insert_with(clock::now);
        }
        if let Some(marks) = done.marks {
            self.sync()?;
            parts.ranges.marks.store(Arc::new(marks));
        }
        Ok(done.progress)
    }

    /// Saves the next start a scan of all records, unless the disk is nearly out of space.
    fn save_fingerprints(&mut self) -> Result<(), StoreError> {
        let parts = &self.shared.parts;
        let batch = parts.ranges.fingerprints.save();
        if batch.is_empty() || !parts.disk.takes_copies() {
            return Ok(());
        }
        Plain(&*parts.engine).write(batch)?;
        self.sync()
    }

    fn write(&mut self, jobs: Vec<WriteJob>) -> Result<(), StoreError> {
        let shared = self.shared.clone();
        let parts = &shared.parts;
        let store = Plain(&*parts.engine);
        let mutations = jobs
            .iter()
            .flat_map(|job| job.mutations.iter().map(|m| (job.epoch, m)));
        let count = jobs.iter().map(|job| job.mutations.len() as u64).sum();
        let stamp = self.clock.reserve(clock::now_ms(), count);
        let at = shared.snapshot();
        let (served, moment) = (&at.served, shared.write_moment(&at, stamp));
        let decided = parts.replica.decide(&store, moment, mutations)?;
        decided.index(&parts.ranges.fingerprints);
        shared.note_damaged(&decided.damaged);
        self.note_crowded(&decided.crowded, &served.view);
        let mutations = jobs.iter().flat_map(|job| &job.mutations);
        self.note_contradicted(&contradicted(mutations, &decided.answers), &served.view);
        let (point, needs_sync) = shared.lobby.enter(&decided);
        parts
            .metrics
            .write_batch
            .observe(decided.answers.len() as f64);
        if !decided.batch.is_empty() {
            // Before anybody can see it: whoever does waits for its sync.
            shared.written.fetch_add(1, Ordering::SeqCst);
            store.write(decided.batch)?;
            self.unsynced.get_or_insert_with(clock::now);
        }
        if needs_sync {
            self.sync()?;
        }
        if !decided.ready.is_empty() {
            let mut unready = served.unready.to_vec();
            unready.retain(|holding| !decided.ready.contains(holding));
            parts.current.set(served.with_unready(unready));
        }
        shared.lobby.synced(point);
        let mut answers = decided.answers.into_iter();
        for job in jobs {
            job.answer(&mut answers);
        }
        Ok(())
    }

    /// Counts writes that left a key with too many concurrent values, and says so now and then.
    fn note_crowded(&mut self, buckets: &[u32], view: &View) {
        let metrics = &self.shared.parts.metrics;
        metrics.crowded.inc_by(buckets.len() as u64);
        for bucket in self.due(buckets, view) {
            tracing::warn!(
                bucket,
                "sibling explosion: a key has more than {SIBLINGS_WARNED} siblings, and the limit \
                 is {SIBLINGS_MAX}; writers should pass the context that their read returned"
            );
        }
    }

    /// Says now and then that two things were proposed under one ballot. The answers are counted by
    /// their kind, as all refusals are.
    fn note_contradicted(&mut self, buckets: &[u32], view: &View) {
        for bucket in self.due(buckets, view) {
            tracing::warn!(
                bucket,
                "a client proposed two values at one ballot, and the second was refused; this is a \
                 bug in Annulet, please report it"
            );
        }
    }

    /// Names of those of these buckets that are to be warned of now. A bucket has one mode, and so
    /// one kind of warning.
    fn due<'a>(&mut self, buckets: &[u32], view: &'a View) -> Vec<&'a str> {
        if buckets.is_empty() {
            return Vec::new();
        }
        let due = self.warnings.due(buckets, clock::now());
        let due = due.into_iter().filter_map(|number| view.bucket(number));
        due.map(|bucket| bucket.name.as_str()).collect()
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let began = clock::now();
        self.shared.parts.engine.sync()?;
        self.unsynced = None;
        let written = self.shared.written.load(Ordering::SeqCst);
        self.shared.synced.send_replace(written);
        self.shared
            .parts
            .metrics
            .sync_seconds
            .observe(clock::since(began).as_secs_f64());
        Ok(())
    }
}

/// The bucket of each accept that was refused since another register had been accepted under its
/// ballot: a fault of its proposer.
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
