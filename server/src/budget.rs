//! Limits on work in flight: memory, operations and queued bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A non-blocking counting semaphore.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    most: usize,
    /// The parent budget, if this one is from [`Self::for_one`].
    whole: Option<Arc<Budget>>,
}

/// A part of a budget, released when dropped.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    amount: usize,
}

impl Budget {
    pub(crate) fn new(most: usize) -> Arc<Self> {
        let (used, whole) = (AtomicUsize::new(0), None);
        Arc::new(Self { used, most, whole })
    }

    /// A child budget for one consumer, which must leave half as much free as it holds. A lone
    /// consumer gets two thirds, and room remains however many take all that they can.
    pub(crate) fn for_one(self: &Arc<Self>) -> Arc<Self> {
        let (used, whole) = (AtomicUsize::new(0), Some(self.clone()));
        let most = self.most;
        Arc::new(Self { used, most, whole })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes a share, or returns `None` if it does not fit. An unused budget grants any amount, so
    /// that an oversized request does not starve.
    pub(crate) fn take(self: &Arc<Self>, amount: usize) -> Option<Share> {
        let alone = |used: usize| used == 0;
        self.claim(amount, alone).then(|| Share {
            budget: self.clone(),
            amount,
        })
    }

    /// Takes a share even beyond the limit, for work that can no longer be refused.
    pub(crate) fn take_anyway(self: &Arc<Self>, amount: usize) -> Share {
        self.claim(amount, |_| true);
        Share {
            budget: self.clone(),
            amount,
        }
    }

    fn claim(&self, more: usize, exempt: impl Fn(usize) -> bool) -> bool {
        let (all, left) = match self.whole.as_deref() {
            Some(whole) => (whole, self.used().saturating_add(more) / 2),
            None => (self, 0),
        };
        let most = self.most.saturating_sub(left);
        let fits = |used: usize| exempt(used) || used.saturating_add(more) <= most;
        let claim = |used: usize| fits(used).then(|| used.saturating_add(more));
        let claimed = all
            .used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim);
        if claimed.is_ok() && self.whole.is_some() {
            self.used.fetch_add(more, Ordering::Relaxed);
        }
        claimed.is_ok()
    }
}

impl Share {
    /// Enlarges the share. Returns `false`, and changes nothing, if that does not fit.
    pub(crate) fn grow(&mut self, more: usize) -> bool {
        let grown = self.budget.claim(more, |_| false);
        if grown {
            self.amount += more;
        }
        grown
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
        if let Some(whole) = &self.budget.whole {
            whole.used.fetch_sub(self.amount, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_dropped_can_be_taken_again() {
        let budget = Budget::new(10);
        let mut six = budget.take(6).unwrap();
        assert!(budget.take(5).is_none());
        assert!(six.grow(4) && !six.grow(1));
        assert_eq!(budget.used(), 10);
        drop(six);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn what_cannot_be_turned_away_keeps_others_out() {
        let budget = Budget::new(10);
        let six = budget.take(6).unwrap();
        let more = budget.take_anyway(6);
        assert_eq!(budget.used(), 12);
        drop(six);
        assert!(budget.take(5).is_none());
        drop(more);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn what_is_larger_than_the_budget_is_taken_alone() {
        let budget = Budget::new(10);
        let large = budget.take(50).unwrap();
        assert!(budget.take(1).is_none());
        drop(large);
        let small = budget.take(1).unwrap();
        assert!(budget.take(50).is_none());
        drop(small);
    }

    #[test]
    fn who_takes_all_that_it_can_leaves_room_for_others() {
        let budget = Budget::new(90);
        let (one, other) = (budget.for_one(), budget.for_one());
        let mut most = one.take(0).unwrap();
        while most.grow(1) {}
        assert_eq!(budget.used(), 60);
        assert!(one.take(1).is_none(), "nor has it more by another request");
        let next = other.take(20).unwrap();
        assert!(other.take(1).is_none());
        assert!(budget.for_one().take(5).is_some());
        drop(most);
        assert_eq!((one.used(), budget.used()), (0, 20));
        drop(next);
        assert_eq!(budget.used(), 0);
    }
}
