//! Eviction and quotas on simulated nodes.
//!
//! The oracle treats an eviction as an unacknowledged renewal of one version. Its usual checks then
//! show that no newer version is hidden and no older one is exposed.

use super::repair_faults::RepairFault;
use super::wal::LoggedStore;
use super::world::{GROUP, LAZY, NARROW, SIBLINGS, STRONG, World};
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::{Operation, Write};
use annulet_protocol::size_limit::{BYTES_MIN, SizeLimit};
use annulet_protocol::view::View;
use annulet_replica::repair::anti_entropy::Local;
use annulet_replica::rules::{FullQuota, Mutation, Task};
use annulet_replica::size_limit::Share;
use annulet_replica::size_limit::eviction::{Evictions, Evictor};
use annulet_replica::size_limit::recency::Recency;
use rand::Rng;

const EVICTING: [u32; 3] = [GROUP, LAZY, NARROW];
const WITH_QUOTA: [u32; 3] = [3, SIBLINGS, STRONG[0]];

/// Gives most buckets a limit.
pub(crate) fn set_limits(view: &mut View) {
    let features = &mut view.tip.features;
    for bucket in EVICTING.into_iter().chain(WITH_QUOTA) {
        let limit = SizeLimit::new(BYTES_MIN, EVICTING.contains(&bucket));
        features.set_size_limit(bucket, Some(limit));
    }
}

impl World {
    /// Measures every bucket against a random limit, because the workload has few keys.
    pub(crate) fn enforce_limits(&mut self, server: usize) {
        self.servers[server].full_quotas.clear();
        if !self.options.size_limits || self.quiet || !self.servers[server].has_begun() {
            return;
        }
        let max_bytes = 1 << self.rng.random_range(0..16);
        let random = self.rng.random();
        for (bucket, share) in self.with_local(server, |_, local| Share::all(local, |_| true)) {
            let (usage, evictions) = self.with_local(server, |_, local| {
                let usage = share.usage(local, max_bytes);
                let mut evictor = Evictor::new(share, local.replica.node, random);
                let mut evictions = evictor.step(local, &Recency::new(1), usage);
                if !evictions.questions.is_empty() {
                    evictor.handle_reads([]);
                    evictions = evictor.step(local, &Recency::new(1), usage);
                }
                (usage, evictions)
            });
            if usage.is_full() {
                let max_bytes = BYTES_MIN;
                self.servers[server]
                    .full_quotas
                    .push(FullQuota { bucket, max_bytes });
            }
            // Some values must grow older than the grace period.
            if self.rng.random_bool(0.2) {
                self.send_evictions(server, evictions);
            }
        }
    }

    fn with_local<T>(
        &self,
        server: usize,
        work: impl FnOnce((), &Local<'_, LoggedStore>) -> T,
    ) -> T {
        let at = &self.servers[server];
        let local = Local {
            replica: &at.replica,
            store: &at.store,
            context: at.context(self.server_ms(server)),
            fingerprints: &at.fingerprints,
            takes_values: !at.disk_full,
            mono_ms: self.now_us / 1_000,
        };
        work((), &local)
    }

    fn send_evictions(&mut self, server: usize, mut evictions: Evictions) {
        let own = evictions.writes.remove(&self.servers[server].replica.node);
        for operation in own.into_iter().flatten() {
            if let Operation::Write(write) = operation {
                self.evict(server, write);
            }
        }
        self.record_tasks(server, evictions.expired);
        if !self.options.fault.is(RepairFault::EvictedLocally) {
            for (peer, writes) in evictions.writes {
                let number = self.next_number();
                self.ask_peer(server, number, peer, writes);
            }
        }
    }

    fn evict(&mut self, server: usize, write: Write) {
        let bucket = write.bucket;
        let head = write.record.head;
        let at = &self.servers[server];
        let hash = at.view.hash(bucket, &write.key);
        let is_moving = at
            .view
            .table
            .joint(hash.partition(at.view.table.partitions))
            .is_some();
        let floor = at.marks.at(bucket, hash).floor;
        let cases = [
            (true, "evicted"),
            (is_moving, "evicted_during_a_move"),
            (
                at.view.move_of(bucket).is_some(),
                "evicted_in_a_moving_bucket",
            ),
            (
                !at.view.bucket_regions(bucket).is_empty(),
                "evicted_in_a_homed_bucket",
            ),
            (head.version.stamp <= floor, "evicted_below_the_floor"),
            (at.is_recovering(), "evicted_after_a_crash"),
        ];
        for (_, name) in cases.into_iter().filter(|(holds, _)| *holds) {
            self.coverage.hit("limits", name);
        }
        self.log(|| format!("s{server} evicts {bucket}/{:?}: {head:?}", write.key));
        if !EVICTING.contains(&bucket) {
            self.oracle
                .fail("lost", format!("s{server} evicts from bucket {bucket}"));
        }
        self.oracle.evicting(&head);
        let key = storage_key(hash, bucket, &write.key);
        let mutation = if self.options.fault.is(RepairFault::EvictedLocally) {
            Mutation::Task(Task::Remove { key })
        } else {
            Mutation::Write(write)
        };
        self.apply_background(server, &[mutation]);
    }
}
