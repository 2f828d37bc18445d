//! Reads the records that a request is about to overwrite, on the reader pool.
//!
//! A write needs the stored record. A shard would read uncached ones from disk one at a time, while
//! all other writes of the shard wait. The pool reads them in parallel, into the cache.

use super::readers::Asked;
use super::{Failed, Pipeline};
use annulet_protocol::hash::storage_key;
use annulet_protocol::view::View;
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
    pub(super) fn needs_prefetch(&self, mutations: &[Mutation]) -> bool {
        // A single write to an idle node has nothing to overlap with.
        let is_alone = mutations.len() == 1 && self.shards.queued().0 == 0;
        if mutations.is_empty() || is_alone {
            return false;
        }
        let served = self.shared.parts.current.load();
        let mut sample = keys(&served.view, mutations).take(SAMPLED);
        sample.any(|key| !self.engine().is_cached(&key))
    }

    /// A pool that is too busy refuses, and the shard then reads the records itself.
    pub(super) async fn prefetch(
        &self,
        mutations: &[Mutation],
        deadline: Instant,
    ) -> Result<(), Failed> {
        let served = self.shared.parts.current.load();
        let keys: Vec<_> = keys(&served.view, mutations).collect();
        let per_reader = keys.len().div_ceil(self.readers.threads);
        let chunks = keys.chunks(per_reader.max(KEYS_PER_READER_MIN));
        let ask = |keys: &[Bytes]| {
            let asked = Asked::Prefetch(keys.to_vec());
            self.readers.ask(served.view.ordinal(), asked, deadline)
        };
        try_join_all(chunks.map(ask)).await.map(drop)
    }
}

/// The storage keys of the records that the mutations read.
fn keys(view: &View, mutations: &[Mutation]) -> impl Iterator<Item = Bytes> {
    let records = mutations.iter().filter_map(Mutation::record);
    records.map(|(bucket, key)| storage_key(view.hash(bucket, key), bucket, key))
}
