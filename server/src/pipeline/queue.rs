//! The queue between network threads and a write shard's thread.
//!
//! An idle thread sleeps at once. Library channels first spin and yield, which costs a lone request
//! four system calls, and on a busy machine whole time slices.

use super::lock;
use crate::clock;
use annulet_protocol::sync::Mutex;
use annulet_replica::fair::{FairQueue, Flow, Size};
use std::sync::{Arc, Condvar, PoisonError};
use std::time::Instant;

/// The sending end. Dropping it closes the queue. Admission bounds its length.
pub(super) struct Queue<J>(Arc<Jobs<J>>);

/// The receiving end, for one thread.
pub(super) struct Jobs<J> {
    state: Mutex<QueueState<J>>,
    changed: Condvar,
}

struct QueueState<J> {
    jobs: FairQueue<J>,
    /// Whether the thread waits, and has not been woken.
    is_idle: bool,
    is_closed: bool,
}

impl<J> Queue<J> {
    pub(super) fn new() -> (Self, Arc<Jobs<J>>) {
        let jobs = Arc::new(Jobs {
            state: Mutex::new(QueueState {
                jobs: FairQueue::default(),
                is_idle: false,
                is_closed: false,
            }),
            changed: Condvar::new(),
        });
        (Self(Arc::clone(&jobs)), jobs)
    }

    /// Queues a job, or returns `false` if the queue is closed.
    pub(super) fn send(&self, flow: Flow, size: Size, job: J) -> bool {
        let mut state = lock(&self.0.state);
        if state.is_closed {
            return false;
        }
        let wakes = std::mem::take(&mut state.is_idle);
        state.jobs.push(flow, size, job);
        // The woken thread may preempt this one, and must find the lock free.
        drop(state);
        if wakes {
            self.0.changed.notify_one();
        }
        true
    }

    /// The number of jobs that the thread has not taken yet.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        lock(&self.0.state).jobs.len()
    }

    /// Lets the thread exit after the queued jobs.
    pub(super) fn close(&self) {
        lock(&self.0.state).is_closed = true;
        self.0.changed.notify_all();
    }
}

impl<J> Drop for Queue<J> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<J> Jobs<J> {
    /// Waits for a job or the deadline, and then lets `take` choose. `None`: the queue is closed
    /// and empty.
    pub(super) fn take<T>(
        &self,
        deadline: Option<Instant>,
        take: impl FnOnce(&mut FairQueue<J>) -> T,
    ) -> Option<T> {
        let mut state = lock(&self.state);
        while state.jobs.is_empty() {
            if state.is_closed {
                return None;
            }
            let left = deadline.map(|at| at.saturating_duration_since(clock::now()));
            if left.is_some_and(|left| left.is_zero()) {
                break;
            }
            state.is_idle = true;
            state = if let Some(left) = left {
                let woken = self.changed.wait_timeout(state, left);
                woken.unwrap_or_else(PoisonError::into_inner).0
            } else {
                let woken = self.changed.wait(state);
                woken.unwrap_or_else(PoisonError::into_inner)
            };
            state.is_idle = false;
        }
        Some(take(&mut state.jobs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_closed_queue_refuses_new_jobs_and_keeps_the_others() {
        let (queue, jobs) = Queue::new();
        assert!(queue.send(Flow::Bulk, Size::default(), 1));
        queue.close();
        assert!(!queue.send(Flow::Bulk, Size::default(), 2));
        assert_eq!(jobs.take(None, FairQueue::pop), Some(Some(1)));
        assert_eq!(jobs.take(None, FairQueue::pop), None);
    }

    #[test]
    fn only_an_empty_queue_times_out() {
        let (queue, jobs) = Queue::new();
        let deadline = clock::now() + Duration::from_millis(2);
        assert_eq!(jobs.take(Some(deadline), FairQueue::pop), Some(None));
        assert!(clock::now() >= deadline);
        queue.send(Flow::Bulk, Size::default(), 1);
        assert_eq!(jobs.take(Some(deadline), FairQueue::pop), Some(Some(1)));
    }
}
