//! Scans a bucket, one page at a time.

use crate::bucket::Bucket;
use crate::options::{ReadOptions, expires_at_ms, with_expiry};
use annulet_coordinator::scan::part::{Found, Part};
use annulet_coordinator::scan::{self, PageLimits, ScanDone, Scanned, token_range_after};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::level::Level;
use annulet_protocol::limits::{KEY_BYTES_MAX, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::record::Head;
use annulet_protocol::view::BucketId;
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The token ranges that are fetched concurrently.
const RANGES_AT_ONCE: usize = 16;
/// The longest value that a scan response includes. Longer ones are read individually.
const VALUE_BYTES: u32 = 64 << 10;
/// The individual reads that run concurrently. Each can return a value of the maximum size.
const READS_AT_ONCE: usize = 4;
/// The same limit in a keys-only scan, whose reads return no values.
const HEADS_AT_ONCE: usize = 256;
/// A page is full at this many bytes of keys and values. It keeps the reads that were in flight, so
/// it can exceed this by [`READS_AT_ONCE`] long values.
const FULL_BYTES: usize = 8 << 20;

/// Options of a scan.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// Only keys that start with this, at most 4,096 bytes. The servers filter the keys, but still
    /// read all of the bucket's. Pass the same prefix with a cursor.
    pub prefix: Bytes,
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
        }
    }
}

/// One page of a scan.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// The entries, ordered by the hashes of their keys.
    pub entries: Vec<ScanEntry>,
    /// An opaque string with which any scan of this bucket can resume after this page.
    /// `None` after the last page.
    pub cursor: Option<String>,
}

/// One key in a [`ScanPage`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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

    fn of(key: Bytes, head: &Head, value: Option<Bytes>) -> Self {
        Self {
            key,
            siblings: value.iter().cloned().collect(),
            is_merged: value.is_some(),
            value,
            version: head.version.to_string(),
            expires_at_ms: expires_at_ms(head),
            sibling_ends: Vec::new(),
            sibling_ids: Vec::new(),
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
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
        if options.prefix.len() > KEY_BYTES_MAX {
            let why = format!(
                "the prefix is {} bytes long: the limit is {KEY_BYTES_MAX} bytes",
                options.prefix.len()
            );
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let position = match &options.cursor {
            Some(cursor) => parse_cursor(cursor)?,
            None => Bytes::new(),
        };
        Ok(Self {
            uses: bucket.uses(),
            bucket,
            options,
            position: Some(position),
            last_hash: KeyHash(u64::MAX),
            ahead: VecDeque::new(),
            part: Part::default(),
            page: Vec::new(),
            page_bytes: 0,
            bucket_id: None,
            lists_expired: false,
        })
    }

    /// Also lists the keys that may still hold an expired value, with an empty version.
    pub(crate) fn with_expired(mut self) -> Self {
        self.lists_expired = true;
        self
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// `InvalidInput` if the bucket does not exist, the cursor belongs to another bucket, or a
    /// `strong` bucket is given a level. `Unavailable`, `Timeout` or `Overloaded` if too few
    /// replicas of a token range respond.
    pub async fn next_page(&mut self) -> Result<Option<ScanPage>> {
        self.apply_session();
        while self.page.len() < self.options.page_entries as usize && self.page_bytes < FULL_BYTES {
            let more = if !self.part.is_empty() {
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
        Some(ScanPage {
            entries: std::mem::take(&mut self.page),
            cursor: cursor.map(|cursor| hexadecimal(&cursor)),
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

    /// Where the next page begins.
    fn cursor(&self) -> Option<Bytes> {
        if self.part.is_empty() {
            self.position.clone()
        } else {
            Some(self.part.returned().clone())
        }
    }

    /// Reads the next part.
    async fn fetch(&mut self) -> Result<()> {
        self.look_ahead();
        let Some(fetch) = self.ahead.front() else {
            return Ok(());
        };
        if self.bucket.has_forgotten_since(fetch.uses) {
            // The response may predate a version that the session has since evicted.
            let again = self.begin(fetch.after.clone());
            self.ahead.pop_front();
            self.ahead.push_front(again);
        }
        let Some(fetch) = self.ahead.front_mut() else {
            return Ok(());
        };
        self.uses = fetch.uses;
        let done = (&mut fetch.task).await;
        self.ahead.pop_front();
        let lost = |_| Err(self.bucket.lost("a scan request"));
        let done = done
            .unwrap_or_else(lost)
            .inspect_err(|_| self.ahead.clear())?;
        let id = self.bucket.id();
        self.bucket_id = self.bucket_id.or(id);
        if self.bucket_id != id {
            let why = "the bucket was deleted or its cluster was founded again during the scan: \
                       start a new scan";
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let after = std::mem::replace(&mut self.position, done.cursor.clone());
        let after = after.unwrap_or_default();
        // At time 0, no value has expired.
        let now_ms = if self.lists_expired {
            0
        } else {
            self.bucket.judged_ms()
        };
        self.part = self.bucket.part(after, done, now_ms, &self.options);
        let is_past_end = |cursor: &Bytes| scan::position(cursor) > self.last_hash;
        if self.position.as_ref().is_none_or(is_past_end) {
            self.position = None;
            self.part.end_at(self.last_hash);
        }
        Ok(())
    }

    /// Prefetches the part at the current position and the next few.
    fn look_ahead(&mut self) {
        let Some(position) = self.position.clone() else {
            return;
        };
        while self.ahead.front().is_some_and(|f| f.after < position) {
            self.ahead.pop_front();
        }
        if self.ahead.front().is_none_or(|f| f.after != position) {
            let fetch = self.begin(position);
            self.ahead.push_front(fetch);
        }
        let view = self.bucket.view();
        while self.ahead.len() < RANGES_AT_ONCE
            && let Some(last) = self.ahead.back()
            && let Some(after) = token_range_after(&view, &last.after)
            && scan::position(&after) <= self.last_hash
        {
            let fetch = self.begin(after);
            self.ahead.push_back(fetch);
        }
    }

    fn begin(&self, after: Bytes) -> Fetch {
        let limits = PageLimits {
            entries: self.options.page_entries,
            bytes: PAGE_BYTES_MAX,
            value_bytes: if self.options.keys_only {
                0
            } else {
                VALUE_BYTES
            },
        };
        let bucket = self.bucket.clone();
        let reading = self.reading();
        let part = (after.clone(), self.options.prefix.clone());
        let uses = bucket.uses();
        let task = self
            .bucket
            .spawn(async move { bucket.scan_part(part, limits, &reading).await });
        Fetch { after, uses, task }
    }

    /// Moves the next entries of the part to the page.
    async fn fill(&mut self) -> Result<()> {
        let room = self.options.page_entries as usize - self.page.len();
        let width = if self.options.keys_only {
            HEADS_AT_ONCE
        } else {
            READS_AT_ONCE
        };
        let mut unread = 0;
        let next = self.part.iter().take(room).take_while(|found| {
            unread += usize::from(matches!(found, Found::Unread(_)));
            unread <= width
        });
        let next: Vec<_> = next.cloned().collect();
        let this = &*self;
        let read = stream::iter(next).map(|found| this.read(found));
        let read: Vec<_> = read.buffered(width).collect().await;
        for entry in read {
            let entry = entry?;
            self.bucket.pass(&mut self.part);
            if let Some(entry) = entry {
                self.page_bytes += entry.bytes();
                self.page.push(entry);
            }
        }
        Ok(())
    }

    /// The entry of a key, if there is one.
    async fn read(&self, found: Found) -> Result<Option<ScanEntry>> {
        let expired = |key| {
            self.lists_expired.then(|| ScanEntry {
                key,
                ..ScanEntry::default()
            })
        };
        let key = match found {
            Found::Whole(Scanned { key, head, value }) => {
                // It may have expired since its part arrived.
                if !head.is_live(self.bucket.judged_ms()) {
                    return Ok(expired(key));
                }
                return Ok(Some(ScanEntry::of(key, &head, value)));
            }
            Found::Gone(..) => return Ok(None),
            Found::Unread(key) => key,
        };
        let reading = self.reading();
        let keys_only = self.options.keys_only;
        let read = self.bucket.read_scanned(key.clone(), &reading, keys_only);
        Ok(read.await?.or_else(|| expired(key)))
    }

    fn reading(&self) -> ReadOptions {
        ReadOptions {
            level: self.options.level,
            timeout: self.options.timeout,
            stale: false,
        }
    }
}

/// Cursors are hexadecimal, so that they need no escaping in files, URLs and logs.
fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes a cursor into a storage key or the start of a token range.
fn parse_cursor(cursor: &str) -> Result<Bytes> {
    let byte = |pair: &[u8]| {
        let digits = std::str::from_utf8(pair).ok()?;
        let is_digit = |digit: &u8| digit.is_ascii_hexdigit();
        u8::from_str_radix(digits, 16)
            .ok()
            .filter(|_| pair.iter().all(is_digit))
    };
    let pairs = cursor.as_bytes().chunks(2);
    let bytes: Option<Vec<u8>> =
        if cursor.len() <= CURSOR_DIGITS_MAX && cursor.len().is_multiple_of(2) {
            pairs.map(byte).collect()
        } else {
            None
        };
    match bytes {
        Some(bytes) if bytes.len() == 8 || parse_storage_key(&bytes).is_some() => Ok(bytes.into()),
        Some(_) | None => Err(Error::new(
            ErrorKind::InvalidInput,
            "invalid scan cursor: pass it exactly as a page returned it",
        )),
    }
}

/// A hash, the bucket's number and the longest key.
const CURSOR_DIGITS_MAX: usize = 2 * (12 + KEY_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::State;
    use crate::testing::Silent;
    use annulet_coordinator::testing::BUCKET;
    use annulet_protocol::hash::storage_key;
    use annulet_protocol::ids::OpId;
    use annulet_protocol::record::{Origin, Record, Version};
    use annulet_protocol::session::{Known, SESSION_KEYS_MAX};
    use annulet_protocol::timestamp::Stamp;
    use std::sync::Arc;

    fn scanned(name: &'static str, expires_at_ms: Option<u64>) -> Scanned {
        let key = Bytes::from_static(name.as_bytes());
        let value = Some(Bytes::from_static(b"value"));
        let origin = Origin {
            stamp: Stamp(1),
            op: OpId::default(),
        };
        let record = Record::seal(BUCKET, &key, origin, value.clone(), expires_at_ms);
        let head = record.head;
        Scanned { key, head, value }
    }

    /// A scan with these buffered entries, none of which had expired when they were fetched.
    fn scan_with(bucket: &Bucket, entries: Vec<Scanned>) -> Scan {
        let options = ScanOptions {
            timeout: Some(Duration::from_millis(20)),
            ..ScanOptions::default()
        };
        let mut scan = bucket.scan(options).expect("valid options");
        let done = ScanDone {
            bucket: BUCKET,
            entries,
            ..ScanDone::default()
        };
        scan.part = Part::new(&bucket.view(), Bytes::new(), done, 1, false);
        scan.position = None;
        scan
    }

    #[tokio::test]
    async fn buffered_entry_is_reread_if_the_session_has_since_evicted_its_key() {
        let silent = Silent::new().await;
        let session = Arc::<State>::default();
        let bucket = silent.bucket().in_session(Arc::clone(&session));
        let mut scan = scan_with(&bucket, vec![scanned("k", None)]);
        let wrote = silent.client.view().hash(BUCKET, b"k");
        let others = (0..SESSION_KEYS_MAX as u64).map(KeyHash);
        for hash in [wrote].into_iter().chain(others) {
            let newer = Version {
                stamp: Stamp(2),
                ..Version::default()
            };
            session.lock().observe(hash, Known::Version(newer), true);
        }
        assert_eq!(session.lock().crowded(), None);
        assert_eq!(
            session.seen(wrote),
            None,
            "the key should have been evicted"
        );
        let error = scan.next_page().await.expect_err("no node responds");
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    }

    #[tokio::test]
    async fn buffered_entry_that_has_since_expired_is_not_returned() {
        let silent = Silent::new().await;
        let entries = vec![scanned("brief", Some(2)), scanned("lasting", None)];
        let mut scan = scan_with(&silent.bucket(), entries);
        let page = scan.next_page().await.expect("no request is needed");
        let entries = page.map(|page| page.entries).unwrap_or_default();
        let keys: Vec<_> = entries.iter().map(|entry| &entry.key[..]).collect();
        assert_eq!(keys, [b"lasting"]);
    }

    #[tokio::test]
    async fn cancelled_page_returns_its_entries_and_a_cursor() {
        let silent = Silent::new().await;
        let mut fresh = silent.bucket().scan(ScanOptions::default()).unwrap();
        assert_eq!(fresh.partial_page(), None);
        let mut scan = scan_with(&silent.bucket(), vec![scanned("k", None)]);
        scan.position = Some(Bytes::from_static(&[1; 8]));
        assert!(futures_util::FutureExt::now_or_never(scan.next_page()).is_none());
        let page = scan.partial_page().unwrap();
        assert_eq!(page.entries.len(), 1);
        assert_eq!(page.cursor.as_deref(), Some("0101010101010101"));
    }

    #[test]
    fn valid_cursors_round_trip_and_invalid_ones_are_rejected() {
        for key in [&b"k"[..], &[0xff; KEY_BYTES_MAX]] {
            let bytes = storage_key(KeyHash(7), 3, key);
            assert_eq!(parse_cursor(&hexadecimal(&bytes)), Ok(bytes));
        }
        let beginning = Bytes::from_static(&[0xab; 8]);
        assert_eq!(parse_cursor(&hexadecimal(&beginning)), Ok(beginning));
        let long = "00".repeat(CURSOR_DIGITS_MAX);
        for bad in [
            "",
            "0",
            "zz",
            "+1020304050607",
            "0011223344556677889",
            "äöü",
            "00 0",
            &long,
        ] {
            let error = parse_cursor(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
        }
    }
}
