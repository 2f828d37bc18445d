//! The files that let an interrupted backup resume. They are in the destination, so that the backup
//! can resume on another machine, and are deleted when it is complete.

use super::chunk::Chunk;
use super::manifest::{MANIFEST, STARTED, Sha256, seal, unseal};
use super::now_ms;
use super::store::Store;
use crate::failure::Failure;
use annulet::admin::View;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The work of earlier runs.
pub(super) struct Receipts {
    pub(super) started_at_ms: u64,
    pub(super) is_resumed: bool,
    saved: HashMap<Start, Receipt>,
}

/// The position in a bucket at which a chunk starts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) bucket_number: u32,
    pub(super) bucket_name: String,
    /// A scan cursor; `None` for the bucket's first chunk.
    pub(super) cursor: Option<String>,
}

/// Written after its chunk. Receipts form chains by their cursors, so a lost receipt or a
/// concurrent run can cause repeated work, but no gap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) start: Start,
    /// `None` if there were no keys.
    pub(super) chunk: Option<Chunk>,
    /// The cursor of the next chunk; `None` at the end of the token range.
    pub(super) next: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Started {
    cluster: String,
    /// Cursors depend on it.
    seed: u64,
    started_at_ms: u64,
}

impl Receipts {
    /// Starts a backup in an empty destination, or loads the receipts of an incomplete one.
    pub(super) async fn open(store: &Store, view: &View) -> Result<Self, Failure> {
        let refuse = |why: &str| {
            let failure = Failure::usage(format!("{store} {why}"));
            Err(failure.advise("choose a new or empty destination"))
        };
        // A GET first: unlike a HEAD, it brings the reason if S3 refuses it.
        let found = store.read(STARTED, FILE_BYTES_MAX).await?;
        if store.size(MANIFEST).await?.is_some() {
            return refuse("already holds a backup");
        }
        let mut started = Started {
            cluster: view.cluster.to_string(),
            seed: view.seed,
            started_at_ms: now_ms(),
        };
        let mut saved = HashMap::new();
        match found.as_deref().map(unseal::<Started>) {
            None if store.is_empty().await? => {
                store.create(STARTED, seal(&started)?.1.into()).await?;
            }
            None => return refuse("is not empty"),
            Some(Err(_)) => return refuse("holds an incomplete backup that cannot be resumed"),
            Some(Ok((_, earlier))) => {
                if (&earlier.cluster, earlier.seed) != (&started.cluster, started.seed) {
                    return refuse("holds an incomplete backup of another cluster");
                }
                started = earlier;
                saved = load(store).await?;
            }
        }
        store.remove_staged_files();
        Ok(Self {
            started_at_ms: started.started_at_ms,
            is_resumed: found.is_some(),
            saved,
        })
    }

    pub(super) fn find(&self, start: &Start) -> Option<&Receipt> {
        self.saved.get(start)
    }

    /// Deletes the files, once the manifest is written.
    pub(super) async fn remove(store: &Store) -> Result<(), Failure> {
        let mut files = store.list(RECEIPTS).await?;
        files.push(STARTED.into());
        store.delete(files).await
    }
}

impl Receipt {
    pub(super) async fn write(&self, store: &Store) -> Result<(), Failure> {
        let (name, _): (Sha256, _) = seal(&self.start)?;
        let file = format!("{RECEIPTS}/{name}.json");
        store.write(&file, seal(self)?.1.into()).await
    }

    /// `None` if the receipt is corrupt, or its chunk is missing or truncated.
    async fn read(store: &Store, file: String) -> Result<Option<Self>, Failure> {
        let bytes = store.read(&file, FILE_BYTES_MAX).await?;
        let Ok((_, receipt)) = unseal::<Self>(&bytes.unwrap_or_default()) else {
            return Ok(None);
        };
        if let Some(chunk) = &receipt.chunk
            && store.size(&chunk.file()).await? != Some(chunk.stored_bytes)
        {
            return Ok(None);
        }
        Ok(Some(receipt))
    }
}

async fn load(store: &Store) -> Result<HashMap<Start, Receipt>, Failure> {
    let files = stream::iter(store.list(RECEIPTS).await?);
    let reads = files.map(|file| Receipt::read(store, file));
    let entry = |receipt: Receipt| (receipt.start.clone(), receipt);
    let receipts = reads.buffer_unordered(READS_AT_ONCE);
    let entries = receipts.try_filter_map(|receipt| async move { Ok(receipt.map(entry)) });
    entries.try_collect().await
}

/// The directory of the receipts.
pub(super) const RECEIPTS: &str = "progress";
const FILE_BYTES_MAX: u64 = 1 << 20;
const READS_AT_ONCE: usize = 16;
