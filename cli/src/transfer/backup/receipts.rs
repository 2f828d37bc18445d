//! The files that let an interrupted backup resume. They are in the destination, so that the backup
//! can resume on another machine, and are deleted when it is complete.

use super::chunk::Chunk;
use super::manifest::{
    MANIFEST, MANIFEST_BYTES_MAX, STARTED, VERSION_GROUPED, VERSION_SPLIT, seal, unseal,
};
use super::now_ms;
use super::span::Span;
use super::store::Store;
use crate::failure::Failure;
use annulet::Level;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The work of earlier runs.
pub(super) type Receipts = HashMap<Start, Receipt>;

/// The position at which a chunk starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Start {
    /// That of the backup, so that one that has started again adopts no earlier receipt.
    pub(super) started_at_ms: u64,
    pub(super) bucket_number: u32,
    /// What remains of the range that is being scanned.
    pub(super) span: Span,
}

/// Written after the files of its chunks. Receipts form chains by their positions, so a lost
/// receipt or a concurrent run can cause repeated work, but no gap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) start: Start,
    pub(super) finished_at_ms: u64,
    pub(super) level: Option<Level>,
    /// The new chunks, and the kept parts of the base's chunks.
    pub(super) chunks: Vec<Chunk>,
    /// The first hash of the next chunk; `None` at the end of the range.
    pub(super) next: Option<u64>,
}

impl Receipt {
    /// A release without groups must not adopt the receipt of a grouped bucket, because it would
    /// complete the backup without the separator.
    pub(super) async fn write(&self, store: &Store, is_grouped: bool) -> Result<(), Failure> {
        let version = if is_grouped {
            VERSION_GROUPED
        } else {
            VERSION_SPLIT
        };
        let (name, _) = seal(version, &self.start)?;
        let file = format!("{RECEIPTS}/{name}.json");
        store.write(&file, seal(version, self)?.1.into()).await
    }

    /// `None` if the receipt is corrupt, or one of its files is missing or truncated.
    async fn read(store: &Store, file: String) -> Result<Option<Self>, Failure> {
        // It lists all chunks of a group.
        let bytes = store.read(&file, MANIFEST_BYTES_MAX).await?;
        let Ok((_, receipt)) = unseal::<Self>(&bytes.unwrap_or_default()) else {
            return Ok(None);
        };
        for file in receipt.chunks.iter().flat_map(Chunk::own_files) {
            if store.size(&file.name).await? != Some(file.bytes) {
                return Ok(None);
            }
        }
        Ok(Some(receipt))
    }
}

pub(super) async fn load(store: &Store) -> Result<Receipts, Failure> {
    let files = stream::iter(store.list(RECEIPTS).await?);
    let reads = files.map(|file| Receipt::read(store, file));
    let entry = |receipt: Receipt| (receipt.start, receipt);
    let receipts = reads.buffer_unordered(READS_AT_ONCE);
    let entries = receipts.try_filter_map(|receipt| async move { Ok(receipt.map(entry)) });
    entries.try_collect().await
}

/// Deletes the files, once the manifest is written.
pub(super) async fn remove(store: &Store) -> Result<(), Failure> {
    let mut files = store.list(RECEIPTS).await?;
    files.push(STARTED.into());
    store.delete(files).await
}

/// When a backup or a shard last made progress, by the clock of its writer; 0 if it never has.
pub(super) async fn progress_ms(store: &Store) -> Result<u64, Failure> {
    #[derive(Deserialize)]
    struct Times {
        finished_at_ms: Option<u64>,
        started_at_ms: Option<u64>,
    }
    // In the order in which they are deleted and written as a backup completes.
    let newest = store.list(RECEIPTS).await?.pop();
    let mut latest = None;
    for file in newest.as_deref().into_iter().chain([STARTED, MANIFEST]) {
        let bytes = store.read(file, MANIFEST_BYTES_MAX).await?;
        if let Ok((_, times)) = unseal::<Times>(&bytes.unwrap_or_default()) {
            latest = latest.max(times.finished_at_ms.or(times.started_at_ms));
        }
    }
    Ok(latest.unwrap_or(0))
}

/// Whether progress of this time is too old to build on, or comes from a wrong clock.
pub(crate) fn is_stale(progress_ms: u64) -> bool {
    now_ms().abs_diff(progress_ms) > STALE_MS
}

/// The refusal of a destination.
pub(super) fn occupied(store: &Store, why: &str) -> Failure {
    Failure::usage(format!("{store} {why}")).advise("choose a new or empty destination")
}

/// The directory of the receipts.
pub(super) const RECEIPTS: &str = "progress";
pub(super) const STALE_MS: u64 = 6 * 3_600_000;
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;
const READS_AT_ONCE: usize = 16;
