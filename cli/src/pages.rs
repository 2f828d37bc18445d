//! Scans a bucket page by page, with a few retries after transient errors.

use crate::connect::Session;
use crate::failure::Failure;
use crate::retry;
use annulet::{Bucket, Scan, ScanOptions, ScanPage};

pub(crate) struct Pages {
    scan: Scan,
    cursor: Option<String>,
    /// The number of entries still wanted; `None` for no limit.
    left: Option<u64>,
}

impl Pages {
    /// Scans the session's bucket, returning at most `limit` entries in total.
    pub(crate) fn new(
        session: &Session,
        options: ScanOptions,
        limit: Option<u64>,
    ) -> Result<Self, Failure> {
        Self::of(session.bucket.clone(), options, limit)
    }

    /// Like [`Pages::new`], for commands that work on several buckets.
    pub(crate) fn of(
        bucket: Bucket,
        options: ScanOptions,
        limit: Option<u64>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            cursor: options.cursor.clone(),
            scan: bucket.scan(ScanOptions { limit, ..options })?,
            left: limit,
        })
    }

    /// Ends the scan after the keys with this hash.
    pub(crate) fn ending_at(mut self, last_hash: u64) -> Self {
        self.scan.end_at(last_hash);
        self
    }

    /// The next page, or `None` after the last. `say` reports retries. This is cancel-safe, and can
    /// be called again after an error.
    pub(crate) async fn next(&mut self, say: impl Fn(&str)) -> Result<Option<ScanPage>, Failure> {
        if self.left == Some(0) {
            return Ok(None);
        }
        let page = retry::repeat("this page", async |_| self.scan.next_page().await, say).await?;
        self.cursor = page.as_ref().and_then(|page| page.cursor.clone());
        let entries = page.as_ref().map_or(0, |page| page.entries.len() as u64);
        self.left = match self.cursor {
            Some(_) => self.left.map(|left| left.saturating_sub(entries)),
            None => Some(0),
        };
        Ok(page)
    }

    /// Where the next page begins; `None` before the first one and after the last.
    pub(crate) fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }
}
