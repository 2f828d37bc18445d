//! The watch handle of the bindings.

use super::client::Owned;
use super::options::duration;
use super::process::{not_ours, process};
use super::runtime::{Call, WAIT_POLL, sleep};
use crate::WatchEvent;
use annulet_coordinator::{Error, ErrorKind, Result};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, abortable, select};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::Mutex;

/// A watch, see [`crate::Watch`]. Dropping the last handle closes it.
#[derive(Clone, Debug)]
pub struct Watch {
    owned: Arc<Owned<Events>>,
}

/// An event and its position in its watch.
#[derive(Clone, Debug)]
pub struct NumberedEvent {
    /// Counts from 1.
    pub number: u64,
    /// The key's state.
    pub event: WatchEvent,
}

/// The future of [`Watch::next`]. It may be pending for days, and other calls are slower while
/// [`wait`](super::wait) or [`spawn`](super::spawn) occupies the runtime. Its methods replace those
/// two, and do not use the runtime.
pub struct Next(BoxFuture<'static, Result<Option<NumberedEvent>>>);

impl Watch {
    pub(super) fn new(watch: crate::Watch) -> Self {
        Self {
            owned: Arc::new(Owned::new(Events {
                watch,
                last: Mutex::new(Ok(None)),
                is_closed: AtomicBool::new(false),
            })),
        }
    }

    /// The event after number `seen`, or `None` once the watch is closed. An event is returned
    /// until a caller has seen it, so cancelling a call that has just finished loses nothing.
    /// Concurrent callers get the same event, and recognise it by its number.
    ///
    /// The error that ends the watch is likewise returned until [`Watch::close`] is called.
    pub fn next(&self, seen: u64) -> Next {
        let owned = Arc::clone(&self.owned);
        Next(async move { owned.get()?.after(seen).await }.boxed())
    }

    /// As [`Watch::next`], but it fails with `Timeout` after this many milliseconds. The watch
    /// stays open.
    pub fn next_within(&self, seen: u64, timeout_ms: f64) -> Next {
        let next = self.next(seen);
        let limited = async move {
            let timeout = duration("timeout", timeout_ms)?;
            // The event is polled first, so a timeout of zero returns one that is ready.
            match select(next, Box::pin(sleep(timeout)?)).await {
                Either::Left((event, _)) => event,
                Either::Right(_) => {
                    let why = format!("the watched key did not change within {timeout:?}");
                    Err(Error::new(ErrorKind::Timeout, why))
                }
            }
        };
        Next(limited.boxed())
    }

    /// See [`crate::Watch::close`]. It does nothing in a forked process.
    pub fn close(&self) {
        if let Ok(events) = self.owned.get() {
            events.is_closed.store(true, Ordering::Relaxed);
            events.watch.close();
        }
    }
}

impl Next {
    /// Blocks the thread, with the contract of [`wait`](super::wait).
    pub fn wait(
        mut self,
        mut keep_waiting: impl FnMut() -> bool,
    ) -> Option<Result<Option<NumberedEvent>>> {
        let (sender, woken) = sync_channel(1);
        let waker = Waker::from(Arc::new(Wakeup(sender)));
        let parent = process();
        loop {
            if let Poll::Ready(result) = self.poll_unpin(&mut Context::from_waker(&waker)) {
                return Some(result);
            }
            _ = woken.recv_timeout(WAIT_POLL);
            let is_wanted = keep_waiting();
            if parent != process() {
                // A signal handler has forked. Dropping these would take the parent's locks.
                std::mem::forget((self, waker, woken));
                return is_wanted.then(|| Err(not_ours()));
            }
            if !is_wanted {
                return None;
            }
        }
    }

    /// The same future for any executor, and the handle that cancels it.
    pub fn cancellable(self) -> (Self, Call) {
        let (next, abort) = abortable(self);
        let next = next.map(|result| result.unwrap_or_else(|_| Err(Error::given_up())));
        (Self(next.boxed()), Call::alone(abort))
    }
}

impl Future for Next {
    type Output = Result<Option<NumberedEvent>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context)
    }
}

impl std::fmt::Debug for Next {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Events {
    watch: crate::Watch,
    /// The latest result of `watch`.
    last: Mutex<Result<Option<NumberedEvent>>>,
    is_closed: AtomicBool,
}

impl Events {
    async fn after(&self, seen: u64) -> Result<Option<NumberedEvent>> {
        let mut last = self.last.lock().await;
        if self.is_closed.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let number = match &*last {
            Ok(None) => 1,
            Ok(Some(event)) if event.number <= seen => event.number + 1,
            Ok(Some(_)) | Err(_) => return last.clone(),
        };
        let next = self.watch.next().await.transpose();
        *last = next.map(|event| event.map(|event| NumberedEvent { number, event }));
        last.clone()
    }
}

struct Wakeup(SyncSender<()>);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        // A full channel already holds a wake-up.
        _ = self.0.try_send(());
    }
}
