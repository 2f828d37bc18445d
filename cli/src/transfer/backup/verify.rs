//! Reading chunks and checking them against the manifest.

use super::chunk::{Chunk, Record};
use super::compute;
use super::manifest::Policy;
use super::store::Store;
use crate::failure::Failure;
use crate::progress::Progress;
use futures_util::stream::{self, StreamExt};

/// Checks the chunks, and passes the records of each to `inspect`.
pub(crate) async fn run(
    store: &Store,
    chunks: &[(&Policy, &Chunk)],
    parallel: u8,
    json: bool,
    mut inspect: impl FnMut(&Policy, &Chunk, Vec<Record>),
) -> Result<(), Failure> {
    let length = chunks.iter().map(|(_, chunk)| chunk.raw_bytes).sum();
    let progress = Progress::start("keys verified", Some(length), json);
    let reads = stream::iter(chunks)
        .map(|&(policy, chunk)| async move { (policy, chunk, read(store, policy, chunk).await) });
    let mut reads = reads.buffer_unordered(parallel.into());
    let mut keys = 0;
    let mut position = 0;
    while let Some((policy, chunk, records)) = reads.next().await {
        inspect(policy, chunk, records?);
        keys += chunk.keys;
        position += chunk.raw_bytes;
        progress.done(keys, position);
    }
    progress.finish();
    Ok(())
}

/// The records of a chunk, if it is intact.
pub(crate) async fn read(
    store: &Store,
    policy: &Policy,
    chunk: &Chunk,
) -> Result<Vec<Record>, Failure> {
    let file = chunk.file();
    let corrupt = |why: &str| store.corrupt(&format!("{file} of bucket {}", policy.name), why);
    let stored = store.read(&file, chunk.stored_bytes).await?;
    let stored = stored.ok_or_else(|| corrupt("the file is missing"))?;
    let chunk = chunk.clone();
    let mode = policy.mode;
    let records = compute(move || chunk.decode(stored, mode)).await?;
    records.map_err(|why| corrupt(&why))
}
