//! Reads from memory on the caller's task, or else on a small thread pool.

use super::delay::Delay;
use super::{
    Failed, Jobs, Queue, Shared, Snapshot, overloaded, refuse_all, run_stage, stopping, too_slow,
};
use crate::budget::{Budget, Share};
use crate::clock;
use crate::config::Limits;
use crate::storage::wrap::{Counted, InMemory};
use annulet_protocol::message::{Answer, Read};
use annulet_protocol::rebalance::CopyArc;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_replica::rules::ReadAnswers;
use annulet_replica::storage::{Family, Store};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;
use tokio::sync::oneshot;

/// The most reads that the caller's task tries in memory. More would delay its other requests.
const IN_MEMORY_MAX: usize = 512;

/// A request's read operations of one kind.
pub(super) enum ReadBatch {
    Reads(Vec<Read>),
    Registers(Vec<ReadRegister>),
    Scans(Vec<Scan>),
    Copies(Vec<CopyArc>),
    Repairs(Vec<RepairQuestion>),
    /// Storage keys whose records are only read into the cache.
    Prefetch(Vec<Bytes>),
}

impl ReadBatch {
    /// The number of operations.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Reads(reads) => reads.len(),
            Self::Registers(reads) => reads.len(),
            Self::Scans(scans) => scans.len(),
            Self::Copies(copies) => copies.len(),
            Self::Repairs(questions) => questions.len(),
            Self::Prefetch(keys) => keys.len(),
        }
    }

    /// Whether to try answering from memory.
    fn fits_memory(&self) -> bool {
        let possible = match self {
            // Hints are always read from disk.
            Self::Reads(reads) => !reads.iter().any(|read| read.hinted),
            Self::Registers(_) => true,
            Self::Scans(_) | Self::Copies(_) | Self::Repairs(_) | Self::Prefetch(_) => false,
        };
        possible && self.count() <= IN_MEMORY_MAX
    }

    /// Whether it reads a range of keys once, which must not displace the cached ones.
    fn is_page(&self) -> bool {
        matches!(self, Self::Scans(_) | Self::Copies(_) | Self::Repairs(_))
    }

    fn answer(&self, shared: &Shared, epoch: u64, store: &impl Store) -> ReadAnswers {
        let before = shared.snapshot();
        let read = self.read(shared, &before, epoch, store);
        // A key may be absent because a newer view took its range away, or a higher floor purged
        // it. Nothing is removed before that view or floor is in effect.
        let now = shared.snapshot();
        match before.is(&now) {
            true => read,
            false => self.read(shared, &now, epoch, store),
        }
    }

    fn read(&self, shared: &Shared, at: &Snapshot, epoch: u64, store: &impl Store) -> ReadAnswers {
        let (replica, moment) = (&shared.parts.replica, shared.moment(at));
        let fingerprints = &shared.parts.ranges.fingerprints;
        match self {
            Self::Repairs(questions) => {
                let questions = questions.iter().map(|question| (epoch, question));
                replica.answer_repairs(store, moment, fingerprints, questions)
            }
            Self::Reads(reads) => replica.read(store, moment, reads.iter().map(|r| (epoch, r))),
            Self::Registers(reads) => {
                let reads = reads.iter().map(|read| (epoch, read));
                replica.read_registers(store, moment, reads)
            }
            Self::Scans(scans) => replica.scan(store, moment, scans.iter().map(|s| (epoch, s))),
            Self::Copies(copies) => {
                let copies = copies.iter().map(|copy| (epoch, copy));
                replica.copy(store, moment, fingerprints, copies)
            }
            Self::Prefetch(keys) => {
                store.read(Family::Records, keys);
                without_dependencies(Vec::new())
            }
        }
    }
}

struct ReadJob {
    epoch: u64,
    batch: ReadBatch,
    queued: Instant,
    deadline: Instant,
    reply: oneshot::Sender<Found>,
    /// Its share of the queue limit, held until it is answered.
    queue_share: Share,
}

/// The result of a read job, and the memory reserved for it.
pub(super) struct Found {
    pub(super) read: ReadAnswers,
    pub(super) share: Option<Share>,
}

/// The handle of a reader pool.
pub(super) struct Readers {
    jobs: Queue<ReadJob>,
    queued: Arc<Budget>,
    delay: Arc<Delay>,
    pub(super) threads: usize,
}

impl Readers {
    /// Also returns what each thread of the pool is to run.
    pub(super) fn new(shared: &Arc<Shared>, limits: &Limits) -> (Self, Reader) {
        let operations = limits.operations_queued;
        let (jobs, received) = Queue::new(operations);
        let delay = Arc::new(Delay::default());
        let reader = Reader {
            shared: Arc::clone(shared),
            jobs: received,
            delay: Arc::clone(&delay),
        };
        let readers = Self {
            jobs,
            queued: Budget::new(operations),
            delay,
            threads: limits.reader_threads,
        };
        (readers, reader)
    }

    /// The operations that are queued or in progress.
    pub(super) fn queued(&self) -> usize {
        self.queued.used()
    }

    /// Whether dividing a request can make it faster. While jobs wait, every thread is busy.
    pub(super) fn may_have_spare_threads(&self) -> bool {
        self.threads > 1 && self.jobs.waiting() == 0
    }

    /// Lets the threads exit after the queued jobs.
    pub(super) fn close(&self) {
        self.jobs.close();
    }

    /// Runs the reads on the pool. The inner error holds their refusals.
    pub(super) async fn ask(
        &self,
        epoch: u64,
        batch: ReadBatch,
        deadline: Instant,
    ) -> Result<Result<Found, Vec<Answer>>, Failed> {
        let count = batch.count();
        let queued = clock::now();
        let left = deadline.saturating_duration_since(queued);
        if self.queued.used() > 0 && !self.delay.fits(left) {
            let refusal = too_slow("reads", &self.delay, left);
            return Ok(Err(refuse_all(count, &refusal)));
        }
        let Some(queue_share) = self.queued.take(count) else {
            return Ok(Err(refuse_all(count, &overloaded("reads", &self.delay))));
        };
        let (reply, found) = oneshot::channel();
        let job = ReadJob {
            epoch,
            batch,
            queued,
            deadline,
            reply,
            queue_share,
        };
        if !self.jobs.send(job) {
            return Ok(Err(refuse_all(count, &stopping())));
        }
        found.await.map(Ok).map_err(|_| Failed)
    }
}

/// One thread of a pool.
#[derive(Clone)]
pub(super) struct Reader {
    shared: Arc<Shared>,
    jobs: Arc<Jobs<ReadJob>>,
    delay: Arc<Delay>,
}

impl Reader {
    /// Runs until the queue is closed. Jobs are not merged: requests are already batches, and a
    /// short one must not wait for the disk reads of a long one.
    pub(super) fn run(&self) {
        run_stage(&self.shared, &self.jobs, || {
            while let Ok(job) = self.jobs.take(None) {
                let found = self.read(&job);
                self.delay.note(job.queued);
                // Released before the reply, so that the caller's next request finds room.
                drop(job.queue_share);
                // The request may have been cancelled.
                let _ = job.reply.send(found);
            }
            Ok(())
        });
    }

    fn read(&self, job: &ReadJob) -> Found {
        let too_late = clock::now() >= job.deadline;
        // A closed channel means that the request was cancelled.
        if too_late || job.reply.is_closed() {
            let answers = refuse_all(job.batch.count(), &super::too_late());
            return Found {
                read: without_dependencies(answers),
                share: None,
            };
        }
        let Shared { parts, .. } = &*self.shared;
        // One job must not take the whole memory budget.
        let memory = parts.memory.for_one();
        let mut store = Counted::new(&*parts.engine, &memory);
        store.fills_cache = !job.batch.is_page();
        let read = job.batch.answer(&self.shared, job.epoch, &store);
        self.shared.note_damaged(&read.damaged);
        Found {
            read,
            share: store.into_share(),
        }
    }
}

fn without_dependencies(answers: Vec<Answer>) -> ReadAnswers {
    ReadAnswers {
        answers,
        touched: Vec::new(),
        damaged: Vec::new(),
    }
}

/// The hit rate of reads from memory. While most miss, trying costs more than it saves, so only a
/// sample of requests tries.
#[derive(Debug, Default)]
pub(super) struct HitRate {
    /// The recent miss rate, as a fraction of [`MISS_UNIT`].
    misses: AtomicU32,
    turn: AtomicU32,
}

const MISS_UNIT: u32 = 1 << 16;
const TRY_ONE_IN: u32 = 16;

impl HitRate {
    /// Answers reads from memory, or returns `None` if they must go to the pool.
    pub(super) fn try_memory(
        &self,
        shared: &Shared,
        epoch: u64,
        batch: &ReadBatch,
    ) -> Option<ReadAnswers> {
        if !batch.fits_memory() || !self.worth_it() {
            return None;
        }
        let store = InMemory::new(&*shared.parts.engine);
        let read = batch.answer(shared, epoch, &store);
        let missed = store.missed();
        self.note(missed);
        if missed {
            return None;
        }
        shared.note_damaged(&read.damaged);
        shared
            .parts
            .metrics
            .reads_from_memory
            .inc_by(batch.count() as u64);
        Some(read)
    }

    fn worth_it(&self) -> bool {
        let cold = self.misses.load(Ordering::Relaxed) > MISS_UNIT / 2;
        !cold
            || self
                .turn
                .fetch_add(1, Ordering::Relaxed)
                .is_multiple_of(TRY_ONE_IN)
    }

    /// Updates a moving average with weight 1/64. A race may lose a sample, which is harmless.
    fn note(&self, missed: bool) {
        let mean = self.misses.load(Ordering::Relaxed);
        let target = if missed { MISS_UNIT } else { 0 };
        let moved = mean - mean / 64 + target / 64;
        self.misses.store(moved, Ordering::Relaxed);
    }
}
