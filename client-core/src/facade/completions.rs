//! A completion queue that passes results to a binding's thread.

use annulet_protocol::sync::Mutex;
use std::sync::{Arc, MutexGuard};
use tokio::runtime::Handle;

/// Results for a consumer thread that must be woken to take them. Waking costs far more than the
/// hand-over, so only the first result wakes the thread, which then takes all that have arrived.
/// `R` is the container: a list, or a buffer that the binding reads.
pub struct Completions<R> {
    ready: Mutex<Ready<R>>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct Ready<R> {
    results: R,
    /// The consumer was woken, and has not taken anything since.
    is_woken: bool,
}

impl<R: Default> Completions<R> {
    /// Creates a queue that wakes its consumer with `wake`, which is called from any thread without
    /// a lock held. It can ignore failures, which mean that the consumer is gone.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            ready: Mutex::default(),
            wake: Arc::new(wake),
        }
    }

    /// Adds results with `add`, and wakes the consumer.
    pub fn add(&self, add: impl FnOnce(&mut R)) {
        let mut ready = self.ready.lock();
        add(&mut ready.results);
        self.wake_for(ready);
    }

    /// Adds results with `add`, without waking the consumer.
    pub fn put<T>(&self, add: impl FnOnce(&mut R) -> T) -> T {
        add(&mut self.ready.lock().results)
    }

    /// Wakes the consumer, unless a wake-up is already pending.
    pub fn wake(&self) {
        self.wake_for(self.ready.lock());
    }

    fn wake_for(&self, mut ready: MutexGuard<'_, Ready<R>>) {
        let was_woken = std::mem::replace(&mut ready.is_woken, true);
        drop(ready);
        if was_woken {
            return;
        }
        match Handle::try_current() {
            // Defer the wake-up, so that operations that are about to finish share it.
            Ok(runtime) => {
                let wake = Arc::clone(&self.wake);
                runtime.spawn(async move { wake() });
            }
            Err(_) => (self.wake)(),
        }
    }

    /// Takes all results, and replaces the container with `emptied`. The next result wakes the
    /// consumer again.
    pub fn take(&self, emptied: R) -> R {
        let mut ready = self.ready.lock();
        ready.is_woken = false;
        std::mem::replace(&mut ready.results, emptied)
    }
}

impl<R> std::fmt::Debug for Completions<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Completions").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn many_results_wake_the_consumer_once() {
        let woken = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&woken);
        let completions = Completions::<Vec<_>>::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
        });
        for number in 0..100 {
            completions.add(|ready| ready.push(number));
        }
        assert_eq!(woken.load(Ordering::Relaxed), 1);
        assert!(completions.take(vec![]).into_iter().eq(0..100));
        completions.add(|ready| ready.push(100));
        assert_eq!(woken.load(Ordering::Relaxed), 2);
        assert_eq!(completions.take(vec![]), [100]);
        assert!(completions.take(vec![]).is_empty());
    }

    #[test]
    fn concurrently_added_results_are_taken_exactly_once() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let completions = Completions::<Vec<_>>::new(move || {
            // The consumer stops receiving once it has all results.
            let _ = sender.send(());
        });
        let completions = &completions;
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || {
                    for number in 0..1_000 {
                        completions.add(|ready| ready.push(thread * 1_000 + number));
                    }
                });
            }
            let mut all = Vec::new();
            while all.len() < 4_000 {
                receiver.recv().expect("the channel closed early");
                all.extend(completions.take(vec![]));
            }
            all.sort_unstable();
            assert!(all.into_iter().eq(0..4_000));
        });
    }
}
