//! Makes calls wait for room in a [`Window`].

use crate::system::Clock;
use annulet_coordinator::policy::pacing::{Grant, Load, Window};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::sync::Mutex;
use std::sync::{Arc, MutexGuard};
use tokio::sync::oneshot;

/// The window of one class of calls.
#[derive(Debug)]
pub(crate) struct Pacer {
    clock: Clock,
    window: Mutex<Window<oneshot::Sender<Permit>>>,
}

/// Room for one call. Dropping it starts the next.
#[derive(Debug)]
pub(crate) struct Permit {
    pacer: Arc<Pacer>,
    grant: Grant,
    /// The bytes that the call has read, once the cluster has answered it.
    answered: Option<u64>,
}

impl Pacer {
    pub(crate) fn new(clock: Clock, timeout_ms: u64) -> Arc<Self> {
        let window = Mutex::new(Window::new(timeout_ms));
        Arc::new(Self { clock, window })
    }

    /// A permit, if there is room now.
    pub(crate) fn try_acquire(self: &Arc<Self>, load: Load) -> Option<Permit> {
        let grant = self.window.lock().try_start(load, self.clock.mono_ms())?;
        Some(self.permit(grant))
    }

    /// Waits for a permit, for as long as earlier calls are answered and at most `limit_ms`.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full or too slow, and `Timeout` if no call is answered.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        load: Load,
        limit_ms: u64,
        is_bounded: bool,
    ) -> Result<Permit> {
        let since_ms = self.clock.mono_ms();
        let (sender, mut granted) = oneshot::channel();
        if !self.window.lock().enqueue(load, sender, since_ms) {
            return Err(overloaded());
        }
        // The last call in flight may have ended meanwhile.
        self.start_waiting(self.window.lock());
        loop {
            let now_ms = self.clock.mono_ms();
            let stalled_ms = self.stalled_ms(since_ms, is_bounded);
            if now_ms >= since_ms + limit_ms {
                return Err(overloaded());
            }
            if now_ms >= stalled_ms {
                let why = "the call timed out before it was sent, because the cluster is not \
                           answering this client's earlier calls";
                return Err(Error::new(ErrorKind::Timeout, why));
            }
            let until = self.clock.instant(stalled_ms.min(since_ms + limit_ms));
            if let Ok(permit) = tokio::time::timeout_at(until, &mut granted).await {
                // The window drops a sender only after its receiver has gone.
                return permit.map_err(|_| overloaded());
            }
        }
    }

    /// When a waiting call gives up. `is_bounded`: after one timeout without progress.
    pub(crate) fn stalled_ms(&self, since_ms: u64, is_bounded: bool) -> u64 {
        if is_bounded {
            self.window.lock().timed_out_ms(since_ms)
        } else {
            self.window.lock().stalled_ms(since_ms)
        }
    }

    /// See [`Window::bulk_bytes`].
    pub(crate) fn bulk_bytes(&self) -> u64 {
        self.window.lock().bulk_bytes()
    }

    /// See [`Window::record_long_reply`].
    pub(crate) fn record_long_reply(&self, bytes: usize) {
        self.window
            .lock()
            .record_long_reply(bytes as u64, self.clock.mono_ms());
    }

    /// See [`Window::was_congested`].
    pub(crate) fn was_congested(&self, bulk_bytes: u64) -> bool {
        self.window
            .lock()
            .was_congested(bulk_bytes, self.clock.mono_ms())
    }

    fn start_waiting(
        self: &Arc<Self>,
        mut window: MutexGuard<'_, Window<oneshot::Sender<Permit>>>,
    ) {
        let now_ms = self.clock.mono_ms();
        let next = || window.start_next(now_ms, oneshot::Sender::is_closed);
        let started: Vec<_> = std::iter::from_fn(next).collect();
        // An undelivered permit is dropped, which takes the lock.
        drop(window);
        for (waiter, grant) in started {
            let _ = waiter.send(self.permit(grant));
        }
    }

    fn permit(self: &Arc<Self>, grant: Grant) -> Permit {
        Permit {
            pacer: Arc::clone(self),
            grant,
            answered: None,
        }
    }
}

impl Permit {
    /// Ends a call that the cluster has answered with values of `read_bytes` in all.
    pub(crate) fn answered(mut self, read_bytes: u64) {
        self.answered = Some(read_bytes);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut window = self.pacer.window.lock();
        if let Some(read_bytes) = self.answered {
            window.record_answer(&self.grant, read_bytes, self.pacer.clock.mono_ms());
        }
        window.release(&self.grant);
        self.pacer.start_waiting(window);
    }
}

fn overloaded() -> Error {
    let why = "this client starts calls faster than the cluster finishes them: reduce the request \
               rate";
    Error::new(ErrorKind::Overloaded, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const WHOLE_WINDOW: Load = Load {
        bucket: 1,
        keys: 1,
        bytes: Some(1 << 30),
    };

    #[tokio::test]
    async fn a_waiting_call_fails_if_no_call_is_answered() {
        let pacer = Pacer::new(Clock::start(), 8);
        let _stuck = pacer.try_acquire(WHOLE_WINDOW).unwrap();
        let waited = pacer.acquire(WHOLE_WINDOW, 60_000, false).await;
        assert_eq!(waited.unwrap_err().kind(), ErrorKind::Timeout);
    }

    #[tokio::test]
    async fn a_bounded_call_queues_for_one_timeout() {
        let pacer = Pacer::new(Clock::start(), 100);
        let _stuck = pacer.try_acquire(WHOLE_WINDOW).unwrap();
        let mut waiting = Box::pin(pacer.acquire(WHOLE_WINDOW, 60_000, true));
        assert!(waiting.as_mut().now_or_never().is_none());
        tokio::time::sleep(std::time::Duration::from_millis(102)).await;
        assert_eq!(
            waiting.now_or_never().unwrap().unwrap_err().kind(),
            ErrorKind::Timeout
        );
    }

    #[tokio::test]
    async fn cancelled_calls_leave_no_share_behind() {
        let pacer = Pacer::new(Clock::start(), 60_000);
        let first = pacer.try_acquire(WHOLE_WINDOW).unwrap();
        let mut waiting = [0; 3].map(|_| Box::pin(pacer.acquire(WHOLE_WINDOW, 60_000, false)));
        assert!(waiting.iter_mut().all(|w| w.now_or_never().is_none()));
        // One is cancelled while it waits, and one after it was granted its permit.
        let [early, late, last] = waiting;
        drop((early, first, late));
        drop(last.await.unwrap());
        assert!(pacer.try_acquire(WHOLE_WINDOW).is_some());
    }
}
