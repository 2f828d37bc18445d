//! Writing records, so that writing them again after a failure gives the same result.

mod absent;

use super::RestoreArgs;
use super::journal::{Journal, Receipt, Tally};
use super::sample::{self, Sampler};
use super::target::Target;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::retry;
use crate::transfer::backup::chunk::{Chunk, Record};
use crate::transfer::backup::{RESUME, RequestArgs, now_ms};
use crate::transfer::is_over_quota;
use crate::transfer::space::SpaceGuard;
use annulet::{Bucket, Client, Context, Level, Mode, ReadOptions, Ttl, WriteOptions};
use bytes::Bytes;
use futures_util::future::join_all;
use std::cell::Cell;
use std::collections::HashMap;
use std::time::Duration;

pub(super) struct Writer<'a> {
    client: &'a Client,
    journal: &'a Journal<'a>,
    requests: RequestArgs,
    is_dry_run: bool,
    progress: &'a Progress,
    guard: SpaceGuard,
    /// Set after a read from all replicas has failed, so that later reads do not wait again.
    is_replica_down: Cell<bool>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        client: &'a Client,
        journal: &'a Journal<'a>,
        args: &RestoreArgs,
        progress: &'a Progress,
    ) -> Self {
        Self {
            client,
            journal,
            requests: args.requests,
            is_dry_run: args.dry_run,
            progress,
            guard: SpaceGuard::new(
                client,
                args.transfer.shard.map_or(1, |shard| shard.count).into(),
            ),
            is_replica_down: Cell::new(false),
        }
    }

    /// Writes the records of a chunk, and then its entry in the journal.
    pub(super) async fn write(
        &self,
        target: &Target<'_>,
        chunk: &Chunk,
        records: Vec<Record>,
    ) -> Result<Tally, Failure> {
        let limit = self.client.view().value_bytes_max as usize;
        let fitting = records.iter().filter(|record| record.fits(limit));
        let sampled = sample::choose(fitting).map(|record| record.key.clone());
        let tally = self.write_batches(target, chunk, records).await?;
        if self.is_dry_run {
            return Ok(tally);
        }
        let sampler = Sampler {
            client: self.client,
            target,
            requests: self.requests,
        };
        let sample = match sampled {
            Some(key) => sampler.take(&key).await.map_err(|failure| {
                failure.advise(format!("the restore is incomplete; {CHECK} {RESUME}"))
            })?,
            None => None,
        };
        let receipt = Receipt { tally, sample };
        self.journal.record(target, chunk, &receipt).await?;
        Ok(tally)
    }

    async fn write_batches(
        &self,
        target: &Target<'_>,
        chunk: &Chunk,
        records: Vec<Record>,
    ) -> Result<Tally, Failure> {
        let limit = self.client.view().value_bytes_max as usize;
        let mut tally = Tally::default();
        let mut records = records.into_iter().enumerate().peekable();
        while records.peek().is_some() {
            let mut batch = Vec::new();
            let mut positions = Vec::new();
            let mut bytes = 0;
            let now_ms = now_ms();
            while batch.len() < BATCH_KEYS
                && bytes < BATCH_BYTES
                && let Some((position, record)) = records.next()
            {
                match record.live(now_ms) {
                    None => tally.expired += 1,
                    // The verification has refused these, unless `--skip-oversized` was given.
                    Some(record) if !record.fits(limit) => tally.skipped += 1,
                    Some(record) => {
                        bytes += record.bytes();
                        batch.push(record);
                        positions.push(position);
                    }
                }
            }
            if !self.is_dry_run {
                let admitted =
                    (self.guard).admit(&target.policy.name, batch.len() as u64, bytes as u64);
                admitted
                    .await
                    .map_err(|failure| failure.advise(OUT_OF_SPACE))?;
            }
            if target.keeps_existing {
                tally += self.write_absent(target, chunk, &positions, &batch).await?;
                continue;
            }
            tally += Tally::of(&batch);
            if !self.is_dry_run {
                let say = |text: &str| self.progress.say(text);
                retry(|is_retry| self.write_batch(target, &batch, is_retry), say).await?;
            }
        }
        Ok(tally)
    }

    /// Waits for every write even if one fails, so that none is in flight during the retry.
    async fn write_batch(
        &self,
        target: &Target<'_>,
        batch: &[Record],
        is_retry: bool,
    ) -> annulet::Result<()> {
        let bucket = &self.client.bucket(&target.policy.name);
        let mode = target.policy.mode;
        if mode == Mode::Siblings {
            let replace = is_retry || target.holds_data;
            let writes = batch.iter();
            let writes = writes.map(|record| self.write_siblings(bucket, record, replace));
            return join_all(writes).await.into_iter().collect();
        }
        // The keys of one call share an expiry time.
        let mut groups: HashMap<Option<u64>, Vec<(Bytes, Bytes)>> = HashMap::new();
        for Record { key, values } in batch {
            for value in values {
                let group = groups.entry(value.expires_at_ms).or_default();
                group.push((key.clone(), value.bytes.clone()));
            }
        }
        let writes = groups.into_iter().map(|(expiry, entries)| async move {
            let options = self.options(mode, expiry);
            bucket.multi_put_with(entries, &options).await
        });
        let mut results = join_all(writes).await.into_iter().flatten();
        results.try_for_each(|written| written.map(drop))
    }

    /// Writes all values under one context: they replace the current values, but not each other.
    async fn write_siblings(
        &self,
        bucket: &Bucket,
        record: &Record,
        replace: bool,
    ) -> annulet::Result<()> {
        let mut context = None;
        if replace {
            context = self.context(bucket, &record.key).await?;
        }
        for value in &record.values {
            let options = WriteOptions {
                context: context.clone(),
                ..self.options(Mode::Siblings, value.expires_at_ms)
            };
            let bytes = value.bytes.clone();
            bucket.put_with(&record.key, bytes, &options).await?;
        }
        Ok(())
    }

    async fn context(&self, bucket: &Bucket, key: &[u8]) -> annulet::Result<Option<Context>> {
        let get = |options| async move { bucket.get_with(key, &options).await };
        let entry = self.read_all(Mode::Siblings, get).await?;
        Ok(entry.map(|entry| entry.context))
    }

    /// Reads from all replicas if it can, because a write may have reached only one.
    async fn read_all<T, F: Future<Output = annulet::Result<T>>>(
        &self,
        mode: Mode,
        read: impl Fn(ReadOptions) -> F,
    ) -> annulet::Result<T> {
        let options = |level, timeout| ReadOptions {
            level,
            timeout: Some(timeout),
            ..ReadOptions::default()
        };
        let timeout = self.requests.timeout;
        if mode != Mode::Strong && !self.is_replica_down.get() {
            match read(options(Some(Level::All), timeout.min(ALL_TIMEOUT))).await {
                Err(error) if error.is_retryable() => self.is_replica_down.set(true),
                result => return result,
            }
        }
        read(options(self.requests.level(mode, Level::Quorum), timeout)).await
    }

    fn options(&self, mode: Mode, expires_at_ms: Option<u64>) -> WriteOptions {
        WriteOptions {
            level: self.requests.level(mode, Level::Quorum),
            timeout: Some(self.requests.timeout),
            ttl: expires_at_ms.map_or(Ttl::Never, Ttl::Until),
            keep_ttl: false,
            context: None,
        }
    }
}

/// [Repeats](retry::repeat) a write, and advises on how to resume if it still fails.
/// Quota refusals are retried too, because a node may not have seen the suspension yet.
pub(super) async fn retry<T>(
    attempt: impl AsyncFnMut(bool) -> annulet::Result<T>,
    say: impl Fn(&str),
) -> Result<T, Failure> {
    let result = retry::repeat("a batch", attempt, say).await;
    result.map_err(|error| {
        let cause = if is_over_quota(&error) {
            "a quota or a group limit is in force; raise it if you restore selected keys, then"
        } else {
            CHECK
        };
        Failure::from(error).advise(format!("the restore is incomplete; {cause} {RESUME}"))
    })
}

const CHECK: &str = "check `annulet cluster status`, then";
const OUT_OF_SPACE: &str = "the restore is incomplete; add capacity or free disk space, and run \
                            the same command to resume, or delete the restored bucket";
/// A batch ends at either size.
const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 2 << 20;
/// The longest wait for a replica that may be down.
const ALL_TIMEOUT: Duration = Duration::from_secs(10);
