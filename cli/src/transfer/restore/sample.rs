//! The evidence that a restored chunk is still in its bucket: one of its keys, unchanged.

use super::target::Target;
use crate::failure::Failure;
use crate::pages::Pages;
use crate::transfer::backup::RequestArgs;
use crate::transfer::backup::chunk::Record;
use crate::transfer::backup::tags::{Tag, tag};
use annulet::{Client, Level, ScanEntry, ScanOptions};
use serde::{Deserialize, Serialize};

/// It does not hold the key, because the journal is stored in every region.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Sample {
    hash: u64,
    /// Covers the key and its version. Several keys can have one hash.
    tag: Tag,
}

/// Takes and checks the samples of one bucket.
pub(super) struct Sampler<'a> {
    pub(super) client: &'a Client,
    pub(super) target: &'a Target<'a>,
    pub(super) requests: RequestArgs,
}

/// The record that expires last. Among equals it is the first, which has been exposed to deletes
/// for the longest time.
pub(super) fn choose<'a>(records: impl Iterator<Item = &'a Record>) -> Option<&'a Record> {
    records.min_by_key(|record| {
        let ends = record.values.iter().map(|value| value.expires_at_ms);
        std::cmp::Reverse(ends.map(|at_ms| at_ms.unwrap_or(u64::MAX)).max())
    })
}

impl Sampler<'_> {
    /// The present state of a key, or `None` if it does not exist.
    pub(super) async fn take(&self, key: &[u8]) -> Result<Option<Sample>, Failure> {
        let view = self.client.view();
        let Some(bucket) = view.bucket_named(&self.target.policy.name) else {
            return Ok(None);
        };
        let hash = view.hash(bucket.number, key).0;
        let entry = self.find(hash, |entry| entry.key == key).await?;
        Ok(entry.as_ref().map(tag).map(|tag| Sample { hash, tag }))
    }

    pub(super) async fn is_unchanged(&self, sample: Sample) -> Result<bool, Failure> {
        let found = self.find(sample.hash, |entry| tag(entry) == sample.tag);
        Ok(found.await?.is_some())
    }

    async fn find(
        &self,
        hash: u64,
        is_wanted: impl Fn(&ScanEntry) -> bool,
    ) -> Result<Option<ScanEntry>, Failure> {
        let policy = &self.target.policy;
        let options = ScanOptions {
            keys_only: true,
            page_entries: PAGE_ENTRIES,
            // A hash alone is the cursor before all keys with that hash.
            cursor: Some(format!("{hash:016x}")),
            level: self.requests.level(policy.mode, Level::Quorum),
            timeout: Some(self.requests.timeout),
            ..ScanOptions::default()
        };
        let bucket = self.client.bucket(&policy.name);
        let mut pages = Pages::of(bucket, options, None)?.ending_at(hash);
        while let Some(page) = pages.next(|_| ()).await? {
            if let Some(entry) = page.entries.into_iter().find(&is_wanted) {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// A node reads a whole page, even if it extends beyond the hash.
const PAGE_ENTRIES: u32 = 16;
