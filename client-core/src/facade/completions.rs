//! Results on their way to a thread of another language.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;

/// Results on their way to a thread that must be woken to take them. Waking is what costs, far more
/// than handing over: the thread is woken by the first result only, and takes all that came until
/// it looked. `R` is what holds them, a list or what the other language reads.
pub struct Completions<R> {
    ready: Mutex<Ready<R>>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct Ready<R> {
    results: R,
    /// The taker was woken, and has not taken anything since.
    is_woken: bool,
}

impl<R: Default> Completions<R> {
    /// Results whose taker is woken so. It is called from any thread, holding no lock; where waking
    /// fails there is nobody left to take anything.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            ready: Mutex::default(),
            wake: Arc::new(wake),
        }
    }

    /// Hands over what `add` adds.
    pub fn add(&self, add: impl FnOnce(&mut R)) {
        let mut ready = self.lock();
        add(&mut ready.results);
        self.wake_for(ready);
    }

    /// Leaves what `add` adds to be taken whenever the taker is woken next.
    pub fn put<T>(&self, add: impl FnOnce(&mut R) -> T) -> T {
        add(&mut self.lock().results)
    }

    /// Wakes the taker, unless it was woken and has not taken anything since.
    pub fn wake(&self) {
        self.wake_for(self.lock());
    }

    fn wake_for(&self, mut ready: MutexGuard<'_, Ready<R>>) {
        let was_woken = std::mem::replace(&mut ready.is_woken, true);
        drop(ready);
        if was_woken {
            return;
        }
        match Handle::try_current() {
            // Operations that are over already come first: their results go along.
            Ok(runtime) => {
                let wake = Arc::clone(&self.wake);
                runtime.spawn(async move { wake() });
            }
            Err(_) => (self.wake)(),
        }
    }

    /// Takes all that is there; what comes from now on wakes the taker again. What is `emptied` is
    /// filled next.
    pub fn take(&self, emptied: R) -> R {
        let mut ready = self.lock();
        ready.is_woken = false;
        std::mem::replace(&mut ready.results, emptied)
    }

    /// Nothing tears what is ready, so a poisoned lock is still good.
    fn lock(&self) -> MutexGuard<'_, Ready<R>> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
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
    fn many_results_wake_their_taker_once() {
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
    fn whoever_takes_while_others_add_gets_everything_once() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let completions = Completions::<Vec<_>>::new(move || {
            // The taker has gone once it has all.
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
                receiver.recv().expect("somebody adds still");
                all.extend(completions.take(vec![]));
            }
            all.sort_unstable();
            assert!(all.into_iter().eq(0..4_000));
        });
    }
}
