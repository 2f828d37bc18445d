//! Stepwise operations, for languages that cannot pass closures.

use super::client::Owned;
use super::runtime::{begin, go};
use crate::bucket;
pub use crate::bucket::Committed;
use crate::options::Entry;
use crate::scan::{self, ScanPage};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::sync::Mutex as Lock;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use std::sync::Arc;
use tokio::sync::Mutex;

/// A scan, see [`crate::Scan`]. Concurrent calls wait for the same page.
#[derive(Clone, Debug)]
pub struct Scan {
    owned: Arc<Owned<Mutex<Pages>>>,
    /// The page that callers are waiting for. Its fetch is cancelled with the last of them.
    coming: Arc<Lock<Option<WeakShared<Coming>>>>,
}

/// The fetch of a page.
type Coming = BoxFuture<'static, Result<NumberedPage>>;

/// A scan and its latest page.
#[derive(Debug)]
struct Pages {
    scan: scan::Scan,
    last: NumberedPage,
    /// The entries that the scan's limit still allows.
    left: u64,
}

/// A page and its position in its scan.
#[derive(Clone, Debug, Default)]
pub struct NumberedPage {
    /// Counts from 1.
    pub number: u64,
    /// The page; `None` after the last one.
    pub page: Option<Arc<ScanPage>>,
    /// Whether the scan has ended, so that no further call is needed. A page that reaches the
    /// scan's limit is the last, although it may have a cursor.
    pub is_last: bool,
}

impl Scan {
    pub(super) fn new(scan: scan::Scan, limit: Option<u64>) -> Self {
        Self {
            owned: Arc::new(Owned::new(Mutex::new(Pages {
                scan,
                last: NumberedPage::default(),
                left: limit.unwrap_or(u64::MAX),
            }))),
            coming: Arc::default(),
        }
    }

    /// Drops prefetched data. Call it when iteration stops early, because a garbage collector may
    /// keep the scan for a long time. The scan can still be continued.
    pub fn leave(&self) {
        let Ok(owned) = self.owned.get() else {
            return;
        };
        if let Ok(mut pages) = owned.try_lock() {
            pages.scan.forget_ahead();
            return;
        }
        // A fetch is running or was just cancelled, so do this after it.
        let owned = Arc::clone(&self.owned);
        let left = async move {
            owned.get()?.lock().await.scan.forget_ahead();
            Ok(())
        };
        if begin(left, |_| ()).is_ok() {
            go();
        }
    }

    /// The page after number `seen`, see [`crate::Scan::next_page`]. A page is returned until a
    /// caller has seen it, so cancelling a call loses nothing. Concurrent callers get the same
    /// page, and recognise it by its number.
    ///
    /// # Errors
    /// As the linked method.
    pub fn next_page(
        &self,
        seen: u64,
    ) -> impl Future<Output = Result<NumberedPage>> + Send + use<> {
        let scan = self.clone();
        async move {
            // No lock of the parent's is touched in a forked process.
            scan.owned.get()?;
            loop {
                let (page, is_own) = scan.coming(seen);
                let page = page.await;
                // The caller that started the fetch may have seen fewer pages, or had less time
                // left.
                if is_own || page.as_ref().is_ok_and(|page| page.number > seen) {
                    return page;
                }
            }
        }
    }

    /// The shared fetch of the next page, and whether this call started it. Any waiter can drive
    /// it, because the first may be suspended until a later one finishes, as in a signal handler.
    fn coming(&self, seen: u64) -> (Shared<Coming>, bool) {
        let mut coming = self.coming.lock();
        let known = coming.as_ref().and_then(WeakShared::upgrade);
        if let Some(page) = known.filter(|page| page.peek().is_none()) {
            return (page, false);
        }
        let owned = Arc::clone(&self.owned);
        let page = async move {
            let mut pages = owned.get()?.lock().await;
            if pages.last.number <= seen {
                let page = pages.scan.next_page().await?;
                let number = pages.last.number + 1;
                pages.left -= page.as_ref().map_or(0, |page| page.entries.len() as u64);
                let is_last =
                    pages.left == 0 || page.as_ref().is_none_or(|page| page.cursor.is_none());
                pages.last = NumberedPage {
                    number,
                    page: page.map(Arc::new),
                    is_last,
                };
            }
            Ok(pages.last.clone())
        };
        let page = page.boxed().shared();
        *coming = page.downgrade();
        (page, true)
    }
}

/// An update, see [`crate::Update`]. Concurrent calls run one at a time.
#[derive(Clone, Debug)]
pub struct Update {
    owned: Arc<Owned<Mutex<bucket::Update>>>,
}

impl Update {
    pub(super) fn new(update: bucket::Update) -> Self {
        Self {
            owned: Arc::new(Owned::new(Mutex::new(update))),
        }
    }

    /// See [`crate::Update::value`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn value(&self) -> impl Future<Output = Result<Option<Entry>>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        async move { owned.get()?.lock().await.value().await }
    }

    /// See [`crate::Update::commit`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn commit(
        &self,
        value: Option<Bytes>,
    ) -> impl Future<Output = Result<Committed>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        async move { owned.get()?.lock().await.commit(value).await }
    }
}

/// Siblings to be merged, see [`crate::Merging`].
#[derive(Debug)]
pub struct Merging {
    merging: Lock<Option<bucket::Merging>>,
}

impl Merging {
    pub(super) fn new(merging: bucket::Merging) -> Self {
        Self {
            merging: Lock::new(Some(merging)),
        }
    }

    /// See [`crate::Merging::unmerged`]; `None` as well once it is finished.
    pub fn unmerged(&self) -> Option<Vec<Bytes>> {
        let merging = self.merging.lock();
        merging.as_ref().and_then(bucket::Merging::unmerged)
    }

    /// See [`crate::Merging::finish`].
    ///
    /// # Errors
    /// `InvalidInput` if it was already finished. Also if there are unmerged siblings and `merged`
    /// is `None`, because one sibling would then replace all.
    pub fn finish(&self, merged: Option<Bytes>) -> Result<Option<Entry>> {
        let mut merging = self.merging.lock();
        let stands = merging
            .as_ref()
            .is_some_and(|found| found.unmerged().is_some());
        if stands && merged.is_none() {
            let why = "the merge returned no value: return one value that replaces the siblings";
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        match merging.take() {
            Some(merging) => Ok(merging.finish(merged)),
            None => Err(Error::new(
                ErrorKind::InvalidInput,
                "these siblings were already merged: read the key again",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::runtime::wait;
    use super::*;
    use crate::testing::Silent;
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Waits until other threads make the condition true.
    fn until(is_so: impl Fn() -> bool) {
        let looked = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let in_time = async { Ok(tokio::time::timeout(TIMEOUT, looked).await.is_ok()) };
        assert_eq!(wait(in_time, || true), Some(Ok(true)));
    }

    #[test]
    fn next_page_does_not_deadlock_on_a_suspended_earlier_call() {
        let silent = wait(async { Ok(Silent::new().await) }, || true);
        let silent = silent.expect("not interrupted").expect("a client");
        let options = scan::ScanOptions {
            timeout: Some(Duration::from_millis(200)),
            ..scan::ScanOptions::default()
        };
        let scan = Scan::new(silent.bucket().scan(options).expect("valid options"), None);
        let both = async {
            let mut first = std::pin::pin!(scan.next_page(0));
            assert!(first.as_mut().now_or_never().is_none());
            // The first call is not polled in the meantime.
            let second = tokio::time::timeout(TIMEOUT, scan.next_page(0)).await;
            Ok(second.is_ok())
        };
        assert_eq!(wait(both, || true), Some(Ok(true)));
    }

    #[test]
    fn scan_abandoned_mid_page_drops_its_prefetch() {
        let silent = wait(async { Ok(Silent::new().await) }, || true);
        let silent = silent.expect("not interrupted").expect("a client");
        let scan = silent.bucket().scan(scan::ScanOptions::default());
        let scan = Scan::new(scan.expect("valid options"), None);
        let pages = scan.owned.get().expect("owned by this process");
        let page = begin(scan.next_page(0), |_| ()).expect("failed to start");
        go();
        until(|| pages.try_lock().is_err());
        scan.leave();
        page.cancel();
        until(|| pages.try_lock().is_ok_and(|pages| !pages.scan.is_ahead()));
    }
}
