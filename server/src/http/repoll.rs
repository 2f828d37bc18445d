//! Polls a future again at once if it has woken itself.
//!
//! A connection wakes itself for every response. Tokio would requeue its task and wake a second
//! worker thread, which costs a system call and two context switches for each request.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// The most polls in a row, after which other tasks have their turn.
const POLLS_MAX: usize = 3;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake();
        }
    }
}

pub(super) async fn repolling<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(Arc::clone(&signal));
    poll_fn(|context| {
        signal.task.register(context.waker());
        for _ in 0..POLLS_MAX {
            signal.state.swap(POLLING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if signal.state.swap(IDLE, Ordering::AcqRel) & WOKEN == 0 || polled.is_ready() {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_task_is_woken_only_from_outside_or_after_too_many_polls() {
        for (self_wakes, expected) in [(POLLS_MAX - 1, 0), (POLLS_MAX, 1)] {
            let wakers = std::sync::Mutex::new(Vec::new());
            let wakes = Arc::new(Wakes::default());
            let future = pin!(repolling(poll_fn(|context| {
                let mut wakers = wakers.lock().unwrap();
                wakers.push(context.waker().clone());
                if wakers.len() <= self_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            })));
            let task = Waker::from(Arc::clone(&wakes));
            assert!(future.poll(&mut Context::from_waker(&task)).is_pending());
            assert_eq!(wakers.lock().unwrap().len(), POLLS_MAX);
            assert_eq!(wakes.0.load(Ordering::Relaxed), expected);
            wakers.lock().unwrap()[0].wake_by_ref();
            assert_eq!(wakes.0.load(Ordering::Relaxed), expected + 1);
        }
    }
}
