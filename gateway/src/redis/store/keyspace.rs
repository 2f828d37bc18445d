//! Scans, flushes and `RENAME`. None of them is atomic.

use super::key::done;
use super::write::until;
use super::{Done, Failure, Result, Target};
use annulet::{Entry, ScanOptions, WriteOptions};
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use annulet_redis::Reply;
use annulet_redis::command::{Keyspace, Scan};
use annulet_redis::cursor::Cursor;
use annulet_redis::operation::{Operation, Write};
use annulet_redis::pattern::Pattern;
use annulet_redis::plan::Consistency;
use bytes::Bytes;
use std::time::Duration;

impl Target<'_> {
    pub(super) async fn run_keyspace(&self, command: Keyspace) -> Result<Done> {
        let _admitted = match command {
            Keyspace::Rename { .. } => None,
            _ => Some(self.store.reads.admit_listing().await?),
        };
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
            Keyspace::Scan(scan) => self.scan(&scan).await,
            Keyspace::Keys(pattern) => self.keys(&pattern).await,
            Keyspace::Size => {
                let (mut scan, mut count) = (self.bucket.scan(listing(Bytes::new()))?, 0);
                while let Some(page) = scan.next_page().await? {
                    count += page.entries.len();
                }
                Ok(read(vec![Reply::count(count)]))
            }
            Keyspace::Flush => {
                self.bucket.clear().await?;
                Ok(Done::written(Reply::OK))
            }
            Keyspace::FlushAll => {
                let mut deleted = 0;
                for (bucket, _) in self.store.databases.values() {
                    match bucket.clear().await.map_err(Failure::from) {
                        Err(failure) if deleted > 0 => return Err(failure.after_write()),
                        cleared => deleted += cleared?,
                    }
                }
                Ok(Done::written(Reply::OK))
            }
        }
    }

    async fn keys(&self, pattern: &Pattern) -> Result<Done> {
        let (matcher, mut tally, mut keys) = (pattern.compile(), self.tally(), Vec::new());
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
        let (mut keys, next) = self.page(scan).await?;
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
            let page = match tokio::time::timeout(PAGE_TIME_MAX, native.next_page()).await {
                Ok(page) => Some(page?.unwrap_or_default()),
                Err(_) => native.partial_page(),
            };
            let Some(page) = page else { continue };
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

    /// Copies the key, then deletes it. Returns whether it did, or `None` if there is no such key.
    async fn rename(&self, from: &[u8], to: &[u8], if_absent: bool) -> Result<Option<bool>> {
        if from == to {
            return Ok(self.head(from).await?.map(|_| false));
        }
        if self.rules.consistency == Consistency::Strong {
            return self.rename_strong(from, to, if_absent).await;
        }
        let Some((entry, _memory)) = self.get(from).await? else {
            return Ok(None);
        };
        if if_absent && self.head(to).await?.is_some() {
            return Ok(Some(false));
        }
        self.copy(to, entry, false).await?;
        self.write(from, Write::Delete)
            .await
            .map_err(Failure::after_write)?;
        Ok(Some(true))
    }

    /// If the source changes after the copy, both keys stay. Deleting the source would lose that
    /// change, and copying again could overwrite a change of the copy.
    async fn rename_strong(&self, from: &[u8], to: &[u8], if_absent: bool) -> Result<Option<bool>> {
        let mut update = self
            .bucket
            .begin_update(from, &WriteOptions::default())
            .await?;
        let Some((entry, _memory)) = self.store.reads.get_for_update(&mut update).await? else {
            return Ok(None);
        };
        if !self.copy(to, entry, if_absent).await? {
            return Ok(Some(false));
        }
        let is_deleted = self.commit(from, &mut update, Write::Delete).await;
        if !is_deleted.map_err(Failure::after_write)? {
            let why = "the key was copied but not deleted, because it changed in between";
            return Err(Failure::Unknown(why.to_owned()));
        }
        Ok(Some(true))
    }

    async fn copy(&self, to: &[u8], entry: Entry, if_absent: bool) -> Result<bool> {
        let ttl = until(entry.expires_at_ms);
        if if_absent {
            return self.put_if_absent(to, entry.value, ttl).await;
        }
        self.put(to, Some(entry.value), ttl).await.map(|()| true)
    }
}

fn read(replies: Vec<Reply>) -> Done {
    Done {
        replies,
        ..Done::default()
    }
}

fn listing(prefix: Bytes) -> ScanOptions {
    ScanOptions {
        keys_only: true,
        page_entries: PAGE_ENTRIES_MAX,
        prefix,
        ..ScanOptions::default()
    }
}

/// With a rare prefix, `SCAN` returns a short page after this long, before its caller times out.
const PAGE_TIME_MAX: Duration = Duration::from_millis(250);
