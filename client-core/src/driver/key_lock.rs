//! Per-key locks that serialise one client's operations on a key of a strong bucket.
//!
//! Concurrent Paxos rounds preempt each other, and when two updates read the same value, one must
//! start again. Running them in sequence avoids that wasted work, so they queue inside the client.
//! Different clients still compete through Paxos rounds.
//!
//! The locks affect only performance: rounds and conditions are correct whoever holds a lock.
//! Waiters therefore do not wait long for a stalled holder. They move to a new queue and run
//! alongside it.

pub(crate) mod leases;

use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::KeyId;
use annulet_protocol::sync::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long one holder can block waiters. It is reached only if the replicas are unreachable, or
/// the application abandons an operation.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// How long an update keeps its lock between the read and the commit. The update may have been
/// abandoned, and garbage-collected languages drop it late.
const LOAN_MAX: Duration = Duration::from_millis(20);

/// The lock queues of the keys in use. Keys with the same hash share a queue, which is harmless.
#[derive(Debug, Default)]
pub(crate) struct KeyLocks {
    queues: Mutex<HashMap<KeyId, QueueEntry>>,
    /// The calls that wait for or hold a distributed lock, before they queue here to write.
    pub(crate) leases: leases::Leases,
}

/// A queue, and the number of operations that hold or wait for its lock.
#[derive(Debug, Default)]
struct QueueEntry {
    queue: Arc<Queue>,
    by: usize,
}

#[derive(Debug)]
struct Queue {
    /// One permit, granted in FIFO order. It is closed when a holder stalls, which moves the
    /// waiters to a new queue.
    turn: Arc<Semaphore>,
    /// Counts releases, by which waiters detect a stalled holder.
    ended: AtomicU64,
}

/// The guard of one key's lock. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct KeyLock {
    turns: Arc<KeyLocks>,
    key_id: KeyId,
    queue: Arc<Queue>,
    /// `None` while waiting.
    held: Option<OwnedSemaphorePermit>,
}

/// A lock held while the application computes a new value; see [`KeyLock::lend`].
#[derive(Debug)]
pub(crate) struct Lent(Arc<Mutex<Option<KeyLock>>>);

impl KeyLocks {
    /// Waits for the lock, for at most three quarters of the time left. A holder with too little
    /// time to finish would only make the next waiter late too.
    ///
    /// # Errors
    /// `Timeout`, without an outcome, because the caller may be resolving another write.
    pub(crate) async fn wait(self: &Arc<Self>, key_id: KeyId, left: Duration) -> Result<KeyLock> {
        let turn = tokio::time::timeout(left * 3 / 4, self.next(key_id)).await;
        turn.map_err(|_| timed_out())
    }

    async fn next(self: &Arc<Self>, key_id: KeyId) -> KeyLock {
        loop {
            let mut turn = self.queue_up(key_id);
            turn.held = turn.queue.next().await;
            if turn.held.is_some() {
                return turn;
            }
        }
    }

    fn queue_up(self: &Arc<Self>, key_id: KeyId) -> KeyLock {
        let mut queues = self.queues();
        let wanted = queues.entry(key_id).or_default();
        if wanted.queue.turn.is_closed() {
            *wanted = QueueEntry::default();
        }
        wanted.by += 1;
        KeyLock {
            turns: Arc::clone(self),
            key_id,
            queue: Arc::clone(&wanted.queue),
            held: None,
        }
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<KeyId, QueueEntry>> {
        self.queues.lock()
    }
}

/// The error of a call that has waited too long for its turn.
pub(crate) fn timed_out() -> Error {
    let why = "timed out waiting for this client's other writes of the key: check that its \
               replicas are reachable, and then increase the timeout";
    Error::new(ErrorKind::Timeout, why)
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            turn: Arc::new(Semaphore::new(1)),
            ended: AtomicU64::new(0),
        }
    }
}

impl Queue {
    /// Waits for the permit; `None` if the holder has stalled.
    async fn next(&self) -> Option<OwnedSemaphorePermit> {
        let mut next = std::pin::pin!(Arc::clone(&self.turn).acquire_owned());
        loop {
            let ended = self.ended.load(Ordering::Relaxed);
            match tokio::time::timeout(HOLD_MAX, &mut next).await {
                Ok(turn) => return turn.ok(),
                Err(_) if self.ended.load(Ordering::Relaxed) == ended => {
                    self.turn.close();
                    return None;
                }
                Err(_) => {}
            }
        }
    }
}

impl KeyLock {
    /// Keeps the lock while the application computes a value, for at most [`LOAN_MAX`].
    pub(crate) fn lend(self, runtime: &Handle) -> Lent {
        let lent = Arc::new(Mutex::new(Some(self)));
        let watched = Lent(Arc::clone(&lent));
        runtime.spawn(async move {
            tokio::time::sleep(LOAN_MAX).await;
            drop(watched);
        });
        Lent(lent)
    }
}

impl Lent {
    /// Takes the lock back, unless the loan has expired.
    pub(crate) fn take(&self) -> Option<KeyLock> {
        self.0.lock().take()
    }
}

/// Releases the lock when either the caller's or the timer's handle is dropped.
impl Drop for Lent {
    fn drop(&mut self) {
        drop(self.take());
    }
}

impl Drop for KeyLock {
    fn drop(&mut self) {
        if self.held.take().is_some() {
            self.queue.ended.fetch_add(1, Ordering::Relaxed);
        }
        let mut queues = self.turns.queues();
        if let Entry::Occupied(mut entry) = queues.entry(self.key_id)
            && Arc::ptr_eq(&entry.get().queue, &self.queue)
        {
            entry.get_mut().by -= 1;
            if entry.get().by == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::JoinSet;

    const KEY: KeyId = KeyId(7);

    #[tokio::test]
    async fn waiters_acquire_the_lock_in_arrival_order() {
        let turns = Arc::new(KeyLocks::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for number in 0..32 {
            let turns = Arc::clone(&turns);
            let order = Arc::clone(&order);
            tasks.spawn(async move {
                let turn = turns.next(KEY).await;
                order.lock().push(number);
                tokio::task::yield_now().await;
                order.lock().push(number);
                drop(turn);
            });
        }
        tasks.join_all().await;
        let expected: Vec<_> = (0..32).flat_map(|number| [number; 2]).collect();
        assert_eq!(*order.lock(), expected);
        assert!(turns.queues().is_empty());
    }

    #[tokio::test]
    async fn waiter_times_out_when_too_little_time_remains() {
        let turns = Arc::new(KeyLocks::default());
        let _held = turns.next(KEY).await;
        let left = Duration::from_millis(200);
        let waiting = tokio::time::timeout(left * 9 / 10, turns.wait(KEY, left));
        let waiting = waiting
            .await
            .expect("the waiter should fail before its deadline");
        let late = waiting.expect_err("the lock is held");
        assert_eq!((late.kind(), late.outcome()), (ErrorKind::Timeout, None));
    }

    #[tokio::test]
    async fn keys_lock_independently_and_cancelled_waiters_leave_no_state() {
        let turns = Arc::new(KeyLocks::default());
        let one = turns.next(KEY).await;
        let other = turns.next(KeyId(8)).await;
        let waiting = tokio::spawn({
            let turns = Arc::clone(&turns);
            async move { drop(turns.next(KEY).await) }
        });
        while turns.queues()[&KEY].by < 2 {
            tokio::task::yield_now().await;
        }
        waiting.abort();
        assert!(waiting.await.is_err());
        drop((one, other));
        assert!(turns.queues().is_empty());
    }

    #[tokio::test]
    async fn stalled_holder_is_bypassed_and_waiters_stay_serialized() {
        let turns = Arc::new(KeyLocks::default());
        let stopped = turns.next(KEY).await;
        let together = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..8 {
            let turns = Arc::clone(&turns);
            let together = Arc::clone(&together);
            tasks.spawn(async move {
                let turn = turns.next(KEY).await;
                let others = together.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                together.fetch_sub(1, Ordering::Relaxed);
                drop(turn);
                others
            });
        }
        assert_eq!(
            tasks.join_all().await,
            [0; 8],
            "the waiters ran concurrently"
        );
        assert!(
            turns.queues().is_empty(),
            "the stalled holder is still queued"
        );
        let next = turns.next(KEY).await;
        drop(stopped);
        assert_eq!(turns.queues()[&KEY].by, 1);
        drop(next);
    }

    #[tokio::test]
    async fn lent_lock_is_released_when_it_expires_or_is_dropped() {
        let turns = Arc::new(KeyLocks::default());
        let lent = turns.next(KEY).await.lend(&Handle::current());
        let back = lent.take().expect("the loan expired too early");
        let lent = back.lend(&Handle::current());
        let is_over = || lent.0.lock().is_none();
        while !is_over() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(turns.queues().is_empty());
        drop(turns.next(KEY).await.lend(&Handle::current()));
        assert!(turns.queues().is_empty(), "the dropped loan kept the lock");
    }
}
