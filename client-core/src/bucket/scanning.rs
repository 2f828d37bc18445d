//! Going through a bucket, and what that asks of it.

use super::route::Kind;
use super::strong::refuse_read_level;
use super::{Bucket, Read, siblings};
use crate::driver::run::run;
use crate::net::host::Host;
use crate::options::ReadOptions;
use crate::scan::{Scan, ScanEntry, ScanOptions};
use crate::statistics::add;
use annulet_coordinator::scan::part::Part;
use annulet_coordinator::scan::{PageLimits, ScanDone, ScanOperation, position};
use annulet_coordinator::session::of_majority;
use annulet_coordinator::{Error, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::view::View;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::Arc;
use tokio::task::JoinHandle;

impl Bucket {
    /// Goes through everything in the bucket, a page at a time.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("plain");
    /// profiles.put("user:scan", "Ada").await?;
    /// let mut scan = profiles.scan(annulet::ScanOptions::default())?;
    /// while let Some(page) = scan.next_page().await? {
    ///     for entry in page.entries {
    ///         println!("{:?}: {} bytes", entry.key, entry.value.map_or(0, |value| value.len()));
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput`: the page is too long, or the cursor is none.
    pub fn scan(&self, options: ScanOptions) -> Result<Scan> {
        Scan::new(self.clone(), options)
    }

    /// What comes after a cursor in one arc of the ring.
    pub(crate) async fn scan_part(
        &self,
        part: (Bytes, Bytes),
        limits: PageLimits,
        options: &ReadOptions,
    ) -> Result<ScanDone> {
        let counters = &self.client.shared().counters;
        add(&counters.scans, 1);
        let attempt = |timeout| {
            let (part, options) = (part.clone(), options.with_timeout(timeout));
            async move { self.try_scan_part(part, limits, &options).await }
        };
        let done = self.retrying(Side::Read, options.timeout, attempt).await;
        done.inspect_err(|_| add(&counters.errors, 1))
    }

    async fn try_scan_part(
        &self,
        (after, prefix): (Bytes, Bytes),
        limits: PageLimits,
        options: &ReadOptions,
    ) -> Result<ScanDone> {
        let shared = self.client.shared();
        shared.check_open()?;
        let level = options.level.or(shared.config.level);
        let timeout_ms = self.timeout_ms(options.timeout);
        let start = self
            .begin(timeout_ms, |core, now| {
                let mut start = core.begin_scan(now, &self.name, level, timeout_ms)?;
                start.hash = position(&after);
                self.check_breaker(&start, Side::Read.into())?;
                Ok(start)
            })
            .await?;
        if start.bucket().mode == Mode::Strong {
            refuse_read_level(options)?;
        }
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.scan", bucket = %self.name, level = %start.level);
        let operation = ScanOperation::new(start, after, limits)?.with_prefix(prefix);
        let operation = match &self.session {
            Some(session) => operation.in_session(&session.lock())?,
            None => operation,
        };
        run(span, shared, operation, deadline_ms).await
    }

    /// Reads a key that a scan has found, if it still has a value.
    pub(crate) async fn read_scanned(
        &self,
        key: Bytes,
        options: &ReadOptions,
        keys_only: bool,
    ) -> Result<Option<ScanEntry>> {
        let read = async {
            let mut start = self.begin_read(key.clone(), options).await?;
            if self.session.is_some() {
                // As the pages: a long scan must not leave its session with what it cannot forget.
                start.level = of_majority(start.level, start.owners().count());
            }
            match start.bucket().mode {
                Mode::Siblings => {
                    let done = Box::pin(self.read_siblings(start, options, keys_only)).await?;
                    Ok(siblings::scanned(key, done, keys_only))
                }
                Mode::Lww | Mode::Strong => {
                    let Read { value, live } = self.run_read(start, options, keys_only).await?;
                    // Of a strong key the read brings it in any case.
                    let value = value.filter(|_| !keys_only);
                    Ok(live.map(|live| ScanEntry {
                        key,
                        siblings: value.iter().cloned().collect(),
                        is_merged: value.is_some(),
                        value,
                        version: live.version,
                        expires_at_ms: live.expires_at_ms,
                        sibling_ends: Vec::new(),
                    }))
                }
            }
        };
        self.counted_read(read.await)
    }

    /// What a page has found after a cursor, and its session has seen besides.
    pub(crate) fn part(&self, after: Bytes, done: ScanDone, options: &ScanOptions) -> Part {
        let part = Part::new(
            &self.view(),
            after,
            done,
            self.judged_ms(),
            options.keys_only,
        );
        let mut part = part.with_prefix(options.prefix.clone());
        match self.session {
            Some(_) => self.heed(&mut part),
            None => part.forget_gone(),
        }
        part
    }

    /// Sees to it that its session is shown no less than it has seen.
    pub(crate) fn heed(&self, part: &mut Part) {
        if let Some(session) = &self.session {
            part.heed(&session.lock());
        }
    }

    /// How much its session has noted; nothing without one.
    pub(crate) fn uses(&self) -> u64 {
        let session = self.session.as_ref();
        session.map_or(0, |session| session.lock().uses())
    }

    /// Whether its session has forgotten something that it had noted after so many uses.
    pub(crate) fn has_forgotten_since(&self, uses: u64) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|session| session.lock().has_forgotten_since(uses))
    }

    /// Counts the first key of a part as given out, which its session remembers.
    pub(crate) fn pass(&self, part: &mut Part) {
        let mut session = self.session.as_ref().map(|session| session.lock());
        part.pass(session.as_deref_mut());
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.client.view()
    }

    /// The time by which expiry is judged, in milliseconds since the Unix epoch.
    pub(crate) fn judged_ms(&self) -> u64 {
        let shared = self.client.shared();
        let now = shared.clock.now();
        shared.core().judged_ms(now)
    }

    /// The time by which expiry is set, in milliseconds since the Unix epoch.
    #[doc(hidden)]
    pub fn now_ms(&self) -> u64 {
        let shared = self.client.shared();
        let now = shared.clock.now();
        shared.core().clock.corrected_ms(now)
    }

    /// Runs a future where the client's work runs.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.client.shared().runtime.spawn(future)
    }

    /// Why that gave no result.
    pub(crate) fn lost(&self, what: &str) -> Error {
        self.client.shared().lost(what)
    }
}
