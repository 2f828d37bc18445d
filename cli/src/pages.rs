//! Scans a bucket page by page, with a few retries after transient errors.

use crate::connect::Session;
use crate::failure::Failure;
use crate::retry;
use annulet::{Bucket, Scan, ScanOptions, ScanPage};

pub(crate) struct Pages {
    bucket: Bucket,
    options: ScanOptions,
    scan: Scan,
    /// The number of entries still wanted; `None` for no limit.
    left: Option<u64>,
    last_hash: u64,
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
        mut options: ScanOptions,
        limit: Option<u64>,
    ) -> Result<Self, Failure> {
        options.page_entries = fitting(options.page_entries, limit);
        Ok(Self {
            scan: bucket.scan(options.clone())?,
            bucket,
            options,
            left: limit,
            last_hash: u64::MAX,
        })
    }

    /// Ends the scan after the keys with this hash.
    pub(crate) fn ending_at(mut self, last_hash: u64) -> Self {
        self.scan.end_at(last_hash);
        Self { last_hash, ..self }
    }

    /// The next page, or `None` after the last. `say` reports retries. This is cancel-safe, and can
    /// be called again after an error.
    pub(crate) async fn next(&mut self, say: impl Fn(&str)) -> Result<Option<ScanPage>, Failure> {
        if self.left == Some(0) {
            return Ok(None);
        }
        let fitting = fitting(self.options.page_entries, self.left);
        if fitting != self.options.page_entries {
            // Restart with a smaller page, so that its cursor follows the last wanted entry.
            self.options.page_entries = fitting;
            self.scan = self.bucket.scan(self.options.clone())?;
            self.scan.end_at(self.last_hash);
        }
        let page = retry::repeat("this page", async |_| self.scan.next_page().await, say).await?;
        if let Some(page) = &page {
            self.options.cursor.clone_from(&page.cursor);
            let entries = page.entries.len() as u64;
            self.left = self.left.map(|left| left.saturating_sub(entries));
            if page.cursor.is_none() {
                self.left = Some(0);
            }
        }
        Ok(page)
    }

    /// Where the next page begins; `None` before the first one and after the last.
    pub(crate) fn cursor(&self) -> Option<&str> {
        self.options.cursor.as_deref()
    }
}

fn fitting(page_entries: u32, left: Option<u64>) -> u32 {
    let left = left.and_then(|left| u32::try_from(left).ok());
    page_entries.min(left.unwrap_or(u32::MAX))
}
