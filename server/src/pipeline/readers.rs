//! Answers reads: from memory on the caller's task, and the misses in parallel on a pool.

use super::admission::{Admission, Admissions, overloaded};
use super::pool::{Pool, Settings};
use super::{Failed, Pipeline, Shared, Snapshot, SyncWait, lock, refuse_all, stopping, too_late};
use crate::budget::{Reservation, Share};
use crate::clock;
use crate::config::Limits;
use crate::storage::wrap::{Counted, Tier};
use annulet_protocol::message::{Answer, Read, Refusal, RefusalKind};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_replica::fair::{Backlog, Flow, PAGES_MAX, Size, Turns};
use annulet_replica::rules::{ReadAnswers, RequestContext, ScanCounts};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The most reads that the caller's task tries in memory. More would delay its other requests.
const IN_MEMORY_MAX: usize = 512;
/// The same for scans of groups.
const SCANS_IN_MEMORY_MAX: usize = 16;

/// One kind of read operation.
pub(super) trait Query: Send + Sync + Sized + 'static {
    /// Whether it reads a range of keys.
    const IS_PAGE: bool = true;

    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers;

    /// Whether the caller's task tries to answer them from memory.
    fn tries_memory(all: &[Self]) -> bool {
        !Self::IS_PAGE && all.len() <= IN_MEMORY_MAX
    }

    fn reads_hint(&self) -> bool {
        false
    }

    /// Whether it may read a whole page from the disk.
    fn is_large(&self) -> bool {
        Self::IS_PAGE
    }
}

/// What reads are answered from.
pub(super) struct Context<'a> {
    shared: &'a Shared,
    store: &'a Counted<'a>,
    context: RequestContext<'a>,
    epoch: u64,
}

/// A pool, and the limits on the requests that wait for it.
pub(super) struct Readers {
    pub(super) pool: Arc<Pool>,
    admissions: Admissions,
}

/// Limits the pages that bulk commands, maintenance and rebuilds each read at a time. They would
/// otherwise fill the disk's queue, in which there are no turns.
pub(super) struct PageTurns([Semaphore; 3]);

impl Pipeline {
    /// Answers a request's reads of one kind, once the writes that they have seen are durable.
    /// Also returns the memory that is reserved for their values.
    pub(super) async fn read<Q: Query>(
        &self,
        epoch: u64,
        flow: Flow,
        mut queries: Vec<Q>,
        deadline: Instant,
    ) -> Result<(Vec<Answer>, Option<Share>), Failed> {
        let count = queries.len();
        if count == 0 {
            return Ok((Vec::new(), None));
        }
        let parts = &self.shared.parts;
        if !Q::IS_PAGE {
            parts.metrics.reads.inc_by(count as u64);
        }
        if clock::now() >= deadline {
            return Ok((refuse_all(count, &too_late()), None));
        }
        let memory = Reservation::new(Arc::clone(&parts.memory));
        let mut read = if Q::tries_memory(&queries) {
            self.shared.answer(&queries, epoch, Tier::Memory, &memory)
        } else {
            refused(count, &Refusal::new(RefusalKind::Overloaded, ""))
        };
        let mut answers = read.answers.iter();
        queries.retain(|_| answers.next().is_some_and(is_miss));
        if !Q::IS_PAGE {
            let hits = count - queries.len();
            parts.metrics.reads_from_memory.inc_by(hits as u64);
        }
        let share = if queries.is_empty() {
            memory.take()
        } else {
            let memory = Arc::new(memory);
            let reading = self.read_from_disk(epoch, flow, queries, deadline, Arc::clone(&memory));
            let chunks = Box::pin(reading).await?;
            let mut misses = read.answers.iter_mut().filter(|answer| is_miss(answer));
            for chunk in chunks {
                for (answer, miss) in chunk.answers.into_iter().zip(&mut misses) {
                    *miss = answer;
                }
                read.touched.extend(chunk.touched);
            }
            memory.take()
        };
        match self.shared.sync_waiters.wait_for(read.touched) {
            SyncWait::Open => {}
            SyncWait::Until(synced) => synced.await.map_err(|_| Failed)?,
            SyncWait::Full => {
                let refusal = overloaded("reads", self.shared.commits.sync_latency());
                return Ok((refuse_all(count, &refusal), None));
            }
        }
        Ok((read.answers, share))
    }

    async fn read_from_disk<Q: Query>(
        &self,
        epoch: u64,
        flow: Flow,
        queries: Vec<Q>,
        deadline: Instant,
        memory: Arc<Reservation>,
    ) -> Result<Vec<ReadAnswers>, Failed> {
        let count = queries.len();
        let (readers, tier) = if Q::IS_PAGE {
            (&self.pages, Tier::DiskOnce)
        } else if queries.iter().any(Q::reads_hint) {
            (&self.hints, Tier::Disk)
        } else {
            (&self.readers, Tier::Disk)
        };
        let turns = self.shared.turns_with(flow);
        let admission = match readers.admit(flow, count, deadline, &turns) {
            Ok(admission) => admission,
            Err(refusal) => return Ok(vec![refused(count, &refusal)]),
        };
        let read = move |shared: &Shared, queries: &[Q]| {
            if admission.is_late() {
                return refused(queries.len(), &too_late());
            }
            shared.answer(queries, epoch, tier, &memory)
        };
        let mut turn = None;
        if queries.iter().any(Q::is_large) {
            turn = self.page_turns.wait(flow, &turns).await;
        }
        let began = turn.as_ref().map(|_| clock::now());
        let chunks = self.run_on(readers, flow, queries, read).await?;
        if let Some(began) = began {
            lock(&self.shared.turns).record_page(clock::since(began).as_micros() as u64);
        }
        Ok(chunks.unwrap_or_else(|| vec![refused(count, &stopping())]))
    }

    /// Like [`Pool::map`], and stops the node after a panic.
    pub(super) async fn run_on<T: Send + Sync + 'static, R: Send + 'static>(
        &self,
        readers: &Readers,
        flow: Flow,
        items: Vec<T>,
        work: impl Fn(&Shared, &[T]) -> R + Send + Sync + 'static,
    ) -> Result<Option<Vec<R>>, Failed> {
        let shared = Arc::clone(&self.shared);
        let results = readers
            .pool
            .map(flow, items, move |items| work(&shared, items))
            .await;
        results.inspect_err(|Failed| self.give_up("a reader thread panicked; this is a bug".into()))
    }
}

impl Shared {
    pub(super) fn store<'a>(&'a self, tier: Tier, memory: &'a Reservation) -> Counted<'a> {
        Counted {
            engine: &*self.parts.engine,
            tier,
            memory,
            reading: &self.reading,
        }
    }

    fn answer<Q: Query>(
        &self,
        queries: &[Q],
        epoch: u64,
        tier: Tier,
        memory: &Reservation,
    ) -> ReadAnswers {
        let answer = |at: &Snapshot| {
            let context = Context {
                shared: self,
                store: &self.store(tier, memory),
                context: self.context(at),
                epoch,
            };
            Q::answer(queries, context)
        };
        let before = self.snapshot();
        let mut read = answer(&before);
        // A key may be absent because a newer view took its range away, or a higher floor purged
        // it. Nothing is removed before that view or floor is in effect.
        let now = self.snapshot();
        if !before.is(&now) {
            read = answer(&now);
        }
        self.workers.record_corrupt(&read.corrupt);
        read
    }
}

impl Readers {
    pub(super) fn start(settings: Settings, limits: &Limits) -> std::io::Result<Self> {
        Ok(Self {
            pool: Pool::start(settings)?,
            admissions: Admissions::new(
                "reads",
                Backlog::new(Size::new(limits.operations_queued, 0)),
            ),
        })
    }

    /// The operations that are queued or in progress.
    pub(super) fn queued(&self) -> usize {
        self.admissions.queued().records
    }

    /// Refuses reads that exceed the limit or would finish too late.
    pub(super) fn admit(
        &self,
        flow: Flow,
        count: usize,
        deadline: Instant,
        turns: &Turns,
    ) -> Result<Admission, Refusal> {
        let is_contended = turns.is_contended(flow, clock::mono_ms());
        let size = Size::new(count, 0);
        self.admissions.admit(flow, size, deadline, is_contended)
    }
}

impl Default for PageTurns {
    fn default() -> Self {
        Self([PAGES_MAX as usize; 3].map(Semaphore::new))
    }
}

impl PageTurns {
    async fn wait(&self, flow: Flow, turns: &Turns) -> Option<SemaphorePermit<'_>> {
        let permits = match flow {
            Flow::Bulk => &self.0[0],
            Flow::Maintenance => &self.0[1],
            Flow::Rebuild => &self.0[2],
            Flow::Bucket(_) | Flow::Metadata => return None,
        };
        let pages = turns.pages(flow, clock::mono_ms());
        permits.acquire_many(PAGES_MAX / pages).await.ok()
    }
}

impl Query for Read {
    const IS_PAGE: bool = false;

    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers {
        let all = all.iter().map(|read| (at.epoch, read));
        at.shared.parts.replica.read(at.store, at.context, all)
    }

    fn reads_hint(&self) -> bool {
        self.hinted
    }
}

impl Query for ReadRegister {
    const IS_PAGE: bool = false;

    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers {
        let all = all.iter().map(|read| (at.epoch, read));
        let replica = &at.shared.parts.replica;
        replica.read_registers(at.store, at.context, all)
    }
}

impl Query for Scan {
    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers {
        let all = all.iter().map(|scan| (at.epoch, scan));
        let parts = &at.shared.parts;
        let mut counts = ScanCounts::default();
        let read = parts
            .replica
            .scan_counting(at.store, at.context, all, &mut counts);
        parts.metrics.scan_examined.inc_by(counts.examined);
        parts.metrics.scan_returned.inc_by(counts.returned);
        read
    }

    fn tries_memory(all: &[Self]) -> bool {
        all.len() <= SCANS_IN_MEMORY_MAX && all.iter().all(|scan| scan.from == scan.until)
    }
}

impl Query for StreamRange {
    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers {
        let all = all.iter().map(|copy| (at.epoch, copy));
        let parts = &at.shared.parts;
        parts
            .replica
            .copy(at.store, at.context, &parts.ranges.fingerprints, all)
    }
}

impl Query for RepairQuestion {
    fn is_large(&self) -> bool {
        self.cost_bytes() > 0
    }

    fn answer(all: &[Self], at: Context<'_>) -> ReadAnswers {
        let all = all.iter().map(|question| (at.epoch, question));
        let parts = &at.shared.parts;
        parts
            .replica
            .answer_repairs(at.store, at.context, &parts.ranges.fingerprints, all)
    }
}

/// Whether an answer from [`Tier::Memory`] stands for a key that is not there.
fn is_miss(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Overloaded)
}

fn refused(count: usize, refusal: &Refusal) -> ReadAnswers {
    ReadAnswers {
        answers: refuse_all(count, refusal),
        touched: Vec::new(),
        corrupt: Vec::new(),
    }
}
