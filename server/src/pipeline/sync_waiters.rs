//! Holds back answers until the writes that they depend on are durable.

use annulet_protocol::hash::KeyHash;
use annulet_protocol::sync::Mutex;
use annulet_replica::rules::Decided;
use annulet_replica::storage::durability::{DurabilityBarrier, SyncPoint};
use tokio::sync::oneshot;

/// The most waiting answers. Further ones are refused.
const WAITING_MAX: usize = 65_536;

/// The durability barrier and its waiters. They share a lock, so that no wake-up is lost.
#[derive(Debug, Default)]
pub(super) struct SyncWaiters(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    barrier: DurabilityBarrier,
    waiting: Vec<(SyncPoint, oneshot::Sender<()>)>,
    closed: bool,
}

/// When an answer may be sent.
#[derive(Debug)]
pub(super) enum SyncWait {
    /// At once.
    Open,
    /// When the receiver fires, or never if its sender is dropped.
    Until(oneshot::Receiver<()>),
    /// Too many answers are waiting.
    Full,
}

impl SyncWaiters {
    /// Registers a batch before it is written. Returns the sync point that its answers wait for,
    /// and whether reaching it takes a sync.
    pub(super) fn enter(&self, decided: &Decided) -> (SyncPoint, bool) {
        let mut inner = self.0.lock();
        let point = decided.enter(&mut inner.barrier);
        (point, !inner.barrier.is_open(point))
    }

    /// Wakes the waiters up to `point`, which is now durable.
    pub(super) fn synced(&self, point: SyncPoint) {
        let mut inner = self.0.lock();
        inner.barrier.synced(point);
        let Inner {
            barrier, waiting, ..
        } = &mut *inner;
        let released: Vec<_> = waiting
            .extract_if(.., |(point, _)| barrier.is_open(*point))
            .collect();
        drop(inner);
        for (_, sender) in released {
            // The request may have been cancelled.
            let _ = sender.send(());
        }
    }

    /// The wait for an answer about these keys. Call it after the read.
    pub(super) fn wait_for(&self, touched: Vec<KeyHash>) -> SyncWait {
        if touched.is_empty() {
            return SyncWait::Open;
        }
        let mut inner = self.0.lock();
        let point = inner.barrier.rests_on(touched);
        if inner.barrier.is_open(point) {
            return SyncWait::Open;
        }
        if inner.waiting.len() >= WAITING_MAX {
            return SyncWait::Full;
        }
        let (sender, receiver) = oneshot::channel();
        if !inner.closed {
            inner.waiting.push((point, sender));
        }
        SyncWait::Until(receiver)
    }

    /// Fails all present and future waiters, because no further sync will happen.
    pub(super) fn close(&self) {
        let mut inner = self.0.lock();
        inner.closed = true;
        inner.waiting.clear();
    }
}
