//! Eviction, quotas and the brake on writers, on simulated nodes.
//!
//! The oracle treats an eviction as an unacknowledged renewal of one version. Its usual checks then
//! show that no newer version is hidden and no older one is exposed.

use super::repair_faults::RepairFault;
use super::requests::Queued;
use super::scenario::Micros;
use super::server::Return;
use super::world::{Event, GROUP, LAZY, NARROW, SIBLINGS, STRONG, World};
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::{Answer, Operation, Write};
use annulet_protocol::size_limit::{BYTES_MIN, SizeLimit};
use annulet_protocol::view::View;
use annulet_replica::rules::{Mutation, Task};
use annulet_replica::workers::{Lane, Request, brake};
use rand::RngExt;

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
    /// Has the node measure every bucket against random limits, because the workload has few keys.
    pub(crate) fn draw_limits(&mut self, server: usize) {
        let is_limited = self.options.size_limits && !self.quiet;
        let max_bytes = if is_limited {
            1 << self.rng.random_range(0..16)
        } else {
            u64::MAX
        };
        // Some values must grow older than the grace period.
        let evicts = is_limited && self.rng.random_bool(0.1);
        let background = &mut self.servers[server].background;
        let cache_bytes = if evicts { max_bytes } else { u64::MAX };
        let drawn = Some((max_bytes, cache_bytes));
        if std::mem::replace(&mut background.settings.max_bytes, drawn) != drawn {
            let written = &mut background.shared.demand.lock().written;
            written.extend(EVICTING.into_iter().chain(WITH_QUOTA));
        }
    }

    /// Queues a request, unless the brake holds it back.
    pub(super) fn pass_brake(&mut self, server: usize, queued: Queued) {
        if let Some(until_us) = self.hold_or_enqueue(server, queued) {
            self.schedule_at(until_us, Event::BrakeDue { server });
        }
    }

    /// Returns the end of the wait, if the request is held.
    fn hold_or_enqueue(&mut self, server: usize, queued: Queued) -> Option<Micros> {
        let wait_ms = brake::wait_max_ms(queued.request.budget_ms.into());
        let until_us = queued.arrived_us + wait_ms * 1_000;
        let at = &mut self.servers[server];
        let is_held = matches!(queued.from, Return::Client(..))
            && self.now_us < until_us
            && (at.background.shared.admit(&queued.request.operations)).is_some();
        if is_held {
            at.held.push(queued);
            self.coverage.hit("limits", "writer_held");
        } else {
            self.enqueue(server, queued);
        }
        is_held.then_some(until_us)
    }

    pub(super) fn release_held(&mut self, server: usize) {
        for queued in std::mem::take(&mut self.servers[server].held) {
            self.hold_or_enqueue(server, queued);
        }
    }

    /// Applies a node's evictions to its own store, under the epoch that chose them.
    pub(crate) fn evict_locally(&mut self, server: usize, request: Request) -> Vec<Answer> {
        let Lane::Prompt(epoch) = request.lane else {
            unreachable!("evictions name their epoch");
        };
        let mutation = |operation| match operation {
            Operation::Write(write) => (epoch, self.evict(server, write)),
            other => unreachable!("{other:?} is no eviction"),
        };
        let mutations: Vec<_> = request.operations.into_iter().map(mutation).collect();
        self.decide_writes(server, &mutations).0
    }

    fn evict(&mut self, server: usize, write: Write) -> Mutation {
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
        if self.options.fault.is(RepairFault::EvictedLocally) {
            Mutation::Task(Task::Remove { key })
        } else {
            Mutation::Write(write)
        }
    }
}
