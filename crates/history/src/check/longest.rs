//! The longest order that a search has found.

/// The longest order that was found, and the required moves that could have been next.
#[derive(Default)]
pub(super) struct Longest {
    pub(super) order: Vec<usize>,
    pub(super) stuck: Vec<usize>,
    /// The length of the prefix that `order` shares with the search's current order. Successive
    /// longest orders differ only in their last few moves, so only those are copied.
    shared: usize,
}

impl Longest {
    /// Whether an order of `length` moves should replace this one.
    pub(super) fn is_exceeded_by(&self, length: usize) -> bool {
        // A recorded dead end always has at least one stuck move.
        let is_recorded = !self.stuck.is_empty();
        !is_recorded || length > self.order.len()
    }

    /// Records the search's current order.
    pub(super) fn record(&mut self, order: &[usize], stuck: Vec<usize>) {
        self.order.truncate(self.shared);
        self.order.extend_from_slice(&order[self.shared..]);
        self.shared = order.len();
        self.stuck = stuck;
    }

    /// Records that the search has backtracked to `length` moves.
    pub(super) fn go_back(&mut self, length: usize) {
        self.shared = self.shared.min(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_order_is_copied_from_where_it_differs() {
        let mut longest = Longest::default();
        assert!(longest.is_exceeded_by(0), "nothing is noted yet");
        longest.record(&[1, 2, 3], vec![4]);
        longest.go_back(2);
        assert!(!longest.is_exceeded_by(3));
        // If these were copied again, the zeros would show.
        longest.record(&[0, 0, 4, 5], vec![3]);
        assert_eq!(longest.order, [1, 2, 4, 5]);
        longest.go_back(3);
        longest.go_back(1);
        longest.go_back(3);
        longest.record(&[1, 6, 7, 8, 9], vec![2]);
        assert_eq!(longest.order, [1, 6, 7, 8, 9]);
    }
}
