//! The evidence that a restored chunk is still in its bucket: one of its keys, unchanged.

use super::target::Target;
use crate::failure::Failure;
use crate::pages::Pages;
use crate::retry;
use crate::transfer::backup::RequestArgs;
use crate::transfer::backup::chunk::Record;
use crate::transfer::backup::tags::{Tag, tag};
use annulet::{Client, Level, ReadOptions, ScanOptions};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};

/// It does not hold the key, because the journal is stored in every region.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The key's position on the ring, which its whole group shares.
    hash: u64,
    /// Covers the key and its version.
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
    pub(super) async fn take(&self, key: &Bytes) -> Result<Option<Sample>, Failure> {
        let view = self.client.view();
        let Some(bucket) = view.bucket_named(&self.target.policy.name) else {
            return Ok(None);
        };
        let hash = view.hash(bucket.number, key).0;
        let bucket = self.client.bucket(&bucket.name);
        let options = self.options();
        let read = |_| Box::pin(bucket.read_scanned(key.clone(), &options, true));
        let entry = retry::repeat("a key", read, |_| ()).await?;
        Ok(entry.as_ref().map(tag).map(|tag| Sample { hash, tag }))
    }

    /// The samples whose keys are unchanged. A group is scanned once, however many chunks it has.
    pub(super) async fn unchanged(
        &self,
        samples: impl Iterator<Item = Sample>,
    ) -> Result<HashSet<Sample>, Failure> {
        let mut positions = HashMap::<_, HashSet<_>>::new();
        for Sample { hash, tag } in samples {
            positions.entry(hash).or_default().insert(tag);
        }
        let scans = stream::iter(positions).map(|(hash, tags)| self.find(hash, tags));
        scans.buffer_unordered(SCANS_AT_ONCE).try_concat().await
    }

    /// Scans the keys at a position until it has found all of the tags.
    async fn find(&self, hash: u64, mut tags: HashSet<Tag>) -> Result<HashSet<Sample>, Failure> {
        let policy = &self.target.policy;
        let ReadOptions { level, timeout, .. } = self.options();
        let options = ScanOptions {
            keys_only: true,
            page_entries: policy.group_by.map_or(PAGE_ENTRIES, |_| GROUP_PAGE_ENTRIES),
            // A hash alone is the cursor before all keys with that hash.
            cursor: Some(format!("{hash:016x}")),
            level,
            timeout,
            ..ScanOptions::default()
        };
        let bucket = self.client.bucket(&policy.name);
        let mut pages = Pages::of(bucket, options, None)?.ending_at(hash);
        let mut found = HashSet::new();
        while !tags.is_empty()
            && let Some(page) = pages.next(|_| ()).await?
        {
            let wanted = page.entries.iter().map(tag).filter(|tag| tags.remove(tag));
            found.extend(wanted.map(|tag| Sample { hash, tag }));
        }
        Ok(found)
    }

    fn options(&self) -> ReadOptions {
        ReadOptions {
            level: self.requests.level(self.target.policy.mode, Level::Quorum),
            timeout: Some(self.requests.timeout),
            ..ReadOptions::default()
        }
    }
}

/// A node reads a whole page, even if it extends beyond the hash.
const PAGE_ENTRIES: u32 = 16;
const GROUP_PAGE_ENTRIES: u32 = 256;
const SCANS_AT_ONCE: usize = 32;
