//! Reads the stored records that writes are decided against, in parallel and before their turn.
//!
//! A shard would read them one at a time, while all of its other writes wait. A request's records
//! are read into the cache, and those of a background write into a [`ReadAhead`].

use super::{Failed, Pipeline, Shared};
use crate::budget::{Budget, Reservation};
use crate::storage::read_ahead::{ReadAhead, Recording};
use crate::storage::wrap::{Counted, Tier};
use annulet_protocol::message::Refusal;
use annulet_replica::fair::{Flow, Size};
use annulet_replica::repair::maintenance::Maintenance;
use annulet_replica::rules::{Mutation, Prefetch};
use annulet_replica::storage::Family;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// While reads do not wait for the disk, this many of a request's keys decide whether it is
/// prefetched. Checking all would double the lookups of a cached workload.
const SAMPLED: usize = 2;
/// One in this many requests has all keys checked anyway, so that the pool notices a slow disk.
const CHECK_ONE_IN: u32 = 32;
/// The most bytes of large values and hints in one read-ahead.
const READ_AHEAD_BYTES_MAX: usize = 16 << 20;

impl Pipeline {
    /// The reads to make before a request's writes are queued.
    pub(super) fn cold_writes(&self, mutations: &[Mutation]) -> Vec<Prefetch> {
        if mutations.is_empty() {
            return Vec::new();
        }
        let number = self.write_requests.fetch_add(1, Ordering::Relaxed);
        let checks_all = self.readers.pool.is_waiting() || number.is_multiple_of(CHECK_ONE_IN);
        // A single write to an idle node has nothing to overlap with.
        if !checks_all && mutations.len() == 1 && self.shards.admissions.queued().records == 0 {
            return Vec::new();
        }
        let served = self.shared.parts.current.load();
        let reads = mutations
            .iter()
            .filter_map(|mutation| Prefetch::of(mutation, &served.view));
        let is_cold =
            |read: &Prefetch| read.family == Family::Records && !self.engine().is_cached(&read.key);
        if checks_all || reads.clone().take(SAMPLED).any(|read| is_cold(&read)) {
            reads.filter(is_cold).collect()
        } else {
            Vec::new()
        }
    }

    /// Reads records into the cache. The inner error is the refusal of a pool that is too busy.
    pub(super) async fn prefetch(
        &self,
        flow: Flow,
        reads: Vec<Prefetch>,
        deadline: Instant,
    ) -> Result<Result<(), Refusal>, Failed> {
        let turns = self.shared.turns();
        let admission = match self.readers.admit(flow, reads.len(), deadline, &turns) {
            Ok(admission) => admission,
            // The shard would take far longer over them, and hold up the writes of cached keys.
            Err(refusal) if self.readers.pool.is_waiting() => return Ok(Err(refusal)),
            Err(_) => return Ok(Ok(())),
        };
        let read = move |shared: &Shared, reads: &[Prefetch]| {
            if !admission.is_late() {
                let memory = Reservation::new(Arc::clone(&shared.parts.memory));
                Prefetch::read_all(reads, &shared.store(Tier::Disk, &memory));
            }
        };
        self.run_on(&self.readers, flow, reads, read).await?;
        Ok(Ok(()))
    }

    pub(super) async fn read_ahead_of_writes(
        &self,
        flow: Flow,
        mutations: &[Mutation],
    ) -> Result<Option<Arc<ReadAhead>>, Failed> {
        let served = self.shared.parts.current.load();
        let reads = mutations
            .iter()
            .filter_map(|mutation| Prefetch::of(mutation, &served.view));
        let reads = reads.collect();
        self.read_ahead(flow, reads, |_, store, reads| {
            Prefetch::read_all(reads, store)
        })
        .await
    }

    pub(super) async fn read_ahead_of_step(
        &self,
        flow: Flow,
        work: &Maintenance,
        size: Size,
    ) -> Result<Option<Arc<ReadAhead>>, Failed> {
        let steps = Vec::from_iter(work.reads_records().then(|| (work.clone(), size)));
        self.read_ahead(flow, steps, |shared, store, steps| {
            let (work, size) = steps[0].clone();
            let at = shared.snapshot();
            let fingerprints = &shared.parts.ranges.fingerprints;
            let replica = &shared.parts.replica;
            replica.prefetch_maintenance(store, shared.context(&at), fingerprints, work, size);
        })
        .await
    }

    async fn read_ahead<T: Send + Sync + 'static>(
        &self,
        flow: Flow,
        items: Vec<T>,
        read: fn(&Shared, &Recording<'_, Counted<'_>>, &[T]),
    ) -> Result<Option<Arc<ReadAhead>>, Failed> {
        if items.is_empty() {
            return Ok(None);
        }
        let ahead = self.shared.read_aheads.begin();
        let filled = Arc::clone(&ahead);
        let memory = Reservation::new(Budget::new(READ_AHEAD_BYTES_MAX));
        let fill = move |shared: &Shared, items: &[T]| {
            let store = shared.store(Tier::DiskOnce, &memory);
            read(shared, &Recording(store, &filled), items);
        };
        self.run_on(&self.pages, flow, items, fill).await?;
        Ok(Some(ahead))
    }
}
