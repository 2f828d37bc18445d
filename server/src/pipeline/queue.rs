//! The bounded queue between network threads and a stage's threads.
//!
//! An idle thread sleeps at once. Library channels first spin and yield, which costs a lone request
//! four system calls, and on a busy machine whole time slices.

use super::lock;
use crate::clock;
use std::collections::VecDeque;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

/// The sending end. Dropping it closes the queue.
pub(super) struct Queue<J>(Arc<Jobs<J>>);

/// The receiving end, which the threads of a stage share.
pub(super) struct Jobs<J> {
    state: Mutex<State<J>>,
    changed: Condvar,
    jobs_max: usize,
}

struct State<J> {
    jobs: VecDeque<J>,
    /// The threads that wait, including those that were woken but have not run yet.
    idle: usize,
    is_closed: bool,
}

impl<J> Queue<J> {
    /// A job has at least one operation, so the stage's operation budget refuses work before
    /// `jobs_max` does.
    pub(super) fn new(jobs_max: usize) -> (Self, Arc<Jobs<J>>) {
        let jobs = Arc::new(Jobs {
            state: Mutex::new(State {
                jobs: VecDeque::new(),
                idle: 0,
                is_closed: false,
            }),
            changed: Condvar::new(),
            jobs_max,
        });
        (Self(Arc::clone(&jobs)), jobs)
    }

    /// Queues a job, or returns `false` if the queue is closed or full.
    pub(super) fn send(&self, job: J) -> bool {
        let mut state = lock(&self.0.state);
        if state.is_closed || state.jobs.len() >= self.0.jobs_max {
            return false;
        }
        // Each job that is already queued has woken one of the idle threads.
        let wakes = state.idle > state.jobs.len();
        state.jobs.push_back(job);
        // The woken thread may preempt this one, and must find the lock free.
        drop(state);
        if wakes {
            self.0.changed.notify_one();
        }
        true
    }

    /// The number of jobs that no thread has taken yet.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        lock(&self.0.state).jobs.len()
    }

    /// Lets the threads exit after the queued jobs.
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
    pub(super) fn try_take(&self) -> Option<J> {
        lock(&self.state).jobs.pop_front()
    }

    /// Waits for a job, until the deadline passes or the queue is closed and empty.
    pub(super) fn take(&self, deadline: Option<Instant>) -> Result<J, RecvTimeoutError> {
        let mut state = lock(&self.state);
        loop {
            if let Some(job) = state.jobs.pop_front() {
                return Ok(job);
            }
            if state.is_closed {
                return Err(RecvTimeoutError::Disconnected);
            }
            let left = deadline.map(|at| at.saturating_duration_since(clock::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(RecvTimeoutError::Timeout);
            }
            state.idle += 1;
            state = if let Some(left) = left {
                let woken = self.changed.wait_timeout(state, left);
                woken.unwrap_or_else(PoisonError::into_inner).0
            } else {
                let woken = self.changed.wait(state);
                woken.unwrap_or_else(PoisonError::into_inner)
            };
            state.idle -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Barrier, mpsc};
    use std::time::Duration;

    #[test]
    fn a_full_or_closed_queue_refuses_new_jobs_and_keeps_the_others() {
        let (queue, jobs) = Queue::new(2);
        assert_eq!([1, 2, 3].map(|job| queue.send(job)), [true, true, false]);
        assert_eq!(jobs.try_take(), Some(1));
        queue.close();
        assert!(!queue.send(4));
        assert_eq!(jobs.take(None), Ok(2));
        assert_eq!(jobs.take(None), Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn only_an_empty_queue_times_out() {
        let (queue, jobs) = Queue::new(1);
        let deadline = clock::now() + Duration::from_millis(2);
        assert_eq!(jobs.take(Some(deadline)), Err(RecvTimeoutError::Timeout));
        assert!(clock::now() >= deadline);
        queue.send(1);
        assert_eq!(jobs.take(Some(deadline)), Ok(1));
    }

    #[test]
    fn no_job_waits_while_a_thread_is_idle() {
        const THREADS: usize = 4;
        let (queue, jobs) = Queue::<Arc<Barrier>>::new(THREADS);
        let (done, finished) = mpsc::channel();
        let threads = [(); THREADS].map(|()| {
            let jobs = Arc::clone(&jobs);
            let done = done.clone();
            std::thread::spawn(move || {
                while let Ok(barrier) = jobs.take(None) {
                    if barrier.wait().is_leader() {
                        done.send(()).unwrap();
                    }
                }
            })
        });
        for count in (1..=THREADS).cycle().take(200) {
            // These jobs finish only if each has a thread.
            let barrier = Arc::new(Barrier::new(count));
            assert!((0..count).all(|_| queue.send(Arc::clone(&barrier))));
            finished.recv_timeout(Duration::from_secs(20)).unwrap();
        }
        drop(queue);
        for thread in threads {
            thread.join().unwrap();
        }
    }
}
