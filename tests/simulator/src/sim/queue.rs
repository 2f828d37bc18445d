//! The queue of scheduled events.

use super::scenario::Micros;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Events ordered by time, and by number within the same time.
///
/// A run has tens of thousands of events, and hundreds at a time. The heap reorders only their
/// small keys, so the events themselves never move.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// The time, number and slot in `things` of each event.
    order: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    things: Vec<Option<T>>,
    /// Empty slots in `things`.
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

    /// Schedules an event at this time. Its number must be unique.
    pub(crate) fn push(&mut self, at: (Micros, u64), thing: T) {
        let (at_us, number) = at;
        let place = self.free.pop().unwrap_or(self.things.len());
        match self.things.get_mut(place) {
            Some(free) => *free = Some(thing),
            None => self.things.push(Some(thing)),
        }
        self.order.push(Reverse((at_us, number, place)));
    }

    /// Removes the next event, and returns it with its time and number.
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
    fn events_pop_in_order_of_time_then_number() {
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
