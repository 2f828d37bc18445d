//! Checks the chunks of a backup against its manifest.

use super::chunk::{Chunk, Record};
use super::complete::Backup;
use super::damage;
use super::manifest::Policy;
use crate::failure::Failure;
use crate::progress::Progress;
use futures_util::stream::{self, StreamExt};

/// Checks the chunks, and passes the records of each to `inspect`.
pub(crate) async fn run(
    backup: &Backup,
    chunks: &[(&Policy, &Chunk)],
    parallel: u8,
    json: bool,
    mut inspect: impl FnMut(&Policy, &Chunk, Vec<Record>),
) -> Result<(), Failure> {
    let length = chunks.iter().map(|(_, chunk)| chunk.raw_bytes).sum();
    let progress = Progress::start("keys verified", Some(length), json);
    let reads = stream::iter(chunks).map(|&(policy, chunk)| async move {
        (policy, chunk, backup.records(policy, chunk).await)
    });
    let mut reads = reads.buffer_unordered(parallel.into());
    let mut keys = 0;
    let mut position = 0;
    while let Some((policy, chunk, records)) = reads.next().await {
        inspect(policy, chunk, records?);
        keys += chunk.saved_keys();
        position += chunk.raw_bytes;
        progress.done(keys, position);
    }
    progress.finish();
    Ok(())
}

/// Also checks the tags, which a restore does not need, and forgets damage that has been repaired.
pub(super) async fn everything(
    backup: &Backup,
    chunks: &[(&Policy, &Chunk)],
    parallel: u8,
    json: bool,
) -> Result<(), Failure> {
    run(backup, chunks, parallel, json, |_, _, _| ()).await?;
    let reads = stream::iter(chunks).map(|&(policy, chunk)| backup.tags(policy, chunk));
    let mut reads = reads.buffer_unordered(parallel.into());
    while let Some(read) = reads.next().await {
        if let Err(fault) = read {
            return Err(fault.recorded().await);
        }
    }
    // Verification needs no right to list or to delete.
    let chunks: Vec<_> = chunks.iter().map(|(_, chunk)| *chunk).collect();
    damage::forget(backup, &chunks).await.ok();
    Ok(())
}
