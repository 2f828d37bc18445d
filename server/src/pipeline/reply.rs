//! Carries answers from a write shard or a reader back to the request's task.
//!
//! When an outside thread wakes a task, an idle tokio runtime wakes one worker to run it, and that
//! worker wakes a second one to look for more. An I/O event wakes only the worker that polls the
//! sockets. So the reply to a lone request is announced through an eventfd, the [`Doorbell`].

use super::Failed;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

/// Serves one receiver at a time, because a receiver clears the readiness that another would need.
pub(super) struct Doorbell(Arc<Mutex<Event>>);

type Event = AsyncFd<Arc<OwnedFd>>;

pub(super) struct Sender<T> {
    value: oneshot::Sender<T>,
    /// Dropped after `value`, so the receiver also learns of a reply that was never sent.
    ring: Option<Ring>,
}

pub(super) struct Receiver<T> {
    value: oneshot::Receiver<T>,
    event: Option<OwnedMutexGuard<Event>>,
}

/// Rings the doorbell when dropped.
struct Ring(Arc<OwnedFd>);

/// A channel for one reply, which uses the doorbell if that is free.
pub(super) fn channel<T>(doorbell: Option<&Doorbell>) -> (Sender<T>, Receiver<T>) {
    let event = doorbell.and_then(|bell| Arc::clone(&bell.0).try_lock_owned().ok());
    let ring = event
        .as_ref()
        .map(|event| Ring(Arc::clone(event.get_ref())));
    let (sender, value) = oneshot::channel();
    (
        Sender {
            value: sender,
            ring,
        },
        Receiver { value, event },
    )
}

impl Doorbell {
    /// Returns `None` outside a runtime, or if the system provides no eventfd.
    #[expect(unsafe_code, reason = "tokio has no safe type for an eventfd")]
    pub(super) fn new() -> Option<Self> {
        tokio::runtime::Handle::try_current().ok()?;
        let descriptor = Arc::new(eventfd()?);
        // SAFETY: the `AsyncFd` shares ownership of the descriptor, which is never replaced.
        let event = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        Some(Self(Arc::new(Mutex::new(event.ok()?))))
    }
}

impl<T> Sender<T> {
    /// Whether the request was cancelled.
    pub(super) fn is_closed(&self) -> bool {
        self.value.is_closed()
    }

    pub(super) fn send(self, value: T) {
        // A cancelled request needs no answer.
        let _ = self.value.send(value);
        drop(self.ring);
    }
}

impl<T> Receiver<T> {
    /// Fails if the sender was dropped without a reply.
    pub(super) async fn receive(mut self) -> Result<T, Failed> {
        while let Some(event) = &self.event {
            // Unlike a poll, this registers no waker for the sender to call.
            match self.value.try_recv() {
                Ok(value) => return Ok(value),
                Err(TryRecvError::Closed) => return Err(Failed),
                Err(TryRecvError::Empty) => {}
            }
            match event.readable().await {
                // Readiness is edge-triggered and each write is an edge, so no read is needed.
                Ok(mut ready) => ready.clear_ready(),
                // The doorbell's runtime has shut down.
                Err(_) => break,
            }
        }
        self.value.await.map_err(|_| Failed)
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // This fails only when the 64-bit counter is full.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }
}

#[cfg(target_os = "linux")]
fn eventfd() -> Option<OwnedFd> {
    use rustix::event::EventfdFlags;
    rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).ok()
}

#[cfg(not(target_os = "linux"))]
fn eventfd() -> Option<OwnedFd> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::time::Duration;

    /// Runs `finish` on another thread once the receiver waits.
    async fn check(
        receiver: Receiver<u32>,
        finish: impl FnOnce() + Send + 'static,
        expected: Result<u32, Failed>,
    ) {
        let mut receiving = Box::pin(receiver.receive());
        assert_eq!((&mut receiving).now_or_never(), None);
        // The timeout must not poll the receiver, which would hide a lost wake-up.
        let receiving = tokio::spawn(receiving);
        tokio::task::yield_now().await;
        tokio::task::spawn_blocking(finish);
        let received = tokio::time::timeout(Duration::from_secs(20), receiving).await;
        assert_eq!(received.expect("in time").expect("a reply"), expected);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_reply_arrives_despite_the_rings_of_cancelled_requests() {
        let doorbell = Doorbell::new();
        for number in 0..200 {
            let cancelled = (number < 100).then(|| channel::<u32>(doorbell.as_ref()).0);
            let (sender, receiver) = channel(doorbell.as_ref());
            assert!(receiver.event.is_some());
            drop(cancelled);
            check(receiver, move || sender.send(number), Ok(number)).await;
        }
    }

    #[tokio::test]
    async fn a_dropped_sender_fails_its_receiver() {
        let doorbell = Doorbell::new();
        let (sender, receiver) = channel(doorbell.as_ref());
        check(receiver, move || drop(sender), Err(Failed)).await;
    }

    #[tokio::test]
    async fn a_second_reply_does_without_the_doorbell() {
        let doorbell = Doorbell::new();
        let _first = channel::<u32>(doorbell.as_ref());
        let (sender, receiver) = channel(doorbell.as_ref());
        assert!(receiver.event.is_none());
        check(receiver, move || sender.send(2), Ok(2)).await;
    }
}
