//! The memory for values in transit. It is reserved before a value arrives, from either side.

mod pipeline;

pub(crate) use self::pipeline::{Pipeline, Pipelined};
use annulet::{Error, ErrorKind, Result};
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::timeout;

/// The connection limit bounds values up to this size, so they never wait behind large ones.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 64 << 10;

/// Waiters are not served in order: a reservation that fits passes a larger one that does not.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Account>);

#[derive(Default)]
struct Account {
    limit: usize,
    used: AtomicUsize,
    refusals: Counter,
    /// Notified when an attached value has been sent or dropped.
    delivered: Notify,
    released: Notify,
}

impl Budget {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self(Arc::new(Account {
            limit: limit_bytes.max(1),
            ..Account::default()
        }))
    }

    pub(crate) fn empty(&self) -> Reservation {
        Reservation {
            account: Arc::clone(&self.0),
            bytes: 0,
            is_in_use: false,
        }
    }

    /// Waits for memory. A value that is larger than the whole budget takes all of it.
    pub(crate) async fn reserve(&self, bytes: usize, wait: Duration) -> Result<Reservation> {
        let mut reservation = self.empty();
        let grown = timeout(wait, pipeline::grow(&mut reservation, bytes)).await;
        grown.map(|()| reservation).map_err(|_| self.refuse())
    }

    /// Like [`Self::reserve`], but gives up early if no value is delivered for `stall`. A burst
    /// then drains, while requests behind slow callers do not pile up.
    pub(crate) async fn reserve_unless_stalled(
        &self,
        bytes: usize,
        wait: Duration,
        stall: Duration,
    ) -> Result<Reservation> {
        let stalled = async { while timeout(stall, self.0.delivered.notified()).await.is_ok() {} };
        tokio::select! {
            biased;
            reserved = self.reserve(bytes, wait) => reserved,
            () = stalled => Err(self.refuse()),
        }
    }

    /// Counts a request that has waited too long for memory, and returns its error.
    pub(crate) fn refuse(&self) -> Error {
        self.0.refusals.inc();
        let why = "the gateway's memory for large values is in use: retry later, or raise \
                   --body-memory";
        Error::new(ErrorKind::Overloaded, why)
    }

    /// Completes at the first release of memory after this call.
    pub(crate) fn released(&self) -> Notified<'_> {
        self.0.released.notified()
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.0.limit
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    pub(crate) fn refusals(&self) -> &Counter {
        &self.0.refusals
    }
}

/// A part of the budget, which is released when this is dropped.
pub(crate) struct Reservation {
    account: Arc<Account>,
    bytes: usize,
    /// Whether it covers data that has arrived, so that its release is a delivery.
    is_in_use: bool,
}

impl Reservation {
    /// Grows to `bytes`, for a value that may reach `final_bytes_max`. It waits until that final
    /// size would fit. The value that grew last can therefore always be completed, and growing
    /// values cannot deadlock.
    pub(crate) async fn grow(&mut self, bytes: usize, final_bytes_max: usize) {
        while !self.try_grow(bytes, final_bytes_max) {
            let account = Arc::clone(&self.account);
            // Created before another attempt, so that no release is missed.
            let released = account.released.notified();
            if !self.try_grow(bytes, final_bytes_max) {
                released.await;
            }
        }
    }

    /// Like [`Self::grow`], but returns `false` instead of waiting.
    pub(crate) fn try_grow(&mut self, bytes: usize, final_bytes_max: usize) -> bool {
        let account = &self.account;
        let held = self.bytes;
        let wanted = self.charge(bytes);
        if wanted <= held {
            return true;
        }
        let others_max = account.limit - self.charge(final_bytes_max.max(bytes));
        let take = |used: usize| (used - held <= others_max).then(|| used - held + wanted);
        if account.used.try_update(SeqCst, SeqCst, take).is_err() {
            return false;
        }
        self.bytes = wanted;
        true
    }

    /// Grows a reply that is built from values in memory, overdrawing the budget by at most a
    /// quarter. Reads cannot reserve that part, so they never block the replies that free memory.
    pub(crate) fn try_overdraw(&mut self, bytes: usize) -> bool {
        let limit = self.account.limit;
        let more = self.charge(bytes).saturating_sub(self.bytes);
        let take =
            |used: usize| ((used + more).saturating_sub(limit) <= limit / 4).then_some(used + more);
        if more > 0 && self.account.used.try_update(SeqCst, SeqCst, take).is_err() {
            return false;
        }
        self.bytes += more;
        self.resize(bytes);
        true
    }

    /// Waits until [`Self::try_overdraw`] succeeds.
    pub(crate) async fn overdraw(&mut self, bytes: usize) {
        let account = Arc::clone(&self.account);
        loop {
            let released = account.released.notified();
            if self.try_overdraw(bytes) {
                return;
            }
            released.await;
        }
    }

    /// Releases all but the charge for `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        if self.charge(bytes) < self.bytes {
            self.set(self.charge(bytes));
        }
    }

    /// Charges the size of `value` until its last clone is dropped. The value is in memory already,
    /// so this overdraws the budget if an encoding has made it longer than the reservation.
    pub(crate) fn attach(mut self, value: Bytes) -> Bytes {
        self.resize(value.len());
        if self.bytes == 0 {
            // A slice could keep a much larger reply in memory.
            return Bytes::copy_from_slice(&value);
        }
        Bytes::from_owner(Charged {
            value,
            _reservation: self,
        })
    }

    /// Charges for data that is in memory already, even if that overdraws the budget.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.is_in_use = true;
        self.set(self.charge(bytes));
    }

    fn charge(&self, bytes: usize) -> usize {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return 0;
        }
        bytes.min(self.account.limit)
    }

    fn set(&mut self, bytes: usize) {
        let held = std::mem::replace(&mut self.bytes, bytes);
        if bytes < held {
            self.account.used.fetch_sub(held - bytes, SeqCst);
            self.account.released.notify_waiters();
        } else if bytes > held {
            self.account.used.fetch_add(bytes - held, SeqCst);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.is_in_use && self.bytes > 0 {
            self.account.delivered.notify_waiters();
        }
        self.set(0);
    }
}

struct Charged {
    value: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::{FutureExt, join_all};
    use std::pin::pin;

    const MIB: usize = 1 << 20;
    const STALL: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn a_value_is_charged_by_its_size_until_it_is_dropped() {
        let budget = Budget::new(4 * MIB);
        let reserve = |bytes| budget.reserve(bytes, Duration::ZERO);
        let everything = reserve(16 * MIB).await.unwrap();
        assert!(reserve(UNCOUNTED_BYTES_MAX).await.is_ok());
        assert!(reserve(UNCOUNTED_BYTES_MAX + 1).await.is_err());
        let rest = everything.attach(vec![0; MIB].into()).slice(1..);
        assert_eq!((budget.used_bytes(), budget.refusals().get()), (MIB, 1));
        drop(rest);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn a_reservation_keeps_waiting_only_while_values_are_delivered() {
        let budget = Budget::new(2 * MIB);
        let wait = Duration::from_mins(10);
        let _stuck = budget.reserve(MIB, wait).await.unwrap();
        let mut waiting = pin!(budget.reserve_unless_stalled(2 * MIB, wait, STALL));
        for _ in 0..3 {
            assert!(waiting.as_mut().now_or_never().is_none());
            let memory = budget.reserve(MIB, wait).await.unwrap();
            drop(memory.attach(vec![0; MIB].into()));
            tokio::time::sleep(STALL).await;
        }
        assert!(timeout(wait / 10, waiting).await.unwrap().is_err());
    }

    #[tokio::test]
    async fn growing_values_stay_within_the_budget_and_all_finish() {
        let budget = &Budget::new(8 * MIB);
        let upload = |_| async move {
            let mut memory = budget.reserve(0, Duration::ZERO).await.unwrap();
            for size in 1..=4 {
                memory.grow(size * MIB, 4 * MIB).await;
                assert!(budget.used_bytes() <= 8 * MIB);
                tokio::task::yield_now().await;
            }
        };
        let all = join_all((0..20).map(upload));
        let finished = timeout(Duration::from_mins(1), all).await;
        assert!(finished.is_ok(), "deadlock");
        assert_eq!(budget.used_bytes(), 0);
    }
}
