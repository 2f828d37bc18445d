//! Disks of limited, unequal size, which the operator enlarges only after the run has gone quiet.
//!
//! A run has few keys, so each partition replica counts as a nominal size, which differs between
//! partitions. One that is arriving takes space until the node pauses it, and one that a node has
//! lost takes space until it is drained.

use super::scenario::Micros;
use super::world::World;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::metadata::{EpochRecord, ListChange};
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_ring::placement::replicas::{current_lists, next_lists};
use rand::RngExt;

/// The size of one copy of the data, and the reserve of each disk.
const COPY_BYTES: u64 = 64_000;
const RESERVE_BYTES: u64 = 8_000;
/// The time from the start of the quiet phase until the disks are enlarged.
const ENLARGED_AFTER_US: Micros = 2_000_000;

impl World {
    /// A node's disk, in runs with sized disks.
    pub(crate) fn disk_of(&self, server: usize) -> Option<DiskSpace> {
        let at = &self.servers[server];
        let size = at.disk_bytes?;
        let is_enlarged = self.quiet && self.true_ms() >= self.quiet_ms + ENLARGED_AFTER_US / 1_000;
        let size = if is_enlarged {
            1_000 * COPY_BYTES
        } else {
            size
        };
        let (held, arriving) = self.bytes_of(server);
        // Other files fill the disks that the operator makes full.
        let free = match size.saturating_sub(held).max(RESERVE_BYTES) {
            _ if at.disk_full => RESERVE_BYTES / 4 * (server as u64 % 4),
            free => free,
        };
        let headroom = DiskSpace::new(size, free, RESERVE_BYTES, 100).headroom_bytes();
        let arrived = arriving.min(headroom);
        let mut disk = DiskSpace::new(size, free - arrived, RESERVE_BYTES, 100);
        disk.stored_bytes = held + arrived;
        Some(disk)
    }

    /// Gives each new node a disk that holds its data, and up to one more copy of all data.
    pub(crate) fn size_disks(&mut self) {
        for server in (0..self.servers.len()).filter(|_| self.options.sized_disks) {
            if self.servers[server].disk_bytes.is_none() {
                let room = self.operator.rng.random_range(0..=COPY_BYTES);
                let room = room >> self.operator.rng.random_range(0..3);
                let bytes = self.bytes_of(server).0 + RESERVE_BYTES + room;
                self.servers[server].disk_bytes = Some(bytes);
            }
        }
    }

    /// Records coverage of the moves that a lack of space has aborted.
    pub(crate) fn record_space(&mut self, view: &View, record: &EpochRecord) {
        for change in &record.lists {
            let ListChange::Aborted(place) = change else {
                continue;
            };
            let joint = view.table.joint(place.partition);
            let next = joint.into_iter().flat_map(|joint| next_lists(view, joint));
            let mut disks = next
                .flatten()
                .filter_map(|id| self.disk_of(self.server_of(id)));
            if disks.any(|disk| disk.headroom_bytes() == 0) {
                self.coverage.hit("space", "aborted");
            }
        }
    }

    /// The nominal bytes that a node holds, and those that are moving to it.
    fn bytes_of(&self, server: usize) -> (u64, u64) {
        let at = &self.servers[server];
        let view = &at.view;
        let partitions = view.table.partitions;
        let lost = RangeOwnership::load(&at.store).unwrap_or_default().lost;
        let has = |lists: Vec<_>| lists.contains(&at.replica.node);
        let mut held = 0;
        let mut arriving = 0;
        for partition in 0..partitions {
            let bytes = COPY_BYTES / u64::from(partitions) * (1 + u64::from(partition % 3)) / 2;
            let (from, until) = KeyHash::token_range(partition, partitions);
            let joint = view.table.joint(partition);
            let next = joint.into_iter().flat_map(|joint| next_lists(view, joint));
            if has(current_lists(view, partition)
                .into_iter()
                .flatten()
                .collect())
            {
                held += bytes;
            } else if has(next.flatten().collect()) {
                arriving += bytes;
            } else if lost.iter().any(|range| range.meets(from, until)) {
                held += bytes;
            }
        }
        (held, arriving)
    }
}
