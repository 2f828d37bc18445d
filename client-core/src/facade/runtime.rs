//! The tokio runtime of the bindings, which all clients of a process share.
//!
//! A forked process lacks its parent's threads, so it gets a new runtime. The parent's state is
//! leaked, because a missing thread may hold any of its locks.

use super::auto_batch::{AutoBatch, Callback, GroupPosition};
use super::completions::Completions;
use super::process::{not_ours, process};
use annulet_coordinator::{Error, ErrorKind, Result};
use arc_swap::ArcSwapOption;
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// How often a blocked caller is asked whether to keep waiting.
pub(super) const WAIT_POLL: Duration = Duration::from_millis(50);
/// The longest time that an awaiting thread drives the runtime inline.
const INLINE_MAX: Duration = Duration::from_millis(1);
/// The number of operations that skip the inline path after one was too slow for it.
const INLINE_SKIPS: usize = 64;
/// How long after the last blocking caller the background thread resumes driving the runtime.
const QUIET: Duration = Duration::from_millis(1);

/// The runtime of this process. It has no lock, because one could be held during a fork.
static RUNTIME: ArcSwapOption<ProcessRuntime> = ArcSwapOption::const_empty();

struct ProcessRuntime {
    /// The process that it belongs to.
    process: u32,
    /// Single-threaded: one thread completes operations faster than a binding starts them, and
    /// needs no hand-over between threads.
    runtime: Runtime,
    /// Operations started by threads that do not drive the runtime. A wake-up costs more than most
    /// operations, so the driving thread is woken once and takes them all.
    begun: Arc<Completions<AutoBatch>>,
    /// The number of running operations whose callers do not drive the runtime.
    under_way: AtomicUsize,
    /// The background thread is driving the runtime, or waiting to.
    is_background: AtomicBool,
    /// Asks the background thread to stop driving.
    yield_request: Notify,
    /// A caller is driving the runtime, or recently was.
    is_driven: AtomicBool,
    /// Asks the background thread to resume driving.
    ask: SyncSender<()>,
    /// An awaiting thread is driving the runtime inline.
    is_inline: AtomicBool,
    /// The number of operations that will still skip the inline path.
    inline_skips: AtomicUsize,
}

/// An operation, including the call of its callback.
pub(super) type Begun = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The runtime of this process, which is created on first use.
fn current() -> Result<Arc<ProcessRuntime>> {
    let process = process();
    loop {
        let found = RUNTIME.load_full();
        if let Some(owned) = &found {
            if owned.process == process {
                return Ok(Arc::clone(owned));
            }
            // Leak the parent's runtime: dropping it would wait for threads that do not exist.
            std::mem::forget(Arc::clone(owned));
        }
        let (owned, background) = ProcessRuntime::start(process)?;
        let before = RUNTIME.compare_and_swap(&found, Some(Arc::clone(&owned)));
        // If another thread won the race, this runtime is dropped and the loop finds the winner's.
        if before.as_ref().map(Arc::as_ptr) == found.as_ref().map(Arc::as_ptr) {
            let _ = background.send(owned);
        }
    }
}

/// A timer of the runtime that any thread can poll.
pub(super) fn sleep(duration: Duration) -> Result<tokio::time::Sleep> {
    let owned = current()?;
    let _entered = owned.runtime.enter();
    Ok(tokio::time::sleep(duration))
}

impl ProcessRuntime {
    /// Creates a runtime and its background thread. Sending the runtime through the returned
    /// channel makes the thread drive it.
    fn start(process: u32) -> Result<(Arc<Self>, Sender<Arc<Self>>)> {
        let runtime = Builder::new_current_thread()
            .thread_name("annulet")
            .enable_all()
            .build()
            .map_err(no_threads)?;
        let (background, kept) = channel::<Arc<Self>>();
        let (ask, asked) = sync_channel(1);
        let thread = std::thread::Builder::new().name("annulet".into());
        let run_background = move || {
            if let Ok(owned) = kept.recv() {
                owned.run_background(&asked);
            }
        };
        thread.spawn(run_background).map_err(no_threads)?;

        let is_waiting = Arc::new(Notify::new());
        let wake = Arc::clone(&is_waiting);
        let asks = ask.clone();
        let begun = Arc::new(Completions::<AutoBatch>::new(move || {
            wake.notify_one();
            // No thread may be driving the runtime. A full channel already holds a request.
            let _ = asks.try_send(());
        }));
        runtime.spawn(run_begun(is_waiting, Arc::clone(&begun)));
        let owned = Arc::new(Self {
            process,
            runtime,
            begun,
            under_way: AtomicUsize::new(0),
            is_background: AtomicBool::new(false),
            yield_request: Notify::new(),
            is_driven: AtomicBool::new(false),
            ask,
            is_inline: AtomicBool::new(false),
            inline_skips: AtomicUsize::new(0),
        });
        Ok((owned, background))
    }

    /// The background thread: drives the runtime whenever no caller does.
    fn run_background(&self, asked: &Receiver<()>) {
        loop {
            self.is_background.store(true, SeqCst);
            self.runtime.block_on(async {
                self.yield_request.notified().await;
                // Other operations must not depend on a blocking caller for progress.
                while self.under_way.load(SeqCst) > 0 {
                    self.yield_request.notified().await;
                }
            });
            self.is_background.store(false, SeqCst);
            while self.is_driven.swap(false, SeqCst) && asked.recv_timeout(QUIET).is_err() {}
        }
    }

    /// Drives the runtime on this thread until `work` finishes or `limit` passes, which avoids
    /// waking another thread.
    fn drive<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        self.is_driven.store(true, SeqCst);
        let is_free = self.under_way.load(SeqCst) == 0;
        if is_free && self.is_background.load(SeqCst) {
            self.yield_request.notify_one();
        }
        let limited = async {
            let done = tokio::time::timeout(limit, work).await.ok();
            if done.is_none() {
                // A task that has used up its cooperative budget is woken only before the next
                // scheduler tick. Without one more tick, part of the work would stall forever.
                tokio::task::yield_now().await;
            }
            done
        };
        self.runtime.block_on(limited)
    }

    /// Drives the runtime inline on the awaiting thread, if no other operation is running. Handing
    /// over and being woken takes longer than most operations do. Returns `None` if the operation
    /// must be handed over, as it is when it takes longer than a millisecond.
    fn drive_inline<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let skip_one = |left: usize| left.checked_sub(1);
        let is_slow = self
            .inline_skips
            .try_update(SeqCst, SeqCst, skip_one)
            .is_ok();
        let is_free = self.under_way.load(SeqCst) == 0 && Handle::try_current().is_err();
        if is_slow || !is_free || self.is_inline.swap(true, SeqCst) {
            return None;
        }
        let done = self.drive(INLINE_MAX, work);
        self.is_inline.store(false, SeqCst);
        if done.is_none() {
            self.inline_skips.store(INLINE_SKIPS, SeqCst);
        }
        done
    }
}

/// Counts a running operation that its caller does not drive.
struct RunningGuard(Arc<ProcessRuntime>);

impl RunningGuard {
    fn new(owned: &Arc<ProcessRuntime>) -> Self {
        owned.under_way.fetch_add(1, SeqCst);
        Self(Arc::clone(owned))
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, SeqCst);
    }
}

/// Spawns the operations that other threads have started.
async fn run_begun(is_waiting: Arc<Notify>, begun: Arc<Completions<AutoBatch>>) {
    let mut taken = AutoBatch::default();
    loop {
        is_waiting.notified().await;
        taken = begun.take(taken);
        for operation in taken.drain() {
            tokio::spawn(operation);
        }
    }
}

fn no_threads(error: std::io::Error) -> Error {
    let why = format!("cannot start the client's worker threads: {error}");
    Error::new(ErrorKind::Internal, why)
}

/// A handle that cancels a started operation. Dropping it has no effect.
#[derive(Clone, Debug)]
pub struct Call {
    /// The process that it runs in.
    process: u32,
    pub(super) runs: Runs,
}

#[derive(Clone, Debug)]
pub(super) enum Runs {
    Alone(AbortHandle),
    /// In a group of an [`AutoBatch`].
    Together(GroupPosition),
}

impl Call {
    pub(super) fn alone(abort: AbortHandle) -> Self {
        Self {
            process: process(),
            runs: Runs::Alone(abort),
        }
    }

    /// Cancels the operation, unless it has finished: nothing more is sent for it, and its caller
    /// gets an error. A write may still be applied, because a message shared with other calls is
    /// not cancelled. It does nothing in a forked process.
    pub fn cancel(&self) {
        if self.process == process() {
            match &self.runs {
                Runs::Alone(abort) => abort.abort(),
                Runs::Together(position) => position.give_up(),
            }
            // It may not have started yet, and never would if its event loop has exited.
            go();
        }
    }
}

/// Queues an operation, for bindings that use callbacks. It starts at the next [`go`], and calls
/// `done` with its result exactly once, on a thread of the runtime. Operations that an event loop
/// queues in one iteration start together, and so need fewer messages.
///
/// # Errors
/// `Internal` if no thread can be started; `done` is not called then.
pub fn begin<T: Send + 'static>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
    done: impl FnOnce(Result<T>) + Send + 'static,
) -> Result<Call> {
    let owned = current()?;
    let mut done = Done::new(done);
    let (operation, abort) = abortable(catch_panic(operation));
    let under_way = RunningGuard::new(&owned);
    let operation: Begun = Box::pin(async move {
        let _under_way = under_way;
        if let Ok(result) = operation.await {
            done.record(result);
        }
    });
    owned.begun.put(|turn| turn.add(operation));
    Ok(Call {
        process: owned.process,
        runs: Runs::Alone(abort),
    })
}

/// Like [`begin`], for a call that `join` adds to a group.
pub(super) fn begin_together<T>(
    join: impl FnOnce(&mut AutoBatch, Callback<T>) -> GroupPosition,
    done: impl FnOnce(Result<T>) + Send + 'static,
) -> Result<Call> {
    let owned = current()?;
    let under_way = RunningGuard::new(&owned);
    let callback = Box::new(move |result| {
        drop(under_way);
        done(result);
    });
    Ok(Call {
        process: owned.process,
        runs: Runs::Together(owned.begun.put(|turn| join(turn, callback))),
    })
}

/// Starts all queued operations.
pub fn go() {
    let owned = RUNTIME
        .load_full()
        .filter(|owned| owned.process == process());
    if let Some(owned) = owned {
        owned.begun.wake();
    }
}

/// Wraps an operation in a future that any executor can poll, for bindings that await Rust futures.
/// The first poll starts it and may block for a millisecond, which usually completes it.
///
/// # Errors
/// `Internal` if no thread can be started.
pub fn spawn<T: Send + 'static>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<Task<T>> {
    let owned = current()?;
    let (operation, abort) = abortable(catch_panic(operation));
    let operation = async move { operation.await.unwrap_or_else(|_| Err(Error::given_up())) };
    Ok(Task {
        process: owned.process,
        abort,
        work: Some(Work::Ready(owned, Box::pin(operation))),
    })
}

/// Runs an operation and blocks until it finishes.
///
/// It calls `go_on` periodically; if that returns `false`, it cancels the operation and returns
/// `None`. `go_on` may itself wait for other operations, or fork. After a fork the operation
/// continues only in the parent.
///
/// # Errors
/// The operation's error, or `Internal` if no thread can be started.
pub fn wait<T>(
    operation: impl Future<Output = Result<T>>,
    mut go_on: impl FnMut() -> bool,
) -> Option<Result<T>> {
    let owned = match current() {
        Ok(owned) => owned,
        Err(error) => return Some(Err(error)),
    };
    let mut operation = Box::pin(catch_panic(operation));
    loop {
        if let Some(result) = owned.drive(WAIT_POLL, operation.as_mut()) {
            return Some(result);
        }
        let goes_on = go_on();
        if owned.process != process() {
            std::mem::forget((owned, operation));
            return goes_on.then(|| Err(not_ours()));
        }
        if !goes_on {
            // Its destructors may spawn background tasks.
            let _context = owned.runtime.enter();
            drop(operation);
            return None;
        }
    }
}

/// Turns a panic of the operation into an `Internal` error, so that it never reaches a binding.
async fn catch_panic<T>(operation: impl Future<Output = Result<T>>) -> Result<T> {
    let result = AssertUnwindSafe(operation).catch_unwind().await;
    result.unwrap_or_else(|_| Err(panicked()))
}

/// The future of a spawned operation. Dropping it cancels the operation.
pub struct Task<T> {
    process: u32,
    abort: AbortHandle,
    /// `None` once it has finished.
    work: Option<Work<T>>,
}

enum Work<T> {
    Ready(
        Arc<ProcessRuntime>,
        Pin<Box<dyn Future<Output = Result<T>> + Send>>,
    ),
    Running(JoinHandle<Result<T>>),
}

impl<T> Task<T> {
    /// A handle that cancels the operation.
    pub fn call(&self) -> Call {
        Call {
            process: self.process,
            runs: Runs::Alone(self.abort.clone()),
        }
    }
}

impl<T: Send + 'static> Future for Task<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        let mut handle = match self.work.take() {
            Some(Work::Running(handle)) => handle,
            Some(Work::Ready(owned, mut operation)) => {
                if let Some(result) = owned.drive_inline(operation.as_mut()) {
                    return Poll::Ready(result);
                }
                let under_way = RunningGuard::new(&owned);
                let handle = owned.runtime.spawn(async move {
                    let _under_way = under_way;
                    operation.await
                });
                if !owned.is_background.load(SeqCst) {
                    // A full channel already holds a request.
                    let _ = owned.ask.try_send(());
                }
                handle
            }
            None => return Poll::Ready(Err(Error::given_up())),
        };
        match Pin::new(&mut handle).poll(context) {
            Poll::Ready(joined) => Poll::Ready(joined.unwrap_or_else(|_| Err(Error::given_up()))),
            Poll::Pending => {
                self.work = Some(Work::Running(handle));
                Poll::Pending
            }
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if self.process == process() {
            self.abort.abort();
        }
        let Some(Work::Ready(owned, operation)) = self.work.take() else {
            return;
        };
        if owned.process == process() {
            // Its destructors may spawn background tasks.
            let _context = owned.runtime.enter();
            drop(operation);
        } else {
            std::mem::forget((owned, operation));
        }
    }
}

impl<T> std::fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Task").finish_non_exhaustive()
    }
}

/// Calls a callback with the result when dropped, so that a cancelled operation reports too.
pub(super) struct Done<T, F: FnOnce(Result<T>)> {
    callback: Option<F>,
    result: Option<Result<T>>,
}

impl<T, F: FnOnce(Result<T>)> Done<T, F> {
    pub(super) fn new(callback: F) -> Self {
        Self {
            callback: Some(callback),
            result: None,
        }
    }

    pub(super) fn record(&mut self, result: Result<T>) {
        self.result = Some(result);
    }
}

impl<T, F: FnOnce(Result<T>)> Drop for Done<T, F> {
    fn drop(&mut self) {
        let result = self.result.take();
        let result = result.unwrap_or_else(|| {
            if std::thread::panicking() {
                Err(panicked())
            } else {
                Err(Error::given_up())
            }
        });
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

fn panicked() -> Error {
    let why = "an operation panicked: report this bug with the printed panic message";
    Error::new(ErrorKind::Internal, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;
    use futures_util::stream::FuturesUnordered;
    use std::sync::mpsc;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Starts `operation`, applies `then` to its call, and returns the callback's only result.
    fn callback_result(
        operation: impl Future<Output = Result<u32>> + Send + 'static,
        then: impl FnOnce(&Call),
    ) -> Result<u32> {
        let (sender, receiver) = mpsc::channel();
        let callback = move |result| sender.send(result).expect("an open channel");
        let call = begin(operation, callback).expect("failed to start");
        go();
        then(&call);
        drop(call);
        let result = receiver
            .recv_timeout(TIMEOUT)
            .expect("the callback did not run");
        let again = receiver.recv_timeout(TIMEOUT);
        assert_eq!(again, Err(mpsc::RecvTimeoutError::Disconnected));
        result
    }

    #[test]
    fn callback_runs_once_on_success_error_cancellation_or_panic() {
        assert_eq!(callback_result(async { Ok(7) }, |_| ()), Ok(7));
        let error = Error::new(ErrorKind::Overloaded, "too much to do");
        let failing = error.clone();
        assert_eq!(callback_result(async { Err(failing) }, |_| ()), Err(error));
        let never = std::future::pending();
        assert_eq!(callback_result(never, Call::cancel), Err(Error::given_up()));
        let twice = |call: &Call| {
            call.cancel();
            call.cancel();
        };
        assert_eq!(
            callback_result(std::future::pending(), twice),
            Err(Error::given_up())
        );
        let broken = async { panic!("a fault in an operation") };
        let kind = |result: Result<u32>| result.map_err(|error| error.kind());
        assert_eq!(
            kind(callback_result(broken, |_| ())),
            Err(ErrorKind::Internal)
        );
        let broken = async { panic!("a fault in an operation") };
        assert_eq!(
            wait(broken, || true).map(kind),
            Some(Err(ErrorKind::Internal))
        );
    }

    #[test]
    fn queued_operation_can_be_cancelled_before_it_runs() {
        let (sender, receiver) = mpsc::channel();
        let callback = |sender: mpsc::Sender<_>| move |result| sender.send(result).expect("heard");
        begin(async { Ok(1) }, callback(sender.clone())).expect("failed to start");
        let given = begin(async { Ok(2) }, callback(sender)).expect("failed to start");
        given.cancel();
        let both = [(); 2].map(|()| receiver.recv_timeout(TIMEOUT).expect("a callback"));
        assert_eq!(both, [Ok(1), Err(Error::given_up())]);
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "the poll interval must elapse while the runtime is busy"
    )]
    fn operation_out_of_poll_budget_resumes_after_an_interrupt_check() {
        let part = async {
            tokio::task::yield_now().await;
            std::thread::sleep(WAIT_POLL * 2);
            // Exceeds the cooperative budget of this poll and of the next.
            for _ in 0..10_000 {
                tokio::task::consume_budget().await;
            }
            7
        };
        // `FuturesUnordered` polls a future again only after it was woken.
        let mut parts = FuturesUnordered::from_iter([part]);
        let work = async { Ok(parts.next().await.expect("one part")) };
        let mut looks = 0;
        let go_on = || {
            looks += 1;
            looks < 100
        };
        assert_eq!(wait(work, go_on), Some(Ok(7)));
    }

    #[test]
    fn blocking_wait_polls_its_interrupt_check() {
        assert_eq!(wait(async { Ok(7) }, || false), Some(Ok(7)));
        let mut asked = 0;
        let go_on = || {
            asked += 1;
            asked < 3
        };
        assert_eq!(wait(std::future::pending::<Result<u32>>(), go_on), None);
        assert_eq!(asked, 3);
        let mut inner = None;
        let go_on = || {
            inner = wait(async { Ok(7) }, || true);
            false
        };
        assert_eq!(wait(std::future::pending::<Result<u32>>(), go_on), None);
        assert_eq!(inner, Some(Ok(7)));
    }

    #[test]
    fn blocking_caller_does_not_stall_other_operations() {
        let short_sleep = || tokio::time::sleep(Duration::from_millis(1));
        for _ in 0..20 {
            // A blocking caller drives the runtime, but later operations must not rely on that.
            assert_eq!(wait(async { Ok(1) }, || true), Some(Ok(1)));
            let slow = async move {
                short_sleep().await;
                Ok(2)
            };
            assert_eq!(callback_result(slow, |_| ()), Ok(2));
            // Each of the two operations needs the other to make progress.
            let (there, here) = tokio::sync::oneshot::channel();
            let (back, again) = tokio::sync::oneshot::channel();
            let other = async move {
                there.send(()).ok();
                again.await.ok();
                Ok(3)
            };
            let (sender, receiver) = mpsc::channel();
            let callback = move |result| sender.send(result).expect("an open channel");
            begin(other, callback).expect("failed to start");
            go();
            let blocked = async move {
                here.await.ok();
                back.send(()).ok();
                Ok(4)
            };
            assert_eq!(wait(blocked, || true), Some(Ok(4)));
            assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Ok(3)));
        }
    }

    #[test]
    fn cancel_ignores_a_call_from_another_process() {
        let (sender, receiver) = mpsc::channel();
        let held = async move {
            receiver.recv().ok();
            Ok(7)
        };
        let task = spawn(async {
            tokio::task::spawn_blocking(|| ()).await.ok();
            held.await
        });
        let task = task.expect("failed to start");
        let theirs = Call {
            process: task.process + 1,
            ..task.call()
        };
        theirs.cancel();
        sender.send(()).expect("the task was cancelled");
        assert_eq!(wait(task, || true), Some(Ok(7)));
    }

    /// Polls a task as an executor of another language does.
    fn awaited<T: Send + 'static>(task: Task<T>) -> Result<T> {
        struct Wake(mpsc::Sender<()>);
        impl std::task::Wake for Wake {
            fn wake(self: Arc<Self>) {
                // The receiver is dropped once the task has its result.
                let _ = self.0.send(());
            }
        }
        let (wake, woken) = mpsc::channel();
        let waker = Arc::new(Wake(wake)).into();
        let mut task = std::pin::pin!(task);
        loop {
            match task.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => return result,
                Poll::Pending => woken.recv_timeout(TIMEOUT).expect("the task was not woken"),
            }
        }
    }

    #[test]
    fn awaited_operations_run_inline_if_quick_and_on_the_runtime_if_slow() {
        let thread = || std::thread::current().id();
        let quick = || spawn(async move { Ok(thread()) }).expect("failed to start");
        // Other tests may have slow operations in flight.
        let is_inline = |_| awaited(quick()) == Ok(thread());
        assert!((0..100_000).any(is_inline), "no operation ran inline");
        let (release, released) = tokio::sync::oneshot::channel();
        let slow = spawn(released.map(move |_| Ok(thread())));
        let mut slow = slow.expect("failed to start");
        assert_eq!((&mut slow).now_or_never(), None);
        release.send(()).expect("the slow operation was dropped");
        let done_by = awaited(slow);
        assert!(done_by.is_ok_and(|done_by| done_by != thread()));
        // The slow operation does not block later ones.
        for _ in 0..2 * INLINE_SKIPS {
            assert!(awaited(quick()).is_ok());
        }
    }

    #[test]
    fn task_returns_its_result_and_stops_when_dropped_or_cancelled() {
        let task = spawn(async { Ok(7) }).expect("failed to start");
        assert_eq!(wait(task, || true), Some(Ok(7)));
        let (sender, receiver) = mpsc::channel::<()>();
        let held = async move {
            let _sender = sender;
            std::future::pending::<Result<()>>().await
        };
        drop(spawn(held).expect("failed to start"));
        let ended = receiver.recv_timeout(TIMEOUT);
        assert_eq!(ended, Err(mpsc::RecvTimeoutError::Disconnected));
        let never = spawn(std::future::pending::<Result<()>>()).expect("failed to start");
        never.call().cancel();
        assert_eq!(wait(never, || true), Some(Err(Error::given_up())));
    }
}
