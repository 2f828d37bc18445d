//! Reads the uncached records of a request into the cache, on all threads of the reader pool.
//!
//! One thread answers the reads of a request, and one shard decides the writes of a key, for which
//! it needs the stored record. Either would read from disk one record at a time.

use super::readers::ReadBatch;
use super::{Failed, Pipeline};
use annulet_protocol::hash::storage_key;
use annulet_replica::rules::Mutation;
use bytes::Bytes;
use futures_util::future::try_join_all;
use std::time::Instant;

/// The number of a request's keys that decide whether it is prefetched. Checking all would double
/// the lookups of a cached workload.
const SAMPLED: usize = 2;
/// The fewest keys that are worth waking another reader for.
const KEYS_PER_READER_MIN: usize = 8;

impl Pipeline {
    /// The storage keys to prefetch for these writes.
    pub(super) fn cold_writes(&self, mutations: &[Mutation]) -> Option<Vec<Bytes>> {
        // A single write to an idle node has nothing to overlap with.
        let is_alone = mutations.len() == 1 && self.shards.queued().0 == 0;
        if mutations.is_empty() || is_alone {
            return None;
        }
        self.if_cold(mutations.iter().filter_map(Mutation::record))
    }

    /// The storage keys to prefetch for these reads.
    pub(super) fn cold_reads(&self, batch: &ReadBatch) -> Option<Vec<Bytes>> {
        if batch.count() < 2 * KEYS_PER_READER_MIN || !self.readers.may_have_spare_threads() {
            return None;
        }
        match batch {
            ReadBatch::Reads(reads) => self.if_cold(reads.iter().map(|r| (r.bucket, &r.key))),
            ReadBatch::Registers(reads) => self.if_cold(reads.iter().map(|r| (r.bucket, &r.key))),
            ReadBatch::Scans(_)
            | ReadBatch::Copies(_)
            | ReadBatch::Repairs(_)
            | ReadBatch::Prefetch(_) => None,
        }
    }

    /// A pool that is too busy refuses, and the records are then read when they are needed.
    pub(super) async fn prefetch(&self, keys: &[Bytes], deadline: Instant) -> Result<(), Failed> {
        let epoch = self.shared.parts.current.load().view.ordinal();
        let per_reader = keys.len().div_ceil(self.readers.threads);
        let chunks = keys.chunks(per_reader.max(KEYS_PER_READER_MIN));
        let ask = |keys: &[Bytes]| {
            let batch = ReadBatch::Prefetch(keys.to_vec());
            self.readers.ask(epoch, batch, deadline)
        };
        try_join_all(chunks.map(ask)).await.map(drop)
    }

    /// The storage keys of the records, each given as bucket and key, unless a sample is cached.
    fn if_cold(
        &self,
        records: impl Iterator<Item = (u32, impl AsRef<[u8]>)> + Clone,
    ) -> Option<Vec<Bytes>> {
        let served = self.shared.parts.current.load();
        let keys = records.map(|(bucket, key)| {
            storage_key(served.view.hash(bucket, key.as_ref()), bucket, key.as_ref())
        });
        let mut sample = keys.clone().take(SAMPLED);
        let is_cold = sample.any(|key| !self.engine().is_cached(&key));
        is_cold.then(|| keys.collect())
    }
}
