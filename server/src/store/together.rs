//! Reads of many keys that wait for the disk together, not one after the other.
//!
//! RocksDB reads the blocks of a batch in turn. Where few of them are in memory, the write lane,
//! which looks at what each write replaces, would do 2,000 writes a second on a disk that takes
//! half a millisecond, although that disk answers dozens of reads at a time. So while keys take as
//! long as a disk does, a batch is cut into parts with a thread each. Starting one costs less than
//! one such read; where all is in memory none is started.

use crate::clock;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, scope};

/// Keys that take so long have waited for a disk: in memory they take a tenth of it.
const DISK_NS: u64 = 40_000;
/// A part takes so long at least, or its thread would cost more than it saves.
const PART_NS: u64 = 400_000;
/// Most parts of one batch.
const PARTS_MAX: usize = 16;
/// No key is taken to be slower: a machine that stood still says nothing about its disk.
const KEY_NS_MAX: u64 = 4 * PART_NS;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Together {
    /// What a key took of late.
    key_ns: AtomicU64,
}

impl Together {
    /// What `find` gives for these keys, in order. It may be called for several parts of them at
    /// once.
    pub(super) fn read<K: Sync, T: Send>(
        &self,
        keys: &[K],
        find: impl Fn(&[K]) -> Vec<T> + Sync,
    ) -> Vec<T> {
        if keys.len() < 2 {
            return find(keys);
        }
        let (own, others) = keys.split_at(keys.len().div_ceil(self.parts(keys.len())));
        if others.is_empty() {
            return self.timed(own, &find);
        }
        scope(|scope| {
            let begin = |part| {
                let find = &find;
                let thread = Builder::new().name("disk".into());
                (part, thread.spawn_scoped(scope, move || find(part)))
            };
            let begun: Vec<_> = others.chunks(own.len()).map(begin).collect();
            let mut found = self.timed(own, &find);
            for (part, thread) in begun {
                found.extend(match thread {
                    Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                    // Where the system gives no thread, it only takes longer.
                    Err(_) => find(part),
                });
            }
            found
        })
    }

    /// Into how many parts so many keys are cut.
    fn parts(&self, keys: usize) -> usize {
        let key_ns = self.key_ns.load(Ordering::Relaxed);
        let worth = match key_ns < DISK_NS {
            true => 1,
            false => (keys as u64 * key_ns / PART_NS) as usize,
        };
        worth.clamp(1, PARTS_MAX)
    }

    fn timed<K, T>(&self, keys: &[K], find: impl Fn(&[K]) -> Vec<T>) -> Vec<T> {
        let began = clock::now();
        let found = find(keys);
        self.note(clock::since(began).as_nanos() as u64 / keys.len() as u64);
        found
    }

    /// Moves the mean by a quarter of the way, and by no more than doubles it: a thread that had to
    /// wait for a processor once is not to be taken for a slow disk. Two at a time may lose one of
    /// them; it is a mean.
    fn note(&self, key_ns: u64) {
        let mean = self.key_ns.load(Ordering::Relaxed);
        let moved = (3 * mean + key_ns.min(KEY_NS_MAX)) / 4;
        let most = (2 * mean).max(DISK_NS / 4);
        self.key_ns.store(moved.min(most), Ordering::Relaxed);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::sync::{Condvar, Mutex};
    use std::time::Duration;

    /// One whose keys have taken so long for a while.
    fn after(key_ns: u64) -> Together {
        let together = Together::default();
        (0..30).for_each(|_| together.note(key_ns));
        together
    }

    #[test]
    fn keys_on_a_slow_disk_are_all_waited_for_at_once() {
        let keys: Vec<_> = (0..10 * PARTS_MAX).collect();
        let (waiting, more) = (Mutex::new(0), Condvar::new());
        let found = after(500_000).read(&keys, |part| {
            let mut waiting = waiting.lock().unwrap();
            *waiting += 1;
            more.notify_all();
            let patience = Duration::from_secs(5);
            let waited = more.wait_timeout_while(waiting, patience, |now| *now < PARTS_MAX);
            assert!(!waited.unwrap().1.timed_out(), "the others did not come");
            part.to_vec()
        });
        assert_eq!(found, keys);
    }

    #[test]
    fn any_number_of_keys_is_answered_in_order() {
        for count in 0..70 {
            let keys: Vec<_> = (0..count).collect();
            assert_eq!(after(900_000).read(&keys, <[_]>::to_vec), keys);
        }
    }

    #[test]
    fn keys_in_memory_take_no_thread_although_one_read_was_held_up() {
        let together = after(3_000);
        together.note(50_000_000);
        let whose = |part: &[u8]| vec![std::thread::current().id(); part.len()];
        let threads: HashSet<_> = together.read(&[0; 1_024], whose).into_iter().collect();
        assert_eq!(threads, [std::thread::current().id()].into());
    }

    #[test]
    fn threads_end_once_keys_are_in_memory() {
        let together = after(500_000);
        assert_eq!(together.parts(1_024), PARTS_MAX);
        (0..10).for_each(|_| together.note(3_000));
        assert_eq!(together.parts(1_024), 1);
    }
}
