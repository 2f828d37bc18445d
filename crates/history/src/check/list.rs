//! A linked list of the calls and returns of unplaced operations, in time order.
//!
//! Entries are restored in the reverse order of their removal, as in Knuth's dancing links.

use crate::register::Move;

/// An entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The call of this move.
    Call(usize),
    /// The return of this move.
    Return(usize),
    /// The end of the list.
    End,
}

/// Calls and returns of required moves.
pub(super) struct Calls {
    /// The event at each node. Node 0 is the sentinel.
    events: Vec<Event>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The nodes of each move's call and return, or the sentinel for optional moves.
    nodes: Vec<(usize, usize)>,
}

impl Calls {
    /// Lists all required moves. Calls sort before returns with the same time, so that operations
    /// whose intervals only touch count as concurrent.
    pub(super) fn of(moves: &[Move]) -> Self {
        let mut timed = Vec::new();
        for (index, a_move) in moves.iter().enumerate().filter(|(_, m)| m.is_required) {
            timed.push((a_move.start_ns, false, Event::Call(index)));
            timed.push((a_move.end_ns, true, Event::Return(index)));
        }
        timed.sort_by_key(|(at_ns, is_return, _)| (*at_ns, *is_return));
        let events = timed.into_iter().map(|(_, _, event)| event);
        let events: Vec<Event> = [Event::End].into_iter().chain(events).collect();
        let mut nodes = vec![(END, END); moves.len()];
        for (node, event) in events.iter().enumerate() {
            match *event {
                Event::Call(index) => nodes[index].0 = node,
                Event::Return(index) => nodes[index].1 = node,
                Event::End => {}
            }
        }
        let count = events.len();
        Self {
            events,
            next: (0..count).map(|node| (node + 1) % count).collect(),
            previous: (0..count).map(|node| (node + count - 1) % count).collect(),
            nodes,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next[END] == END
    }

    /// The first event.
    pub(super) fn first(&self) -> Event {
        self.events[self.next[END]]
    }

    /// The event after a move's call, even if that call was just removed.
    pub(super) fn after(&self, called: usize) -> Event {
        self.events[self.next[self.nodes[called].0]]
    }

    /// Removes a move's call and return.
    pub(super) fn take_out(&mut self, index: usize) {
        // Unlink the return first, so that the call's `next` points to a node that stays.
        let (call, ret) = self.nodes[index];
        for node in [ret, call] {
            self.next[self.previous[node]] = self.next[node];
            self.previous[self.next[node]] = self.previous[node];
        }
    }

    /// Restores the move that was removed last.
    pub(super) fn put_back(&mut self, index: usize) {
        let (call, ret) = self.nodes[index];
        for node in [call, ret] {
            self.next[self.previous[node]] = node;
            self.previous[self.next[node]] = node;
        }
    }
}

const END: usize = 0;
