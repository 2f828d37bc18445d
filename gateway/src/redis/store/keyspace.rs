//! Scans and flushes. None of them is atomic.

use super::key::done;
use super::{Done, Failure, Opened, Result, Target};
use annulet::{ScanOptions, ScanPage};
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use annulet_redis::Reply;
use annulet_redis::command::{Keyspace, Scan};
use annulet_redis::cursor::Cursor;
use annulet_redis::operation::Operation;
use annulet_redis::pattern::Pattern;
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::{Mutex, SetOnce};

/// Records that a connection's client, whose address it has, has closed it.
#[derive(Clone, Default)]
pub(in crate::redis) struct Departure(Arc<(SetOnce<()>, Option<SocketAddr>)>);

impl Departure {
    pub(in crate::redis) fn of(peer: SocketAddr) -> Self {
        Self(Arc::new((SetOnce::new(), Some(peer))))
    }

    /// One that is never recorded.
    pub(super) fn never(&self) -> Self {
        self.0.1.map(Self::of).unwrap_or_default()
    }

    pub(in crate::redis) fn record(&self) {
        self.0.0.set(()).ok();
    }

    /// Runs work that writes nothing, unless the client leaves first. A client that has only
    /// finished sending looks the same, so there is a grace period.
    async fn cancelling<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let departed = async {
            self.0.0.wait().await;
            tokio::time::sleep(DEPARTURE_GRACE).await;
        };
        tokio::select! {
            result = work => Ok(result),
            () = departed => Err(Failure::refused("TRYAGAIN the client has closed the connection")),
        }
    }
}

/// The flushes of one database, which run one at a time and are numbered from 1.
#[derive(Default)]
pub(super) struct Flushes {
    started: AtomicU64,
    last_completed: Mutex<u64>,
}

impl Target<'_> {
    pub(super) async fn run_keyspace(&self, command: Keyspace) -> Result<Done> {
        match command {
            Keyspace::Rename {
                from,
                to,
                if_absent,
            } => Ok(Done::written(
                match self.rename(&from, &to, if_absent).await? {
                    None => Reply::error("ERR no such key"),
                    Some(is_renamed) if if_absent => Reply::Integer(is_renamed.into()),
                    Some(_) => Reply::OK,
                },
            )),
            Keyspace::Scan(scan) => self.list(self.scan(&scan)).await,
            Keyspace::Keys(pattern) => self.list(self.keys(&pattern)).await,
            Keyspace::Size => self.list(self.count()).await,
            Keyspace::Flush => {
                self.flush(self.opened).await?;
                Ok(Done::written(Reply::OK))
            }
            Keyspace::FlushAll => {
                let mut deleted = 0;
                let view = self.store.client.view();
                for opened in self.store.databases.values() {
                    let database = &opened.database;
                    if database.is_created_on_use && view.bucket_named(&database.bucket).is_none() {
                        continue;
                    }
                    match self.flush(opened).await {
                        Err(failure) if deleted > 0 => return Err(failure.after_write()),
                        cleared => deleted += cleared?,
                    }
                }
                Ok(Done::written(Reply::OK))
            }
        }
    }

    async fn list(&self, listing: impl Future<Output = Result<Done>>) -> Result<Done> {
        let admitted = async {
            let _admitted = self.store.reads.admit_listing(self.bucket).await?;
            listing.await
        };
        self.departure.cancelling(admitted).await?
    }

    /// Returns the number of keys that this call has deleted.
    ///
    /// A running flush finishes even if its client leaves, so that the client's retry can succeed.
    /// It may have passed keys that were written since, so all flushes that arrive meanwhile share
    /// one more pass, which finds little to delete.
    async fn flush(
        &self,
        Opened {
            bucket, flushes, ..
        }: &Opened,
    ) -> Result<u64> {
        let started_earlier = flushes.started.load(SeqCst);
        let mut last_completed = self
            .departure
            .cancelling(flushes.last_completed.lock())
            .await?;
        if *last_completed > started_earlier {
            return Ok(0);
        }
        let _admitted = self.store.reads.admit_listing(bucket).await?;
        let number = flushes.started.fetch_add(1, SeqCst) + 1;
        let from = self.departure.0.1.map(tracing::field::display);
        let name = bucket.name();
        tracing::info!(target: "annulet::audit", bucket = name, from, "flushing a Redis database");
        let deleted = bucket.clear().await?;
        *last_completed = number;
        Ok(deleted)
    }

    async fn count(&self) -> Result<Done> {
        let mut scan = self.bucket.scan(listing(Bytes::new()))?;
        let mut count = 0;
        while let Some(page) = scan.next_page().await? {
            count += page.entries.len();
        }
        Ok(read(vec![Reply::count(count)]))
    }

    async fn keys(&self, pattern: &Pattern) -> Result<Done> {
        let matcher = pattern.compile();
        let mut tally = self.tally();
        let mut keys = Vec::new();
        let mut scan = self.bucket.scan(listing(pattern.prefix()))?;
        while let Some(page) = scan.next_page().await? {
            let matching = page
                .entries
                .iter()
                .filter(|entry| matcher.matches(&entry.key));
            let matching = matching.map(|entry| Reply::bulk(entry.key.to_vec()));
            keys.extend(tally.add(read(matching.collect()))?);
        }
        Ok(done(vec![Reply::Array(keys)], tally.memory, false))
    }

    async fn scan(&self, scan: &Scan) -> Result<Done> {
        let view = self.store.client.view();
        let bucket = view.bucket_named(self.bucket.name());
        let (mut keys, next) = match bucket.map(|bucket| view.hasher(bucket.number)) {
            Some(hasher) if hasher.is_grouped() => self.grouped_page(scan, hasher).await?,
            Some(_) | None => self.page(scan).await?,
        };
        let matcher = scan.pattern.compile();
        keys.retain(|key| matcher.matches(key));
        if let Some(wanted) = &scan.type_name {
            let groups =
                Vec::from_iter(keys.iter().map(|key| (key.clone(), vec![Operation::Type])));
            let mut types = self
                .run_groups(&groups, &mut self.tally())
                .await?
                .into_iter();
            keys.retain(|_| match types.next().as_deref() {
                Some([Reply::Status(name)]) => wanted.eq_ignore_ascii_case(name.as_bytes()),
                _ => false,
            });
        }
        let keys = keys.iter().map(|key| Reply::bulk(key.to_vec())).collect();
        let cursor = Reply::bulk(next.map_or(0, Cursor::number).to_string());
        Ok(read(vec![Reply::Array(vec![cursor, Reply::Array(keys)])]))
    }

    /// Returns all keys from the scan's cursor up to a later one; `None` is the end of the ring.
    /// A page ends only between two cursors, so no key is repeated or skipped.
    async fn page(&self, scan: &Scan) -> Result<(Vec<Bytes>, Option<Cursor>)> {
        let mut native = self.bucket.scan(ScanOptions {
            // The last key only marks the start of the next page.
            page_entries: scan.count + 1,
            cursor: Some(scan.cursor.to_native()),
            ..listing(scan.pattern.prefix())
        })?;
        let mut keys = Vec::new();
        let next = loop {
            let page = timely_page(&mut native).await?;
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            match page.cursor.as_deref().and_then(Cursor::from_native) {
                None => return Ok((keys, None)),
                Some(next) if next > scan.cursor => break next,
                Some(_) => {}
            }
        };
        let view = self.store.client.view();
        if let Some(bucket) = view.bucket_named(self.bucket.name()) {
            keys.retain(|key| Cursor::at(view.hash(bucket.number, key).0) < next);
        }
        Ok((keys, Some(next)))
    }
}

/// The next page, or the part of it that arrives in time.
pub(super) async fn timely_page(scan: &mut annulet::Scan) -> Result<ScanPage> {
    loop {
        if let Ok(page) = tokio::time::timeout(PAGE_TIME_MAX, scan.next_page()).await {
            return Ok(page?.unwrap_or_default());
        }
        if let Some(page) = scan.partial_page() {
            return Ok(page);
        }
    }
}

fn read(replies: Vec<Reply>) -> Done {
    Done {
        replies,
        ..Done::default()
    }
}

pub(super) fn listing(prefix: Bytes) -> ScanOptions {
    ScanOptions {
        keys_only: true,
        page_entries: PAGE_ENTRIES_MAX,
        prefix,
        ..ScanOptions::default()
    }
}

/// With a rare prefix, `SCAN` returns a short page after this long, before its caller times out.
const PAGE_TIME_MAX: Duration = Duration::from_millis(250);
const DEPARTURE_GRACE: Duration = Duration::from_secs(1);
