//! Limits on work in flight: memory, operations and queued bytes.

use annulet_protocol::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, PoisonError};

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
        let used = AtomicUsize::new(0);
        let whole = None;
        Arc::new(Self { used, most, whole })
    }

    /// A child budget for one consumer, which must leave half as much free as it holds. A lone
    /// consumer gets two thirds, and room remains however many take all that they can.
    pub(crate) fn for_one(self: &Arc<Self>) -> Arc<Self> {
        let used = AtomicUsize::new(0);
        let whole = Some(self.clone());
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
            .try_update(Ordering::Relaxed, Ordering::Relaxed, claim);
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

/// The share of [one consumer](Budget::for_one), which several threads may enlarge.
#[derive(Debug)]
pub(crate) struct Reservation {
    whole: Arc<Budget>,
    share: Mutex<Option<Share>>,
}

impl Reservation {
    pub(crate) fn new(whole: Arc<Budget>) -> Self {
        let share = Mutex::default();
        Self { whole, share }
    }

    /// Returns `false`, and changes nothing, if the amount does not fit.
    pub(crate) fn grow(&self, more: usize) -> bool {
        let mut share = self.share.lock();
        if let Some(share) = share.as_mut() {
            return share.grow(more);
        }
        *share = self.whole.for_one().take(more);
        share.is_some()
    }

    /// Takes all that is reserved.
    pub(crate) fn take(&self) -> Option<Share> {
        self.share.lock().take()
    }
}

/// A blocking limit on bytes, which always admits a minimum number of threads.
#[derive(Debug)]
pub(crate) struct Gate {
    bytes_max: usize,
    threads_min: usize,
    inside: Mutex<Inside>,
    left: Condvar,
}

#[derive(Debug, Default)]
struct Inside {
    bytes: usize,
    threads: usize,
    /// Threads enter in the order of their tickets, so that a large amount does not starve.
    next_ticket: u64,
    admitted: u64,
}

/// Leaves a [`Gate`] when dropped.
pub(crate) struct Entered<'a>(&'a Gate, usize);

impl Gate {
    pub(crate) fn new(bytes_max: usize, threads_min: usize) -> Self {
        Self {
            bytes_max,
            threads_min,
            inside: Mutex::default(),
            left: Condvar::new(),
        }
    }

    pub(crate) fn enter(&self, bytes: usize) -> Entered<'_> {
        let mut inside = self.inside.lock();
        let ticket = inside.next_ticket;
        inside.next_ticket += 1;
        let waits = |inside: &mut Inside| {
            let is_full =
                inside.threads >= self.threads_min && inside.bytes + bytes > self.bytes_max;
            is_full || inside.admitted < ticket
        };
        let mut inside = self
            .left
            .wait_while(inside, waits)
            .unwrap_or_else(PoisonError::into_inner);
        inside.bytes += bytes;
        inside.threads += 1;
        inside.admitted += 1;
        self.wake(&inside);
        Entered(self, bytes)
    }

    fn wake(&self, inside: &Inside) {
        if inside.admitted < inside.next_ticket {
            self.left.notify_all();
        }
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        let mut inside = self.0.inside.lock();
        inside.bytes -= self.1;
        inside.threads -= 1;
        self.0.wake(&inside);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_reservation_returns_to_the_budget() {
        let budget = Budget::new(10);
        let mut six = budget.take(6).unwrap();
        assert!(budget.take(5).is_none());
        assert!(six.grow(4) && !six.grow(1));
        assert_eq!(budget.used(), 10);
        drop(six);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn forced_reservation_counts_against_later_ones() {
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
    fn reservation_larger_than_the_budget_is_granted_only_alone() {
        let budget = Budget::new(10);
        let large = budget.take(50).unwrap();
        assert!(budget.take(1).is_none());
        drop(large);
        let small = budget.take(1).unwrap();
        assert!(budget.take(50).is_none());
        drop(small);
    }

    #[test]
    fn one_consumer_cannot_exhaust_the_budget() {
        let budget = Budget::new(90);
        let one = budget.for_one();
        let other = budget.for_one();
        let mut most = one.take(0).unwrap();
        while most.grow(1) {}
        assert_eq!(budget.used(), 60);
        assert!(
            one.take(1).is_none(),
            "a second request exceeded the consumer's share"
        );
        let next = other.take(20).unwrap();
        assert!(other.take(1).is_none());
        assert!(budget.for_one().take(5).is_some());
        drop(most);
        assert_eq!((one.used(), budget.used()), (0, 20));
        drop(next);
        assert_eq!(budget.used(), 0);
    }
}
