//! Operations in steps, for languages that pass no functions.

use super::client::Owned;
use super::runtime::{begin, go};
use crate::bucket;
pub use crate::bucket::Committed;
use crate::options::Entry;
use crate::scan::{self, ScanPage};
use annulet_coordinator::{Error, ErrorKind, Result};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use std::sync::{Arc, Mutex as Lock, PoisonError};
use tokio::sync::Mutex;

/// A scan, see [`crate::Scan`]. Calls that come together wait for the same page.
#[derive(Clone, Debug)]
pub struct Scan {
    owned: Arc<Owned<Mutex<Pages>>>,
    /// The page that callers wait for. It is given up with the last of them.
    coming: Arc<Lock<Option<WeakShared<Coming>>>>,
}

/// A page on its way.
type Coming = BoxFuture<'static, Result<NumberedPage>>;

/// A scan and the page that it gave last.
#[derive(Debug)]
struct Pages {
    scan: scan::Scan,
    last: NumberedPage,
}

/// A page and its number, from 1; the page after the last one is `None`.
#[derive(Clone, Debug, Default)]
pub struct NumberedPage {
    /// Its number.
    pub number: u64,
    /// What is in it.
    pub page: Option<ScanPage>,
}

impl Scan {
    pub(super) fn new(scan: scan::Scan) -> Self {
        Self {
            owned: Arc::new(Owned::new(Mutex::new(Pages {
                scan,
                last: NumberedPage::default(),
            }))),
            coming: Arc::default(),
        }
    }

    /// Lets go of what was fetched ahead, for whoever stops in the middle: another language may
    /// keep the scan for long. It goes on all the same.
    pub fn leave(&self) {
        let Ok(owned) = self.owned.get() else {
            return;
        };
        if let Ok(mut pages) = owned.try_lock() {
            pages.scan.forget_ahead();
            return;
        }
        // A page is under way, or was given up a moment ago: this comes after it.
        let owned = Arc::clone(&self.owned);
        let left = async move {
            owned.get()?.lock().await.scan.forget_ahead();
            Ok(())
        };
        if begin(left, |_| ()).is_ok() {
            go();
        }
    }

    /// The page after those `seen` so far, see [`crate::Scan::next_page`]. One that was on its way
    /// to a caller who had given up is given again, so nothing is lost; callers that come together
    /// are given the same one, and tell so by its number.
    ///
    /// # Errors
    /// As there.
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
                // Who asked before may have seen fewer, or had less time left.
                if is_own || page.as_ref().is_ok_and(|page| page.number > seen) {
                    return page;
                }
            }
        }
    }

    /// The page that follows, which any of those who wait for it brings on: the first one may stand
    /// still until a later one is done, as when the handler of a signal has interrupted it.
    /// Says whether nobody had asked for it before.
    fn coming(&self, seen: u64) -> (Shared<Coming>, bool) {
        let mut coming = self.coming.lock().unwrap_or_else(PoisonError::into_inner);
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
                pages.last = NumberedPage { number, page };
            }
            Ok(pages.last.clone())
        };
        let page = page.boxed().shared();
        *coming = page.downgrade();
        (page, true)
    }
}

/// An update, see [`crate::Update`]. Calls that come together take turns.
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
    /// As there.
    pub fn value(&self) -> impl Future<Output = Result<Option<Entry>>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        async move { owned.get()?.lock().await.value().await }
    }

    /// See [`crate::Update::commit`].
    ///
    /// # Errors
    /// As there.
    pub fn commit(
        &self,
        value: Option<Bytes>,
    ) -> impl Future<Output = Result<Committed>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        async move { owned.get()?.lock().await.commit(value).await }
    }
}

/// Concurrent values that are to be merged, see [`crate::Merging`].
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
        let merging = self.merging.lock().unwrap_or_else(PoisonError::into_inner);
        merging.as_ref().and_then(bucket::Merging::unmerged)
    }

    /// See [`crate::Merging::finish`].
    ///
    /// # Errors
    /// `InvalidInput` if it was finished before, or if nothing was made of values that stand
    /// unmerged: one of them would be taken for all.
    pub fn finish(&self, merged: Option<Bytes>) -> Result<Option<Entry>> {
        let mut merging = self.merging.lock().unwrap_or_else(PoisonError::into_inner);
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

    const PATIENCE: Duration = Duration::from_secs(10);

    /// Waits for what happens on other threads.
    fn until(is_so: impl Fn() -> bool) {
        let looked = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let in_time = async { Ok(tokio::time::timeout(PATIENCE, looked).await.is_ok()) };
        assert_eq!(wait(in_time, || true), Some(Ok(true)));
    }

    #[test]
    fn who_interrupts_a_caller_of_a_scan_does_not_wait_for_that_one() {
        let silent = wait(async { Ok(Silent::new().await) }, || true);
        let silent = silent.expect("it is waited for").expect("a client");
        let options = scan::ScanOptions {
            timeout: Some(Duration::from_millis(200)),
            ..scan::ScanOptions::default()
        };
        let scan = Scan::new(silent.bucket().scan(options).expect("sound options"));
        let both = async {
            let mut first = std::pin::pin!(scan.next_page(0));
            assert!(first.as_mut().now_or_never().is_none());
            // The first one stands still meanwhile.
            let second = tokio::time::timeout(PATIENCE, scan.next_page(0)).await;
            Ok(second.is_ok())
        };
        assert_eq!(wait(both, || true), Some(Ok(true)));
    }

    #[test]
    fn a_scan_that_is_left_amid_a_page_lets_go_of_what_was_fetched_ahead() {
        let silent = wait(async { Ok(Silent::new().await) }, || true);
        let silent = silent.expect("it is waited for").expect("a client");
        let scan = silent.bucket().scan(scan::ScanOptions::default());
        let scan = Scan::new(scan.expect("sound options"));
        let pages = scan.owned.get().expect("it is ours");
        let page = begin(scan.next_page(0), |_| ()).expect("it is begun");
        go();
        until(|| pages.try_lock().is_err());
        scan.leave();
        page.cancel();
        until(|| pages.try_lock().is_ok_and(|pages| !pages.scan.is_ahead()));
    }
}
