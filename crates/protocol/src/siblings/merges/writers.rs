//! Writer ids for counters. One writer's increments must be sequential, but the tasks of a process
//! update a key without coordinating.

use super::{Counter, MergeError, WRITERS_MAX, no_more};
use crate::ids::Incarnation;
use crate::siblings::merges::Merge;
use std::collections::BTreeSet;

/// Most writers whose latest increment is remembered. A forgotten writer is never used again: the
/// next increment takes a new one, so no count is lost.
const KNOWN_MAX: usize = 1 << 20;

/// Assigns writer ids, so that the tasks of one process can update a [`Counter`] concurrently.
///
/// A writer is reused only if the counter contains its latest increment. After a concurrent
/// increment, a failed write or a stale read, a new writer takes another of the counter's 256
/// slots.
///
/// ```
/// # use annulet_protocol::{ids::Incarnation, siblings::merges::{Counter, Writers}};
/// // Drawn once by each process.
/// let mut writers = Writers::new(Incarnation([7; 16]));
/// let mut likes = Counter::default();
/// writers.add(&mut likes, 2)?;
/// writers.add(&mut likes, -1)?;
/// assert_eq!(likes.total(), 1);
/// # Ok::<(), annulet_protocol::siblings::merges::MergeError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Writers {
    /// The prefix of this process's writer ids.
    own: [u8; 8],
    /// The number of increments on all counters, which gives each a unique sequence number.
    counts: u64,
    /// The sequence number of each writer's latest increment. Building on an earlier one, as a
    /// stale read shows it, would lose the later increments.
    last: BTreeSet<u64>,
}

impl Writers {
    /// Creates the writers of a process. `process` must be random, and used by no other instance.
    pub fn new(process: Incarnation) -> Self {
        let [own @ .., _, _, _, _, _, _, _, _] = process.0;
        Self {
            own,
            counts: 0,
            last: BTreeSet::new(),
        }
    }

    /// Adds `amount` to a counter that was read, under a writer that no other task is using.
    ///
    /// # Errors
    /// If a new writer is needed and the counter already has 256. It is then unchanged.
    pub fn add(&mut self, counter: &mut Counter, amount: i64) -> Result<(), MergeError> {
        let free = counter.0.iter().find(|(writer, (sequence, _))| {
            writer.0.starts_with(&self.own) && self.last.contains(sequence)
        });
        let free = free.map(|(writer, counted)| (*writer, *counted));
        if free.is_none() {
            no_more(Merge::Counter, "writers", counter.0.len() + 1, WRITERS_MAX)?;
        }
        self.counts += 1;
        let (writer, sum) = match free {
            Some((writer, (sequence, sum))) => {
                self.last.remove(&sequence);
                (writer, sum)
            }
            None => (self.new_writer(), 0),
        };
        let counted = (self.counts, sum.saturating_add(amount));
        counter.0.insert(writer, counted);
        self.last.insert(self.counts);
        if self.last.len() > KNOWN_MAX {
            self.last.pop_first();
        }
        Ok(())
    }

    /// A new writer id: the prefix, then the sequence number of its first increment.
    fn new_writer(&self) -> Incarnation {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.own);
        id[8..].copy_from_slice(&self.counts.to_be_bytes());
        Incarnation(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(counters: &[&Counter]) -> Counter {
        let mut merged = Counter::default();
        counters.iter().for_each(|counter| merged.take(counter));
        merged
    }

    fn added(writers: &mut Writers, seen: &Counter, amount: i64) -> Counter {
        let mut counter = seen.clone();
        writers.add(&mut counter, amount).unwrap();
        counter
    }

    #[test]
    fn concurrent_tasks_lose_no_increments() {
        let mut writers = Writers::new(Incarnation([1; 16]));
        let mut seen = Counter::default();
        for round in 1..=20 {
            let all: Vec<_> = (0..5).map(|_| added(&mut writers, &seen, 1)).collect();
            seen = merged(&all.iter().collect::<Vec<_>>());
            assert_eq!(seen.total(), 5 * round);
        }
        assert_eq!(seen.0.len(), 5, "expected one writer per concurrent task");
    }

    #[test]
    fn increment_of_unknown_outcome_counts_fully_or_not_at_all() {
        let mut writers = Writers::new(Incarnation([1; 16]));
        let seen = added(&mut writers, &Counter::default(), 10);
        let lost = added(&mut writers, &seen, 5);
        let next = added(&mut writers, &seen, 1);
        assert_eq!(next.total(), 11);
        assert_eq!(merged(&[&next, &lost]).total(), 16);
    }

    #[test]
    fn each_sequential_process_uses_one_writer_slot() {
        let mut processes = [1, 2].map(|number| Writers::new(Incarnation([number; 16])));
        let mut seen = Counter::default();
        for _ in 0..3 {
            let [first, second] = &mut processes;
            let both = [added(first, &seen, 2), added(second, &seen, 3)];
            seen = merged(&[&both[0], &both[1]]);
        }
        assert_eq!((seen.total(), seen.0.len()), (15, 2));
    }

    #[test]
    fn increment_after_a_stale_read_loses_no_earlier_increment() {
        let mut writers = Writers::new(Incarnation([1; 16]));
        let stale = added(&mut writers, &Counter::default(), 50);
        let newest = added(&mut writers, &stale, 7);
        let mut elsewhere = Counter::default();
        for _ in 0..100_000 {
            writers.add(&mut elsewhere, 1).unwrap();
        }
        assert_eq!(elsewhere.0.len(), 1);
        let next = added(&mut writers, &stale, 1);
        assert_eq!(merged(&[&newest, &next]).total(), 58);
    }

    #[test]
    fn evicted_writer_is_not_reused_and_keeps_its_count() {
        let mut writers = Writers::new(Incarnation([1; 16]));
        let first = added(&mut writers, &Counter::default(), 5);
        for _ in 0..KNOWN_MAX {
            writers.add(&mut Counter::default(), 1).unwrap();
        }
        assert_eq!(writers.last.len(), KNOWN_MAX);
        let next = added(&mut writers, &first, 1);
        assert_eq!((next.total(), next.0.len()), (6, 2));
    }

    #[test]
    fn one_writer_too_many_is_refused() {
        let mut writers = Writers::new(Incarnation([1; 16]));
        let all = (0..WRITERS_MAX).map(|_| added(&mut writers, &Counter::default(), 1));
        let all: Vec<_> = all.collect();
        let mut full = merged(&all.iter().collect::<Vec<_>>());
        let before = full.clone();
        let mut others = Writers::new(Incarnation([2; 16]));
        assert!(others.add(&mut full, 1).is_err());
        assert_eq!(full, before);
        writers.add(&mut full, 1).unwrap();
        assert_eq!(full.total(), WRITERS_MAX as i64 + 1);
    }
}
