//! A pool of reader threads that grows while its reads wait for the disk.
//!
//! # Layout
//! - this file: the threads and their queue; `width`: how many of them run

mod width;

use super::reply::{self, Doorbell};
use super::{Failed, lock};
use crate::clock;
use crate::metrics::disk::DiskMetrics;
use crate::scheduling::{measure, run_soon};
use annulet_protocol::sync::Mutex;
use annulet_replica::fair::{FairQueue, Flow, Size};
use smallvec::SmallVec;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::Duration;
use width::Width;

/// An extra thread, which is one beyond [`Settings::threads`], exits after being idle this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The most threads that one thread wakes. Those wake more, which spares the network threads.
const WAKES_MAX: usize = 2;

pub(super) struct Settings {
    pub(super) name: &'static str,
    /// The threads that run while reads do not wait, and the most that ever run.
    pub(super) threads: usize,
    pub(super) threads_max: usize,
    /// Whether single keys are read for clients: its threads are then scheduled first. Extra ones
    /// are not, or they would delay the network threads and so the cached keys.
    pub(super) is_urgent: bool,
    pub(super) metrics: DiskMetrics,
}

/// Callers bound the queue: requests by their admission, and background tasks by their number.
pub(super) struct Pool {
    settings: Settings,
    state: Mutex<PoolState>,
    exited: Condvar,
    doorbell: Option<Doorbell>,
    is_waiting: AtomicBool,
}

struct PoolState {
    /// The chunks of each job.
    tasks: FairQueue<(Arc<dyn Job>, usize)>,
    width: Width,
    threads: usize,
    /// The threads that stay until the pool stops.
    permanent: usize,
    /// Extra threads are first, and the most recently used are last, so that the others can exit.
    idle: Vec<Arc<Idle>>,
    /// The threads that were woken or started, and have not looked at the queue yet.
    waking: usize,
    is_closed: bool,
}

#[derive(Default)]
struct Idle {
    is_extra: bool,
    signal: Condvar,
    is_woken: AtomicBool,
}

trait Job: Send + Sync {
    /// Returns the number of reads in the chunk.
    fn run(&self, chunk: usize) -> usize;
}

/// Replies when its last chunk has ended.
struct Map<T, R, F> {
    items: Vec<T>,
    per_chunk: usize,
    work: Option<F>,
    results: Mutex<Vec<Option<R>>>,
    reply: Option<reply::Sender<Vec<Option<R>>>>,
}

impl Pool {
    /// Starts the first thread.
    pub(super) fn start(settings: Settings) -> std::io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            state: Mutex::new(PoolState {
                tasks: FairQueue::default(),
                width: Width::new(settings.threads, settings.threads_max),
                threads: 1,
                permanent: 0,
                idle: Vec::new(),
                waking: 1,
                is_closed: false,
            }),
            settings,
            exited: Condvar::new(),
            doorbell: Doorbell::new(),
            is_waiting: AtomicBool::new(false),
        });
        pool.spawn().map(|()| pool)
    }

    /// Whether recent reads have mostly waited for the disk.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// Divides the items among the threads, and returns the result of each chunk in order. `None`:
    /// the pool has stopped. Dropping the future cancels the chunks that have not started.
    ///
    /// # Errors
    /// If `work` panics.
    pub(super) async fn map<T, R>(
        self: &Arc<Self>,
        flow: Flow,
        items: Vec<T>,
        work: impl Fn(&[T]) -> R + Send + Sync + 'static,
    ) -> Result<Option<Vec<R>>, Failed>
    where
        T: Send + Sync + 'static,
        R: Send + 'static,
    {
        let results = {
            let mut state = lock(&self.state);
            if state.is_closed {
                return Ok(None);
            }
            let is_lone = items.len() == 1 && state.running() <= 1;
            let (reply, results) = reply::channel(self.doorbell.as_ref().filter(|_| is_lone));
            let per_chunk = state.width.chunk(items.len());
            let chunks = 0..items.len().div_ceil(per_chunk);
            let job: Arc<dyn Job> = Arc::new(Map {
                items,
                per_chunk,
                work: Some(work),
                results: Mutex::new(chunks.clone().map(|_| None).collect()),
                reply: Some(reply),
            });
            for task in std::iter::repeat_n(job, chunks.len()).zip(chunks) {
                state.tasks.push(flow, Size::default(), task);
            }
            self.recruit(state);
            results
        };
        let results = results.receive().await?;
        Option::from_iter(results).map(Some).ok_or(Failed)
    }

    /// Waits for the queued jobs, and for the threads to exit.
    pub(super) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.idle.iter().for_each(|idle| idle.signal.notify_one());
        drop(self.exited.wait_while(state, |state| state.threads > 0));
    }

    /// Wakes or starts threads for the queued tasks, and releases the lock.
    fn recruit(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        let unclaimed = state.tasks.len().saturating_sub(state.waking);
        let room = state.width.threads().saturating_sub(state.running());
        let count = unclaimed.min(room).min(WAKES_MAX);
        let kept = state.idle.len().saturating_sub(count);
        let woken: SmallVec<_, WAKES_MAX> = state.idle.drain(kept..).collect();
        woken
            .iter()
            .for_each(|idle| idle.is_woken.store(true, Ordering::Relaxed));
        state.threads += count - woken.len();
        state.waking += count;
        // A woken thread may preempt this one, and must find the lock free.
        drop(state);
        woken.iter().for_each(|idle| idle.signal.notify_one());
        for _ in woken.len()..count {
            if let Err(error) = self.spawn() {
                tracing::debug!(%error, "failed to start another reader thread");
                let mut state = lock(&self.state);
                state.waking -= 1;
                self.exit(&mut state);
                // The others may have counted on it, and gone idle.
                state.idle.iter().for_each(|idle| idle.signal.notify_one());
            }
        }
    }

    fn spawn(self: &Arc<Self>) -> std::io::Result<()> {
        let pool = Arc::clone(self);
        super::thread(self.settings.name.into(), move || pool.work()).map(drop)
    }

    fn work(self: Arc<Self>) {
        let mut state = lock(&self.state);
        let is_extra = state.permanent >= self.settings.threads;
        state.permanent += usize::from(!is_extra);
        state.waking -= 1;
        if self.settings.is_urgent && !is_extra {
            run_soon();
        }
        let idle = Arc::new(Idle {
            is_extra,
            ..Idle::default()
        });
        loop {
            while state.running() - state.waking <= state.width.threads()
                && let Some((job, chunk)) = state.tasks.pop()
            {
                state = self.run(state, job, chunk);
            }
            if state.is_closed {
                return self.exit(&mut state);
            }
            let place = state
                .idle
                .partition_point(|other| other.is_extra || !is_extra);
            state.idle.insert(place, Arc::clone(&idle));
            let woken = idle.signal.wait_timeout(state, IDLE_MAX);
            let waited;
            (state, waited) = woken.unwrap_or_else(PoisonError::into_inner);
            if idle.is_woken.swap(false, Ordering::Relaxed) {
                state.waking -= 1;
                continue;
            }
            let was_next = state
                .idle
                .last()
                .is_some_and(|last| Arc::ptr_eq(last, &idle));
            state.idle.retain(|other| !Arc::ptr_eq(other, &idle));
            if waited.timed_out() && state.tasks.is_empty() {
                if is_extra {
                    return self.exit(&mut state);
                }
                if was_next && state.running() == 1 {
                    self.is_waiting.store(false, Ordering::Relaxed);
                }
            }
        }
    }

    /// Runs a task without the lock, and takes the lock again.
    fn run<'a>(
        self: &'a Arc<Self>,
        mut state: MutexGuard<'a, PoolState>,
        job: Arc<dyn Job>,
        chunk: usize,
    ) -> MutexGuard<'a, PoolState> {
        let is_sample = state.width.starts_sample();
        self.recruit(state);
        let began = clock::now();
        // The caller learns of a panic from the missing result.
        let run = || catch_unwind(AssertUnwindSafe(|| job.run(chunk))).unwrap_or(0);
        let (reads, sample) = if is_sample {
            let (reads, spent) = measure(run);
            (reads, Some(spent))
        } else {
            (run(), None)
        };
        let took = clock::since(began);
        drop(job);
        let mut state = lock(&self.state);
        let blocked = state.width.record(reads, took, sample);
        self.settings.metrics.record(reads, blocked);
        self.is_waiting
            .store(state.width.is_waiting(), Ordering::Relaxed);
        state
    }

    fn exit(&self, state: &mut PoolState) {
        state.threads -= 1;
        self.exited.notify_all();
    }
}

impl PoolState {
    fn running(&self) -> usize {
        self.threads - self.idle.len()
    }
}

impl<T: Send + Sync, R: Send, F: Fn(&[T]) -> R + Send + Sync> Job for Map<T, R, F> {
    fn run(&self, chunk: usize) -> usize {
        let is_awaited = self.reply.as_ref().is_some_and(|reply| !reply.is_closed());
        let items = self.items.chunks(self.per_chunk).nth(chunk);
        let (Some(work), Some(items), true) = (&self.work, items, is_awaited) else {
            return 0;
        };
        let result = work(items);
        lock(&self.results)[chunk] = Some(result);
        items.len()
    }
}

impl<T, R, F> Drop for Map<T, R, F> {
    fn drop(&mut self) {
        // Its shares are released before the reply, so that the caller's next request finds room.
        self.work = None;
        if let Some(reply) = self.reply.take() {
            reply.send(std::mem::take(&mut *lock(&self.results)));
        }
    }
}
