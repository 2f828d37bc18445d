//! What is still to happen, in order.

use super::scenario::Micros;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Things that happen at their time; of those at the same time, the one with the lowest number
/// comes first.
///
/// A run has tens of thousands of them, and hundreds at a time. They stay where they are while
/// their order changes: only what says when they happen is moved.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// When each happens, its number, and its place among the things.
    order: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    things: Vec<Option<T>>,
    /// Places where no thing is.
    free: Vec<usize>,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            order: BinaryHeap::new(),
            things: Vec::new(),
            free: Vec::new(),
        }
    }

    /// Adds something that happens at this time and has this number, which nothing else has.
    pub(crate) fn push(&mut self, (at_us, number): (Micros, u64), thing: T) {
        let place = self.free.pop().unwrap_or(self.things.len());
        match self.things.get_mut(place) {
            Some(free) => *free = Some(thing),
            None => self.things.push(Some(thing)),
        }
        self.order.push(Reverse((at_us, number, place)));
    }

    /// What happens next, with its time and its number.
    pub(crate) fn pop(&mut self) -> Option<((Micros, u64), T)> {
        let Reverse((at_us, number, place)) = self.order.pop()?;
        self.free.push(place);
        let thing = self.things[place].take()?;
        Some(((at_us, number), thing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_due_first_comes_first_and_at_one_time_the_lowest_number() {
        let mut queue = Queue::new();
        for at in [(7, 1), (5, 2), (7, 3), (9, 4)] {
            queue.push(at, at);
        }
        assert_eq!(queue.pop(), Some(((5, 2), (5, 2))));
        queue.push((6, 5), (6, 5));
        for at in [(6, 5), (7, 1), (7, 3), (9, 4)] {
            assert_eq!(queue.pop(), Some((at, at)));
        }
        assert_eq!(queue.pop(), None);
    }
}
