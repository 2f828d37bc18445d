//! Scans a bucket, one page at a time.

mod cursor;
mod prefetch;
mod reads;

use crate::bucket::Bucket;
use crate::options::{ReadOptions, with_expiry};
use annulet_coordinator::scan::part::Part;
use annulet_coordinator::scan::{self, Order, PageLimits, ScanDone, Selection, token_range_after};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::level::Level;
use annulet_protocol::limits::{KEY_BYTES_MAX, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::view::BucketId;
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use prefetch::Width;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The longest value that a scan response includes. Longer ones are read individually.
const VALUE_BYTES: u32 = 64 << 10;
/// A page is full at this many bytes of keys and values. It keeps the reads that were in flight, so
/// it can exceed this by a few long values.
const FULL_BYTES: usize = 8 << 20;

/// Options of a scan.
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("plain");
/// use annulet::ScanOptions;
///
/// profiles.put("options:1", "a long value").await?;
/// let keys_only = ScanOptions {
///     keys_only: true,
///     page_entries: 1_024,
///     ..ScanOptions::default()
/// };
/// if let Some(page) = profiles.scan(keys_only)?.next_page().await? {
///     assert!(page.entries.iter().all(|entry| entry.value.is_none()));
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    /// Omits the values, which is much cheaper if they are long.
    pub keys_only: bool,
    /// The most entries in a page, 1 to 1,024. A page of long values may have fewer.
    pub page_entries: u32,
    /// The cursor of an earlier page to resume from. `None` starts at the beginning.
    pub cursor: Option<String>,
    /// The consistency level, by default the client's or the bucket's. A session raises it to a
    /// majority, and a `strong` bucket refuses it.
    pub level: Option<Level>,
    /// The timeout of each request that fills a page, 1 ms to 10 minutes. It defaults to the
    /// client's.
    pub timeout: Option<Duration>,
    /// Only keys that start with this, at most 4,096 bytes. If it contains the bucket's [group
    /// separator](crate::admin::BucketSpec::group_by), only that group is read, in byte order.
    /// Otherwise the servers read all of the bucket's keys. Pass the same prefix with a cursor.
    pub prefix: Bytes,
    /// In a scan of one group, start after this key, which need not exist. A cursor overrides it.
    pub start_after: Option<Bytes>,
    /// In a scan of one group, return the keys in descending order.
    pub reverse: bool,
    /// End after this many entries. The last page has a cursor if more may follow.
    pub limit: Option<u64>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        Self {
            keys_only: false,
            page_entries: 256,
            cursor: None,
            level: None,
            timeout: None,
            prefix: Bytes::new(),
            start_after: None,
            reverse: false,
            limit: None,
        }
    }
}

/// One page of a scan.
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("plain");
/// use annulet::ScanOptions;
///
/// let entries = ["page:1", "page:2"].map(|key| (key.into(), "Ada".into()));
/// profiles.multi_put(entries).await.into_iter().collect::<annulet::Result<Vec<_>>>()?;
/// let one = ScanOptions { page_entries: 1, ..ScanOptions::default() };
/// let first = profiles.scan(one)?.next_page().await?;
///
/// // Later, perhaps in another process:
/// let rest = ScanOptions {
///     cursor: first.and_then(|page| page.cursor),
///     ..ScanOptions::default()
/// };
/// assert!(profiles.scan(rest)?.next_page().await?.is_some());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanPage {
    /// The entries, ordered by key in a scan of one group, and otherwise by position on the ring.
    pub entries: Vec<ScanEntry>,
    /// An opaque string with which a scan of the same keys can resume after this page. It can
    /// contain a key. `None` at the end of the bucket or the group.
    pub cursor: Option<String>,
}

/// One key in a [`ScanPage`].
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("plain");
/// profiles.put("entry:1", "Ada").await?;
/// let mut scan = profiles.scan(annulet::ScanOptions::default())?;
/// while let Some(page) = scan.next_page().await? {
///     for entry in page.entries {
///         println!("{:?} = {:?}, version {}", entry.key, entry.value, entry.version);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanEntry {
    /// The key.
    pub key: Bytes,
    /// The value, as in [`Entry::value`](crate::Entry::value). `None` in a keys-only scan.
    pub value: Option<Bytes>,
    /// As [`Entry::is_merged`](crate::Entry::is_merged). `false` in a keys-only scan.
    pub is_merged: bool,
    /// The concurrent values, as in [`Entry::siblings`](crate::Entry::siblings). Empty in a
    /// keys-only scan.
    pub siblings: Vec<Bytes>,
    /// The version of the value, an opaque string.
    pub version: String,
    /// The expiry time, as in [`Entry::expires_at_ms`](crate::Entry::expires_at_ms).
    pub expires_at_ms: Option<u64>,
    /// The expiry time of each sibling. Empty if they all have the entry's.
    pub(crate) sibling_ends: Vec<Option<u64>>,
    /// Identifies the writes of the live siblings. Empty outside a `siblings` bucket.
    pub(crate) sibling_ids: Vec<u8>,
}

impl ScanEntry {
    /// Returns each concurrent value with its own expiry time, like
    /// [`Entry::siblings_with_expiry`](crate::Entry::siblings_with_expiry).
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// carts.put("user:scanned_with_expiry", "apples").await?;
    /// let mut scan = carts.scan(annulet::ScanOptions::default())?;
    /// while let Some(page) = scan.next_page().await? {
    ///     for entry in page.entries {
    ///         for (value, expires_at_ms) in entry.siblings_with_expiry() {
    ///             println!("{:?} = {value:?}, until {expires_at_ms:?}", entry.key);
    ///         }
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn siblings_with_expiry(&self) -> impl Iterator<Item = (&Bytes, Option<u64>)> {
        with_expiry(&self.siblings, &self.sibling_ends, self.expires_at_ms)
    }

    /// Identifies the writes that the entry holds, also in a keys-only scan. Unlike the version of
    /// a `siblings` key, it does not change when the record is purged. For backups; not stable.
    #[doc(hidden)]
    pub fn revision(&self) -> &[u8] {
        if self.sibling_ids.is_empty() {
            self.version.as_bytes()
        } else {
            &self.sibling_ids
        }
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.siblings.iter().map(Bytes::len).sum::<usize>()
    }
}

/// Iterates over a bucket's keys; see [`Bucket::scan`].
///
/// It is not a snapshot. A key that exists throughout is returned exactly once, if the consistency
/// level reaches a replica that has it. A key that is written or deleted meanwhile may be missed.
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("plain");
/// profiles.put("scan:1", "Ada").await?;
/// let mut scan = profiles.scan(annulet::ScanOptions::default())?;
/// let mut found = Vec::new();
/// while let Some(page) = scan.next_page().await? {
///     found.extend(page.entries.into_iter().map(|entry| entry.key));
/// }
/// assert!(found.contains(&"scan:1".into()));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Scan {
    bucket: Bucket,
    options: ScanOptions,
    /// Keys up to here are in `part` or have been returned. `None`: the whole bucket.
    position: Option<Bytes>,
    /// The order of `position`, unless it is the start.
    order: Option<Order>,
    /// The entries that the limit still allows, including those in `page`.
    left: u64,
    /// How many times as many records as a page needs are requested. It grows while most of them
    /// are deleted.
    surplus: u32,
    /// How many keys the last individual reads have found dead.
    dead: usize,
    width: Width,
    /// Whether a page has been returned.
    is_continued: bool,
    /// No part that starts after this hash is read.
    last_hash: KeyHash,
    /// The prefetches in flight, in order.
    ahead: VecDeque<Fetch>,
    /// The part that was read last.
    part: Part,
    /// The session's use count when `part` was requested.
    uses: u64,
    /// The page that is being filled. It is stored here, so that cancelling a call loses nothing.
    page: Vec<ScanEntry>,
    page_bytes: usize,
    /// The bucket that `position` is in, once a part has been read.
    bucket_id: Option<BucketId>,
    /// That bucket's merge of siblings.
    merge: Option<Merge>,
    /// See [`Scan::with_expired`].
    lists_expired: bool,
}

/// A request in flight for one part.
#[derive(Debug)]
struct Fetch {
    /// The cursor after which the part starts.
    after: Bytes,
    /// The session's use count when the request started.
    uses: u64,
    task: JoinHandle<Result<ScanDone>>,
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Scan {
    pub(crate) fn new(bucket: Bucket, options: ScanOptions) -> Result<Self> {
        if !(1..=PAGE_ENTRIES_MAX).contains(&options.page_entries) {
            let why = format!(
                "invalid page size {}: it must be 1 to {PAGE_ENTRIES_MAX}",
                options.page_entries
            );
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let start_after = options.start_after.as_ref().map_or(0, Bytes::len);
        for (what, bytes) in [
            ("the prefix", options.prefix.len()),
            ("`start_after`", start_after),
        ] {
            if bytes > KEY_BYTES_MAX {
                let why =
                    format!("{what} is {bytes} bytes long: the limit is {KEY_BYTES_MAX} bytes");
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
        }
        let cursor = options.cursor.as_deref().map(cursor::parse).transpose()?;
        let (order, position) = cursor.unzip();
        Ok(Self {
            uses: bucket.uses(),
            bucket,
            order,
            left: options.limit.unwrap_or(u64::MAX),
            surplus: 1,
            dead: 0,
            width: Width::default(),
            is_continued: false,
            options,
            position: Some(position.unwrap_or_default()),
            last_hash: KeyHash(u64::MAX),
            ahead: VecDeque::new(),
            part: Part::default(),
            page: Vec::new(),
            page_bytes: 0,
            bucket_id: None,
            merge: None,
            lists_expired: false,
        })
    }

    /// Also lists the keys that may still hold an expired value, with an empty version.
    pub(crate) fn with_expired(mut self) -> Self {
        self.lists_expired = true;
        self
    }

    /// Omits the rest of the group at this position, after a page that has ended in it.
    pub(crate) fn skip_group(&mut self, group: KeyHash) {
        self.part.skip_to(group);
        if (self.position.as_ref()).is_some_and(|cursor| scan::position(cursor) <= group) {
            self.position = scan::beginning_after(group).filter(|_| !self.may_be_of_group());
        }
    }

    /// Ends the scan after the keys with this hash. For backups; not stable.
    #[doc(hidden)]
    pub fn end_at(&mut self, last_hash: u64) {
        self.last_hash = KeyHash(last_hash);
    }

    /// Returns the next page, or `None` at the end.
    ///
    /// After a [retryable](Error::is_retryable) error, another call resumes at the same position.
    /// Dropping the future loses no entries.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("plain");
    /// profiles.put("next_page:1", "Ada").await?;
    /// let mut scan = profiles.scan(annulet::ScanOptions::default())?;
    /// let mut entries = 0;
    /// loop {
    ///     match scan.next_page().await {
    ///         Ok(Some(page)) => entries += page.entries.len(),
    ///         Ok(None) => break,
    ///         // Some nodes are down, and the next call resumes the scan.
    ///         Err(error) if error.is_retryable() => continue,
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// assert!(entries > 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the bucket does not exist, the cursor belongs to another bucket, group or
    /// direction, an order is requested outside a group, or a `strong` bucket is given a level.
    /// `Unavailable`, `Timeout` or `Overloaded` if too few replicas of a token range respond.
    pub async fn next_page(&mut self) -> Result<Option<ScanPage>> {
        self.apply_session();
        while self.page.len() < self.page_entries() as usize && self.page_bytes < FULL_BYTES {
            let more = if !self.part.is_empty() && self.dead > 0 {
                self.drop_dead().await;
                continue;
            } else if !self.part.is_empty() {
                self.fill().await
            } else if self.position.is_none() {
                break;
            } else {
                self.fetch().await
            };
            match more {
                // Return the entries first. If the error persists, the next call reports it.
                Err(_) if !self.page.is_empty() => break,
                more => more?,
            }
        }
        if self.page.is_empty() {
            return Ok(None);
        }
        Ok(self.partial_page())
    }

    /// Converts the scan into a stream of its remaining entries.
    ///
    /// The guarantees are those of [`Scan`], and dropping the stream stops the scan. A stream has
    /// no cursor: to resume later or to retry after an error, use [`Scan::next_page`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("plain");
    /// use futures_util::TryStreamExt;
    ///
    /// let mut entries = profiles.scan(annulet::ScanOptions::default())?.into_stream();
    /// while let Some(entry) = entries.try_next().await? {
    ///     println!("{:?} = {:?}", entry.key, entry.value);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The stream yields the first error of [`Scan::next_page`], and then ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<ScanEntry>> + Send + Unpin {
        let pages = stream::try_unfold(self, |mut scan| async move {
            let page = scan.next_page().await?;
            Ok::<_, Error>(page.map(|page| (page.entries, scan)))
        });
        let pages = pages.map_ok(|entries| stream::iter(entries).map(Ok::<ScanEntry, Error>));
        Box::pin(pages.try_flatten())
    }

    /// The entries that a cancelled [`Scan::next_page`] had collected, with the cursor after them.
    /// There may be none, for example with a rare prefix. `None`: the scan has no position yet.
    ///
    /// ```
    #[doc = connected!()]
    /// let mut scan = client.bucket("plain").scan(Default::default())?;
    /// let limit = std::time::Duration::from_secs(1);
    /// let page = match tokio::time::timeout(limit, scan.next_page()).await {
    ///     Ok(page) => page?,
    ///     Err(_) => scan.partial_page(),
    /// };
    /// # Ok(()) }
    /// ```
    pub fn partial_page(&mut self) -> Option<ScanPage> {
        let cursor = self.cursor();
        if self.page.is_empty() && cursor.as_ref().is_some_and(Bytes::is_empty) {
            return None;
        }
        self.page_bytes = 0;
        self.is_continued = true;
        self.left -= self.page.len() as u64;
        if self.left == 0 {
            self.ahead.clear();
        }
        Some(ScanPage {
            entries: std::mem::take(&mut self.page),
            cursor: cursor.map(|cursor| cursor::format(self.order.unwrap_or_default(), &cursor)),
        })
    }

    /// Brings the buffered part up to what the session has seen since the last page. If the session
    /// has evicted some of that, the rest of the part is read again. This happens once per page,
    /// so the scan always makes progress.
    fn apply_session(&mut self) {
        if self.part.is_empty() {
            return;
        }
        if self.bucket.has_forgotten_since(self.uses) {
            self.position = self.cursor();
            self.part = Part::default();
        } else {
            self.bucket.apply_session(&mut self.part);
        }
    }

    /// Cancels the prefetches of a paused scan, which can still be resumed.
    pub(crate) fn forget_ahead(&mut self) {
        self.ahead.clear();
    }

    /// Whether any prefetch is in flight.
    #[cfg(test)]
    pub(crate) fn is_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The most entries in the page that is being filled.
    fn page_entries(&self) -> u32 {
        self.left.min(self.options.page_entries.into()) as u32
    }

    /// Where the next page begins.
    fn cursor(&self) -> Option<Bytes> {
        if self.part.is_empty() {
            self.position.clone()
        } else {
            Some(self.part.returned())
        }
    }

    /// Reads the next part.
    async fn fetch(&mut self) -> Result<()> {
        let Some(position) = self.position.clone() else {
            return Ok(());
        };
        let done = if self.may_be_of_group() {
            // Each part of a group starts where the last one has ended, so none can be prefetched.
            self.uses = self.bucket.uses();
            Box::pin(self.request(position)).await?
        } else {
            self.prefetched(position).await?
        };
        let id = self.bucket.id();
        self.bucket_id = self.bucket_id.or(id);
        let view = self.bucket.view();
        let policy = view.bucket(done.bucket).filter(|_| self.bucket_id == id);
        let Some(policy) = policy else {
            let why = "the bucket was deleted or its cluster was founded again during the scan: \
                       start a new scan";
            return Err(Error::new(ErrorKind::InvalidInput, why));
        };
        self.merge = policy.merge;
        self.position = done.cursor.clone();
        self.order = Some(done.order);
        let is_whole = done.is_whole;
        // At time 0, no value has expired.
        let now_ms = if self.lists_expired {
            0
        } else {
            self.bucket.judged_ms()
        };
        self.part = self.bucket.part(done, now_ms, &self.options);
        let live = self.part.iter().filter(|one| !one.is_gone(now_ms)).count();
        self.width.record(live);
        if !is_whole && 2 * live < self.page_entries() as usize {
            self.surplus = PAGE_ENTRIES_MAX.min(4 * self.surplus);
        }
        let is_past_end = |cursor: &Bytes| scan::position(cursor) > self.last_hash;
        if self.position.as_ref().is_none_or(is_past_end) {
            self.position = None;
            self.part.end_at(self.last_hash);
        }
        Ok(())
    }

    /// Whether the scan is of one group, or the client does not know the bucket yet.
    fn may_be_of_group(&self) -> bool {
        let view = self.bucket.view();
        let bucket = view.bucket_named(self.bucket.name());
        bucket.is_none_or(|one| {
            view.hasher(one.number)
                .group(&self.options.prefix)
                .is_some()
        })
    }

    /// Waits for the part at `position`, and prefetches the next few.
    async fn prefetched(&mut self, position: Bytes) -> Result<ScanDone> {
        self.look_ahead(position);
        if self.bucket.has_forgotten_since(self.ahead[0].uses) {
            // The response may predate a version that the session has since evicted.
            self.ahead[0] = self.begin(self.ahead[0].after.clone());
        }
        self.uses = self.ahead[0].uses;
        let done = (&mut self.ahead[0].task).await;
        self.ahead.pop_front();
        let lost = |_| Err(self.bucket.lost("a scan request"));
        done.unwrap_or_else(lost)
            .inspect_err(|_| self.ahead.clear())
    }

    /// Prefetches the part at `position` and the next few.
    fn look_ahead(&mut self, position: Bytes) {
        while self.ahead.front().is_some_and(|f| f.after < position) {
            self.ahead.pop_front();
        }
        if self.ahead.front().is_none_or(|f| f.after != position) {
            let fetch = self.begin(position);
            self.ahead.push_front(fetch);
        }
        let view = self.bucket.view();
        // A gateway takes one page of a scan, and starts another scan for the next.
        let wanted = if self.is_continued || self.options.limit.is_some() {
            self.left
        } else {
            self.page_entries().into()
        };
        let width = self.width.ranges(wanted - self.page.len() as u64);
        while self.ahead.len() < width
            && let Some(last) = self.ahead.back()
            && let Some(after) = token_range_after(&view, &last.after)
            && scan::position(&after) <= self.last_hash
        {
            let fetch = self.begin(after);
            self.ahead.push_back(fetch);
        }
    }

    fn begin(&self, after: Bytes) -> Fetch {
        let uses = self.bucket.uses();
        let task = self.bucket.spawn(self.request(after.clone()));
        Fetch { after, uses, task }
    }

    /// Reads the part after a cursor.
    fn request(&self, after: Bytes) -> impl Future<Output = Result<ScanDone>> + Send + use<> {
        let limits = PageLimits {
            entries: PAGE_ENTRIES_MAX.min(self.page_entries() * self.surplus),
            bytes: PAGE_BYTES_MAX,
            value_bytes: if self.options.keys_only {
                0
            } else {
                VALUE_BYTES
            },
        };
        let bucket = self.bucket.clone();
        let reading = self.reading();
        let selection = Selection {
            prefix: self.options.prefix.clone(),
            start_after: self.options.start_after.clone(),
            reverse: self.options.reverse,
            resumes: self.order,
        };
        async move { bucket.scan_part((after, selection), limits, &reading).await }
    }

    fn reading(&self) -> ReadOptions {
        ReadOptions {
            level: self.options.level,
            timeout: self.options.timeout,
            stale: false,
        }
    }
}

#[cfg(test)]
mod tests;
