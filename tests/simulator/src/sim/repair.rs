//! The marks and fingerprints of simulated nodes, and the steps that maintain them.

use super::corruption::corrupt;
use super::server::Server;
use super::world::{GROUP_PREFIX, HASTY, SIBLINGS, World};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::message::Operation;
use annulet_protocol::repair::RepairQuestion;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::digest::Digest;
use annulet_replica::repair::fingerprints::{Fingerprints, LEAVES};
use annulet_replica::repair::inheritance::Inheritance;
use annulet_replica::repair::maintenance::{Maintenance, Progress};
use annulet_replica::repair::marks::{Loss, RangeMarks};
use annulet_replica::rules::Decided;
use annulet_replica::storage::{Family, Store};

impl Server {
    /// Loads the marks and fingerprints at a start. A `loss` begins a recovery.
    pub(crate) fn open_ranges(&mut self, loss: Option<Loss>) {
        self.marks = RangeMarks::load(&self.store).expect("metadata is never corrupt here");
        let mut batch;
        let sizing = self.fingerprints.sizing();
        (self.fingerprints, batch) = Fingerprints::load(&self.store);
        self.fingerprints.set_sizing(sizing);
        batch.extend(loss.map(|loss| self.marks.begin_recovery(loss)));
        let written = self.store.write(batch).and_then(|()| self.store.sync());
        written.expect("a store in memory does not fail");
    }

    /// Updates the fingerprints. Checkpoints are frequent and take one range at a time, so that
    /// crashes interrupt them.
    pub(crate) fn index(&self, decided: &mut Decided, now_ms: u64) {
        decided.index(&self.fingerprints, &self.view);
        if !decided.replaced.is_empty() && now_ms.is_multiple_of(4) {
            self.fingerprints.checkpoint(1, &mut decided.batch);
        }
    }

    /// The token ranges that must be cleared, or inherit their marks, before they are streamed.
    pub(crate) fn unstreamable(&self) -> Vec<OwnershipChange> {
        let inheritance = Inheritance::of(&self.replica, &self.view, &self.marks);
        let pending = inheritance.iter().flat_map(Inheritance::pending);
        self.unready.iter().cloned().chain(pending).collect()
    }
}

impl World {
    /// Compares the fingerprints that a starting node loads with a full scan of its store.
    pub(crate) fn check_stored_fingerprints(&mut self, server: usize) {
        let store = &self.servers[server].store;
        let records = store.entries(Family::Records);
        let mut wrong = Fingerprints::load(store).0.mismatches(&records);
        // A node cannot know of a flipped bit before it reads the record, and it postpones the
        // purge of siblings whose values it cannot read.
        for (storage_key, entry) in &records {
            if let Some((_, bucket, key)) = parse_storage_key(storage_key)
                && wrong.iter().any(|range| range.bucket == bucket)
                && (Digest::of(storage_key, entry).is_err()
                    || matches!(bucket, SIBLINGS | HASTY)
                        && corrupt(store, bucket, key, storage_key))
            {
                wrong.retain(|range| range.bucket != bucket);
            }
        }
        if !wrong.is_empty() {
            let why = format!("node {server} loads stale fingerprints of {wrong:?}");
            self.oracle.fail("fingerprints", why);
        }
    }

    /// Counts the listings of less than a leaf of depth 0, and the comparisons of blocks.
    pub(crate) fn count_deep_listings(&mut self, server: usize, operations: &[Operation]) {
        let leaves = u64::from(self.servers[server].view.table.partitions) * LEAVES as u64;
        for operation in operations {
            if let Operation::Repair(RepairQuestion::List(list)) = operation
                && list.until.0 - list.from.0 < u64::MAX / leaves
            {
                self.coverage.hit("features", "deep_leaf_listed");
            }
            if let Operation::Repair(RepairQuestion::Blocks(_)) = operation {
                self.coverage.hit("groups", "blocks_compared");
            }
        }
    }

    /// Divides key groups into blocks, as the checkpoint worker does on a real node. No group here
    /// grows enough to ask for them, so in runs with deep ranges all do.
    pub(crate) fn divide_groups(&mut self, server: usize) {
        if !self.scenario.has_deep_ranges {
            return;
        }
        let at = &self.servers[server];
        for number in at.view.buckets.iter().map(|bucket| bucket.number) {
            if let Some(position) = at.view.hasher(number).group(GROUP_PREFIX.as_bytes()) {
                at.fingerprints.want_blocks((number, position));
            }
        }
        let divisions = at.fingerprints.divisions();
        if !divisions.is_empty() {
            self.maintain(server, Maintenance::Divide(divisions));
        }
    }

    /// Does one step of maintenance. New marks are synced before they take effect.
    pub(crate) fn maintain(&mut self, server: usize, work: Maintenance) -> Progress {
        let at = &self.servers[server];
        let context = at.context(self.server_ms(server));
        let submitted = work.clone();
        let done = at
            .replica
            .maintain(&at.store, context, &at.fingerprints, work);
        let done = done.expect("a store in memory does not fail");
        self.record_maintenance(server, &submitted, &done);
        let at = &mut self.servers[server];
        if !done.batch.is_empty() {
            let written = at.store.write(done.batch);
            written.expect("a store in memory does not fail");
        }
        if let Some(marks) = done.marks {
            at.store.sync().expect("a store in memory does not fail");
            at.marks = marks;
        }
        at.background.shared.record_corrupt(&done.progress.corrupt);
        done.progress
    }
}
