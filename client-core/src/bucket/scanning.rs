//! Scans, and the bucket operations that [`Scan`] builds on.

use super::route::Kind;
use super::strong::refuse_read_level;
use super::{Bucket, Live, Read, siblings};
use crate::driver::run::run;
use crate::net::host::Host;
use crate::options::{ReadOptions, expires_at_ms};
use crate::scan::{Scan, ScanEntry, ScanOptions};
use crate::statistics::add;
use annulet_coordinator::agreement::Agreed;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::scan::part::Part;
use annulet_coordinator::scan::{
    PageLimits, ScanDone, ScanOperation, Scanned, Selection, position,
};
use annulet_coordinator::session::of_majority;
use annulet_coordinator::siblings::read::SiblingsDone;
use annulet_coordinator::{Error, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::view::View;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::Arc;
use tokio::task::JoinHandle;

impl Bucket {
    /// Iterates over the bucket's entries, a page at a time.
    ///
    /// ```
    #[doc = connected!()]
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
    /// `InvalidInput` if the page size is out of range, the prefix or `start_after` is too long, or
    /// the cursor is invalid.
    pub fn scan(&self, options: ScanOptions) -> Result<Scan> {
        Scan::new(self.clone(), options)
    }

    /// Scans one token range, from a cursor. `part` is the cursor and the selected keys.
    pub(crate) async fn scan_part(
        &self,
        part: (Bytes, Selection),
        limits: PageLimits,
        options: &ReadOptions,
    ) -> Result<ScanDone> {
        let counters = &self.client.shared().counters;
        add(&counters.scans, 1);
        let attempt = |timeout| {
            let part = part.clone();
            let options = options.with_timeout(timeout);
            async move { self.try_scan_part(part, limits, &options).await }
        };
        let done = self.retrying(Side::Read, options.timeout, attempt).await;
        done.inspect_err(|_| add(&counters.errors, 1))
    }

    async fn try_scan_part(
        &self,
        part: (Bytes, Selection),
        limits: PageLimits,
        options: &ReadOptions,
    ) -> Result<ScanDone> {
        let (after, selection) = part;
        let shared = self.client.shared();
        loop {
            let start = self.begin_part(&after, &selection, options).await?;
            let (hasher, deadline_ms) = (start.hasher(), start.deadline_ms);
            let span =
                tracing::debug_span!("annulet.scan", bucket = %self.name, level = %start.level);
            let operation = ScanOperation::new(start, after.clone(), &selection, limits)?;
            let Some(session) = &self.session else {
                return run(span, shared, operation, deadline_ms).await;
            };
            let search = operation.search(&session.lock());
            let Some(search) = search else {
                let operation = operation.in_session(&session.lock())?;
                return run(span, shared, operation, deadline_ms).await;
            };
            let found = Box::pin(run(span, shared, search, deadline_ms)).await?;
            session.lock().handle_search(hasher, found);
        }
    }

    async fn begin_part(
        &self,
        after: &[u8],
        selection: &Selection,
        options: &ReadOptions,
    ) -> Result<OpContext> {
        let shared = self.client.shared();
        shared.check_open()?;
        let level = options.level.or(shared.config.level);
        let timeout_ms = self.timeout_ms(options.timeout);
        let start = self
            .begin(timeout_ms, |core, now| {
                let mut start = core.begin_scan(now, &self.name, level, timeout_ms)?;
                let group = start.hasher().group(&selection.prefix);
                start.hash = group.unwrap_or_else(|| position(after));
                self.admit_call(&mut start, Side::Read.into())?;
                Ok(start)
            })
            .await?;
        if start.bucket().mode == Mode::Strong {
            refuse_read_level(options)?;
        }
        Ok(start)
    }

    /// Reads a key that a scan has found, if it still has a value.
    #[doc(hidden)]
    pub async fn read_scanned(
        &self,
        key: Bytes,
        options: &ReadOptions,
        keys_only: bool,
    ) -> Result<Option<ScanEntry>> {
        let read = async {
            let mut start = self.begin_read(key.clone(), options).await?;
            if self.session.is_some() {
                // Read at a majority, as pages do, so that a long scan does not fill the session
                // with keys that it cannot evict.
                start.level = of_majority(start.level, start.replicas().count());
            }
            match start.bucket().mode {
                Mode::Siblings => {
                    let done = Box::pin(self.read_siblings(start, options, keys_only)).await?;
                    Ok(siblings::scanned(key, done, keys_only, self.judged_ms()))
                }
                Mode::Lww | Mode::Strong => {
                    let Read { value, live, .. } = self.run_read(start, options, keys_only).await?;
                    Ok(live.map(|live| plain_entry(key, value, live, keys_only)))
                }
            }
        };
        self.counted_read(read.await)
    }

    /// Builds a part from a page and the keys that the session has seen.
    pub(crate) fn part(&self, done: ScanDone, now_ms: u64, options: &ScanOptions) -> Part {
        let part = Part::new(&self.view(), done);
        let mut part = part.with_prefix(options.prefix.clone());
        match self.session {
            Some(_) => self.apply_session(&mut part),
            None => part.forget_gone(now_ms),
        }
        part
    }

    /// Keeps the part from returning anything older than the session has seen.
    pub(crate) fn apply_session(&self, part: &mut Part) {
        if let Some(session) = &self.session {
            part.apply_session(&session.lock());
        }
    }

    /// The session's use counter; 0 without a session.
    pub(crate) fn uses(&self) -> u64 {
        let session = self.session.as_ref();
        session.map_or(0, |session| session.lock().uses())
    }

    /// Whether the session has evicted a key that it recorded after its counter was `uses`.
    pub(crate) fn has_forgotten_since(&self, uses: u64) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|session| session.lock().has_forgotten_since(uses))
    }

    /// Marks the first key of a part as returned, and records it in the session.
    pub(crate) fn pass(&self, part: &mut Part) -> Option<Scanned> {
        let mut session = self.session.as_ref().map(|session| session.lock());
        part.pass(session.as_deref_mut())
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.client.view()
    }

    /// The time against which expiry is checked, in milliseconds since the Unix epoch.
    pub(crate) fn judged_ms(&self) -> u64 {
        let shared = self.client.shared();
        let now = shared.clock.now();
        shared.core().judged_ms(now)
    }

    /// The time from which TTLs count, in milliseconds since the Unix epoch.
    #[doc(hidden)]
    pub fn now_ms(&self) -> u64 {
        let shared = self.client.shared();
        let now = shared.clock.now();
        shared.core().clock.corrected_ms(now)
    }

    /// Spawns a task on the client's runtime.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.client.shared().runtime.spawn(future)
    }

    /// The error for a task that exited without a result.
    pub(crate) fn lost(&self, what: &str) -> Error {
        self.client.shared().lost(what)
    }
}

/// The entry of a key whose replicas agree, if it has a value at `now_ms`.
pub(crate) fn agreed_entry(
    key: Bytes,
    state: Agreed,
    merge: Option<Merge>,
    now_ms: u64,
    keys_only: bool,
) -> Option<ScanEntry> {
    let (version, expires_at_ms, value) = match state {
        _ if !state.is_live(now_ms) => return None,
        Agreed::Absent => return None,
        Agreed::Record(head, value) => (head.version.to_string(), expires_at_ms(&head), value),
        Agreed::Register(head, value) => (head.version.to_string(), head.expires_at_ms, value),
        Agreed::Siblings { record, .. } => {
            let done = SiblingsDone::without_context(record, merge, now_ms, !keys_only);
            return siblings::scanned(key, done, keys_only, now_ms);
        }
    };
    let live = Live {
        version,
        expires_at_ms,
    };
    Some(plain_entry(key, value, live, keys_only))
}

fn plain_entry(key: Bytes, value: Option<Bytes>, live: Live, keys_only: bool) -> ScanEntry {
    // A strong read may return the value even if only the header was requested.
    let value = value.filter(|_| !keys_only);
    ScanEntry {
        key,
        siblings: value.iter().cloned().collect(),
        is_merged: value.is_some(),
        value,
        version: live.version,
        expires_at_ms: live.expires_at_ms,
        sibling_ends: Vec::new(),
        sibling_ids: Vec::new(),
    }
}
