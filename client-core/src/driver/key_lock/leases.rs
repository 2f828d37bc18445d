//! One client's queues for distributed locks. The rules are in [`Queue`]; this adds the wake-ups.

use crate::system::Clock;
use annulet_coordinator::strong::lease::busy;
use annulet_coordinator::strong::lease::queue::{Obstacle, Queue, Ticket};
use annulet_coordinator::{Error, Result};
use annulet_protocol::hash::KeyId;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// A lock's hash and key.
type Slot = (KeyId, Bytes);

/// The queues of the locks in use.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    table: Mutex<Table>,
    pending: Pending,
}

/// Marks an acquisition or release as in progress until it is dropped.
pub(crate) type Pending = Arc<()>;

#[derive(Debug, Default)]
struct Table {
    queues: HashMap<Slot, Arc<SharedQueue>>,
    /// The size at which idle queues are next removed. A queue outlives its calls during a yield.
    sweep_at: usize,
}

#[derive(Debug, Default)]
struct SharedQueue {
    queue: Mutex<Queue<Arc<Notify>>>,
    obstacle: watch::Sender<Option<Obstacle>>,
}

/// One call's position in a queue, as a waiter and then as the holder. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Position {
    shared: Arc<SharedQueue>,
    ticket: Ticket,
    wake: Arc<Notify>,
    clock: Clock,
}

impl Leases {
    /// Joins the queue of a lock.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub(crate) fn join(&self, slot: Slot, clock: Clock) -> Result<Position> {
        let mut table = self.table.lock();
        if table.queues.len() >= table.sweep_at {
            let now_ms = clock.boot_ms();
            table
                .queues
                .retain(|_, shared| !shared.queue.lock().is_idle(now_ms));
            let sweep_at = 2 * table.queues.len() + IDLE_KEPT;
            table.queues.shrink_to(sweep_at);
            table.sweep_at = sweep_at;
        }
        let shared = Arc::clone(table.queues.entry(slot).or_default());
        let wake = Arc::default();
        let ticket = shared.queue.lock().join(Arc::clone(&wake))?;
        Ok(Position {
            shared,
            ticket,
            wake,
            clock,
        })
    }

    pub(crate) fn pending(&self) -> Pending {
        Arc::clone(&self.pending)
    }

    /// Whether closing the client should wait for an acquisition or a release.
    pub(crate) fn is_busy(&self) -> bool {
        Arc::strong_count(&self.pending) > 1
    }
}

impl Position {
    pub(crate) fn queue(&self) -> MutexGuard<'_, Queue<Arc<Notify>>> {
        self.shared.queue.lock()
    }

    /// Waits until this call is the first waiter.
    ///
    /// # Errors
    /// After the deadline, the first waiter's [`Obstacle`].
    pub(crate) async fn reach_front(&self, deadline_ms: u64) -> Result<()> {
        if self.queue().is_first(self.ticket) {
            return Ok(());
        }
        tokio::select! {
            biased;
            error = self.expire(deadline_ms) => Err(error),
            () = self.woken() => Ok(()),
        }
    }

    /// Waits until the call ahead has left. Only the first waiter is woken.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Passes the result of an attempt to the waiters behind.
    pub(crate) fn report(&self, error: &Error) {
        let obstacle = Obstacle::new(error, self.clock.boot_ms());
        self.shared.obstacle.send_replace(Some(obstacle));
    }

    pub(crate) fn grant(&self) {
        self.report(&busy());
        if let Some(next) = self.queue().grant(self.ticket) {
            next.notify_one();
        }
    }

    pub(crate) fn leave(&self) {
        if let Some(next) = self.queue().leave(self.ticket) {
            next.notify_one();
        }
    }

    async fn expire(&self, deadline_ms: u64) -> Error {
        let left_ms = deadline_ms.saturating_sub(self.clock.boot_ms());
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
        let mut obstacles = self.shared.obstacle.subscribe();
        loop {
            let latest = obstacles.borrow_and_update().clone();
            if let Some(error) = latest.and_then(|latest| latest.error_at(deadline_ms)) {
                return error;
            }
            // This cannot fail, because `self` keeps the sender alive.
            let _ = obstacles.changed().await;
        }
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The least number of new queues between two sweeps.
const IDLE_KEPT: usize = 64;
