//! The progress of a restore, kept in a temporary bucket of the target cluster.
//!
//! Unlike a local file, the bucket cannot outlive the data that it describes, and any machine can
//! resume from it. It has six kinds of keys:
//! - `progress`: the time of the latest claim or chunk. Six hours later, all claims are void;
//! - `BUCKET_NUMBER`: a random claim, written before the first key is restored into that bucket;
//! - `quota/BUCKET_NUMBER`: the bucket's quota in bytes, written before it is suspended;
//! - `group-limit/BUCKET_NUMBER`: the same for its group limit;
//! - `CLAIM/CHUNK`: the tally and the sample of a chunk, written after all of its keys;
//! - `CLAIM/CHUNK/POSITION`: present while a selective restore writes the siblings of that record.

use super::RestoreArgs;
use super::quota::Limit;
use super::sample::{Sample, Sampler};
use super::target::{Target, refused};
use super::writer::retry;
use crate::failure::Failure;
use crate::pages::Pages;
use crate::seeds;
use crate::transfer::backup::chunk::{Chunk, Record};
use crate::transfer::backup::complete::Backup;
use crate::transfer::backup::manifest::{SavedBucket, Sha256, hexadecimal};
use crate::transfer::backup::{RequestArgs, is_stale, now_ms};
use annulet::{BucketOptions, Client, Level, Mode, ScanOptions, WriteOptions};
use annulet_protocol::limits::BUCKETS_MAX;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashMap;
use std::ops::AddAssign;

/// The start of the name of a journal's bucket.
pub(in crate::transfer) const JOURNAL_PREFIX: &str = "annulet-restore-";

pub(super) struct Journal<'a> {
    client: &'a Client,
    requests: RequestArgs,
    name: String,
    exists: bool,
    /// Whether the earlier runs are too old to build on, because the data may have changed since.
    is_void: bool,
    /// The entries of earlier runs.
    entries: HashMap<String, String>,
}

/// The outcome of restoring some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Tally {
    /// The keys that were written, and their size with their values.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) expired: u64,
    /// The keys that exceed the cluster's limits.
    pub(super) skipped: u64,
    /// The selected keys that were left alone because they exist.
    #[serde(default)]
    pub(super) existing: u64,
    /// The keys that an earlier run or a shard has written, and their size.
    #[serde(default)]
    pub(super) skipped_as_restored: u64,
    #[serde(skip)]
    pub(super) earlier_bytes: u64,
}

/// The entry of a chunk.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    #[serde(flatten)]
    pub(super) tally: Tally,
    /// `None` if the chunk has no key to restore, or its sampled key was gone at once.
    pub(super) sample: Option<Sample>,
}

impl<'a> Journal<'a> {
    /// Reads the journal of an interrupted restore of the same buckets and keys, if there is one.
    pub(super) async fn load(
        client: &'a Client,
        backup: &Backup,
        buckets: &[&SavedBucket],
        args: &RestoreArgs,
    ) -> Result<Self, Failure> {
        let names: Vec<_> = buckets.iter().map(|bucket| &bucket.policy.name).collect();
        let mut identity = json!([backup.sha256, names, args.rename]).to_string();
        if args.keys.is_partial() {
            identity += &json!([args.keys.identity(), args.overwrite]).to_string();
        }
        let name = format!("{JOURNAL_PREFIX}{:.16}", Sha256::of(identity.as_bytes()));
        let mut journal = Self {
            client,
            requests: args.requests,
            exists: client.newest_view().await?.bucket_named(&name).is_some(),
            name,
            is_void: false,
            entries: HashMap::new(),
        };
        if journal.exists {
            let options = ScanOptions {
                level: args.requests.level(Mode::Lww, Level::Quorum),
                timeout: Some(args.requests.timeout),
                ..ScanOptions::default()
            };
            let mut pages = Pages::of(client.bucket(&journal.name), options, None)?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            while let Some(page) = pages.next(|_| ()).await? {
                for entry in page.entries {
                    let value = text(&entry.value.unwrap_or_default());
                    journal.entries.insert(text(&entry.key), value);
                }
            }
            // Releases before 0.7.0 record no time.
            let at_ms = journal.entries.get(PROGRESS).and_then(|at| at.parse().ok());
            journal.is_void = !journal.entries.is_empty() && at_ms.is_none_or(is_stale);
        }
        Ok(journal)
    }

    pub(super) fn exists(&self) -> bool {
        self.exists
    }

    pub(super) fn is_void(&self) -> bool {
        self.is_void
    }

    pub(super) async fn create(
        &mut self,
        targets: &[Target<'_>],
        warnings: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if self.exists {
            return Ok(());
        }
        let new = targets.iter().filter(|target| target.existing.is_none());
        if self.client.view().buckets.len() + new.count() >= BUCKETS_MAX {
            warnings.push("the cluster is at its bucket limit, so progress is not saved".into());
            return Ok(());
        }
        let options = BucketOptions::new(Mode::Lww);
        let created = self.client.create_bucket(&self.name, &options).await;
        created.map_err(refused)?;
        self.exists = true;
        Ok(())
    }

    /// The claim of an earlier run on a bucket.
    pub(super) fn earlier_claim(&self, bucket_number: u32) -> Option<String> {
        let claim = self.entries.get(&bucket_number.to_string());
        claim.filter(|_| !self.is_void).cloned()
    }

    /// Starts on a bucket. The new claim invalidates any chunks that earlier runs recorded for it.
    pub(super) async fn claim(&self, bucket_number: u32) -> Result<String, Failure> {
        let claim = hexadecimal(&seeds::draw::<8>()?);
        self.put(&bucket_number.to_string(), &claim).await?;
        Ok(claim)
    }

    /// Makes all claims in the journal valid, so void ones must have been replaced.
    pub(super) async fn record_progress(&self) -> Result<(), Failure> {
        self.put(PROGRESS, &now_ms().to_string()).await
    }

    /// The bytes of a limit that an earlier run has suspended.
    pub(super) fn earlier_limit(&self, bucket_number: u32, limit: Limit) -> Option<u64> {
        let bytes = self.entries.get(&limit_key(bucket_number, limit))?;
        bytes.parse().ok()
    }

    pub(super) async fn record_limit(
        &self,
        bucket_number: u32,
        limit: Limit,
        bytes: u64,
    ) -> Result<(), Failure> {
        let key = limit_key(bucket_number, limit);
        self.put(&key, &bytes.to_string()).await
    }

    /// The tallies of the chunks that earlier runs have restored and whose samples are unchanged,
    /// by chunk ID.
    pub(super) async fn restored(
        &self,
        target: &Target<'_>,
    ) -> Result<HashMap<String, Tally>, Failure> {
        let sampler = Sampler {
            client: self.client,
            target,
            requests: self.requests,
        };
        let receipts = target.saved.chunks.iter().filter_map(|chunk| {
            let receipt = serde_json::from_str(self.entries.get(&key(target, chunk))?);
            Some((chunk, receipt.ok()?))
        });
        let receipts: Vec<(_, Receipt)> = receipts.collect();
        let samples = receipts.iter().filter_map(|(_, receipt)| receipt.sample);
        let unchanged = sampler.unchanged(samples).await?;
        let intact = receipts.iter().filter(|(_, receipt)| match receipt.sample {
            Some(sample) => unchanged.contains(&sample),
            None => receipt.tally.keys + receipt.tally.existing == 0,
        });
        let tallies = intact.map(|(chunk, receipt)| (chunk.id(), receipt.tally.as_earlier()));
        Ok(tallies.collect())
    }

    /// Whether an earlier run has recorded a chunk, whatever has happened to its keys since.
    pub(super) fn has(&self, target: &Target<'_>, chunk: &Chunk) -> bool {
        self.entries.contains_key(&key(target, chunk))
    }

    pub(super) async fn record(
        &self,
        target: &Target<'_>,
        chunk: &Chunk,
        receipt: &Receipt,
    ) -> Result<(), Failure> {
        let value = json!(receipt).to_string();
        self.put(&key(target, chunk), &value).await?;
        self.record_progress().await
    }

    /// Whether an earlier run has begun the siblings of a record, and not ended them.
    pub(super) fn is_incomplete(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(super) async fn begin_record(&self, name: &str) -> annulet::Result<()> {
        self.put_once(name, "").await
    }

    pub(super) async fn end_record(&self, name: &str) -> annulet::Result<()> {
        if self.exists {
            let bucket = self.client.bucket(&self.name);
            bucket.delete_with(name, &self.options()).await?;
        }
        Ok(())
    }

    /// Deletes the journal of a complete restore. Returns a warning if that fails.
    pub(super) async fn remove(self) -> Option<String> {
        let name = &self.name;
        if !self.exists {
            return None;
        }
        let error = self.client.delete_bucket(name).await.err()?;
        Some(format!(
            "the restore is complete, but its temporary bucket remains ({error}); run `annulet \
             bucket delete {name}`"
        ))
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), Failure> {
        retry(|_| self.put_once(key, value), |_| ()).await
    }

    async fn put_once(&self, key: &str, value: &str) -> annulet::Result<()> {
        if self.exists {
            let bucket = self.client.bucket(&self.name);
            bucket
                .put_with(key, value.to_owned(), &self.options())
                .await?;
        }
        Ok(())
    }

    fn options(&self) -> WriteOptions {
        WriteOptions {
            level: self.requests.level(Mode::Lww, Level::Quorum),
            timeout: Some(self.requests.timeout),
            ..WriteOptions::default()
        }
    }
}

impl Tally {
    /// Counts these records as written.
    pub(super) fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut tally = Self::default();
        for record in records {
            tally.keys += 1;
            tally.bytes += record.bytes() as u64;
        }
        tally
    }

    /// This tally as a later run reports it.
    fn as_earlier(self) -> Self {
        Self {
            keys: 0,
            bytes: 0,
            skipped_as_restored: self.keys,
            earlier_bytes: self.bytes,
            ..self
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.expired += other.expired;
        self.skipped += other.skipped;
        self.existing += other.existing;
        self.skipped_as_restored += other.skipped_as_restored;
        self.earlier_bytes += other.earlier_bytes;
    }
}

/// Names a record by its position among the selected ones of its chunk. Its key must not be used,
/// because the journal is stored in every region.
pub(super) fn record_name(target: &Target<'_>, chunk: &Chunk, position: usize) -> String {
    format!("{}/{position}", key(target, chunk))
}

fn key(target: &Target<'_>, chunk: &Chunk) -> String {
    let claim = target.claim.as_deref().unwrap_or_default();
    format!("{claim}/{}", chunk.id())
}

fn limit_key(bucket_number: u32, limit: Limit) -> String {
    match limit {
        Limit::Quota => format!("quota/{bucket_number}"),
        Limit::Group => format!("group-limit/{bucket_number}"),
    }
}

const PROGRESS: &str = "progress";
