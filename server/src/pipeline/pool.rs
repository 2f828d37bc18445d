//! A pool of reader threads that grows while its reads wait for the disk.
//!
//! # Layout
//! - this file: the threads and their queue; `width`: how many of them run

mod width;

use super::{Failed, lock};
use crate::clock;
use crate::metrics::disk::DiskMetrics;
use crate::scheduling::{ThreadUsage, run_soon};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use width::Width;

/// A thread that is idle for this long exits, unless it is the last.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The most threads that one thread wakes. Those wake more, which spares the network threads.
const WAKES_MAX: usize = 2;

pub(super) struct Settings {
    pub(super) name: &'static str,
    /// The threads that run while reads do not wait, and the most that ever run.
    pub(super) threads: usize,
    pub(super) threads_max: usize,
    /// Whether single keys are read for clients: its threads are then scheduled first.
    pub(super) is_urgent: bool,
    pub(super) metrics: DiskMetrics,
}

/// Callers bound the queue: requests by their admission, and background tasks by their number.
pub(super) struct Pool {
    settings: Settings,
    state: Mutex<State>,
    exited: Condvar,
    is_waiting: AtomicBool,
}

struct State {
    /// The chunks of each job, in order.
    tasks: VecDeque<(Arc<dyn Job>, usize)>,
    width: Width,
    threads: usize,
    /// The most recently used is last, so that the others can exit.
    idle: Vec<Arc<Idle>>,
    /// The threads that were woken or started, and have not looked at the queue yet.
    waking: usize,
    is_closed: bool,
}

#[derive(Default)]
struct Idle {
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
    reply: Option<oneshot::Sender<Vec<Option<R>>>>,
}

impl Pool {
    /// Starts the first thread.
    pub(super) fn start(settings: Settings) -> std::io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            state: Mutex::new(State {
                tasks: VecDeque::new(),
                width: Width::new(settings.threads, settings.threads_max),
                threads: 1,
                idle: Vec::new(),
                waking: 1,
                is_closed: false,
            }),
            settings,
            exited: Condvar::new(),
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
        items: Vec<T>,
        work: impl Fn(&[T]) -> R + Send + Sync + 'static,
    ) -> Result<Option<Vec<R>>, Failed>
    where
        T: Send + Sync + 'static,
        R: Send + 'static,
    {
        let (reply, results) = oneshot::channel();
        {
            let mut state = lock(&self.state);
            if state.is_closed {
                return Ok(None);
            }
            let per_chunk = state.width.chunk(items.len());
            let chunks = 0..items.len().div_ceil(per_chunk);
            let job: Arc<dyn Job> = Arc::new(Map {
                items,
                per_chunk,
                work: Some(work),
                results: Mutex::new(chunks.clone().map(|_| None).collect()),
                reply: Some(reply),
            });
            state
                .tasks
                .extend(std::iter::repeat_n(job, chunks.len()).zip(chunks));
            self.recruit(state);
        }
        let results = results.await.map_err(|_| Failed)?;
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
    fn recruit(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let unclaimed = state.tasks.len().saturating_sub(state.waking);
        let room = state.width.threads().saturating_sub(state.running());
        let count = unclaimed.min(room).min(WAKES_MAX);
        let kept = state.idle.len().saturating_sub(count);
        let woken: SmallVec<[_; WAKES_MAX]> = state.idle.drain(kept..).collect();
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
        if self.settings.is_urgent {
            run_soon();
        }
        let idle = Arc::<Idle>::default();
        let mut state = lock(&self.state);
        state.waking -= 1;
        loop {
            while state.running() - state.waking <= state.width.threads()
                && let Some((job, chunk)) = state.tasks.pop_front()
            {
                self.recruit(state);
                let (cpu, wait) = self.run(job, chunk);
                state = lock(&self.state);
                state.width.record(cpu, wait);
                self.is_waiting
                    .store(state.width.is_waiting(), Ordering::Relaxed);
            }
            if state.is_closed {
                return self.exit(&mut state);
            }
            state.idle.push(Arc::clone(&idle));
            let woken = idle.signal.wait_timeout(state, IDLE_MAX);
            let waited;
            (state, waited) = woken.unwrap_or_else(PoisonError::into_inner);
            if idle.is_woken.swap(false, Ordering::Relaxed) {
                state.waking -= 1;
                continue;
            }
            state.idle.retain(|other| !Arc::ptr_eq(other, &idle));
            if waited.timed_out() && state.tasks.is_empty() {
                if state.threads - state.waking > 1 {
                    return self.exit(&mut state);
                }
                self.is_waiting.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Returns the task's CPU time, and how long it waited.
    fn run(&self, job: Arc<dyn Job>, chunk: usize) -> (Duration, Duration) {
        let before = ThreadUsage::now();
        let began = clock::now();
        // The caller learns of a panic from the missing result.
        let reads = catch_unwind(AssertUnwindSafe(|| job.run(chunk))).unwrap_or(0);
        let took = clock::since(began);
        let after = ThreadUsage::now();
        let cpu = after.cpu.saturating_sub(before.cpu);
        // More threads do not help one that only waited for a core.
        if after.blocks.is_some() && after.blocks == before.blocks {
            self.settings.metrics.record(reads, Duration::ZERO);
            return (took, Duration::ZERO);
        }
        let wait = took.saturating_sub(cpu);
        self.settings.metrics.record(reads, wait);
        (cpu, wait)
    }

    fn exit(&self, state: &mut State) {
        state.threads -= 1;
        self.exited.notify_all();
    }
}

impl State {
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
            // The request may have been cancelled.
            let _ = reply.send(std::mem::take(&mut *lock(&self.results)));
        }
    }
}
