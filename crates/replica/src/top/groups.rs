//! Finds a node's largest groups.
//!
//! The ranges with the most bytes are read first. A large group is not read to its end: its size is
//! what the other groups leave of its range's total.

use crate::repair::fingerprints::Fingerprints;
use crate::repair::maintenance::ranges_of;
use crate::size_limit::groups::{GroupId, GroupSizes, Walk, read_positions};
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::top::{KEYS_MAX, TopKeys};
use annulet_protocol::view::View;
use std::cmp::Reverse;

/// The most bytes that are read.
const BYTES_MAX: u64 = 32 << 20;

/// Groups with their bytes, in descending order.
#[derive(Default)]
struct Ranking(Vec<(GroupId, u64)>);

/// Adds the largest groups to a sample. Their sizes are those that the group limit counts.
///
/// # Errors
/// If the store cannot be read.
pub fn add_groups(
    top: &mut TopKeys,
    store: &impl Store,
    (view, node): (&View, NodeId),
    fingerprints: &Fingerprints,
    sizes: &GroupSizes,
) -> Result<(), StoreError> {
    let partitions = view.table.partitions;
    let ranges = ranges_of(view, node, |bucket| view.groups(bucket).is_some()).into_iter();
    let total = |range| fingerprints.totals(partitions, range).map(|one| one.bytes);
    let mut ranges: Vec<_> = ranges.map(|range| (total(range), range)).collect();
    ranges.sort_unstable_by_key(|(total, _)| Reverse(*total));
    let mut ranking = Ranking::default();
    let mut cost = 0;
    for (total, range) in ranges {
        if total.is_none_or(|total| total > ranking.least()) {
            let mut walk = Walk::new(range, partitions);
            ranking.read(store, &mut walk, total, &mut cost)?;
            top.are_groups_sampled |= !walk.is_done();
        }
    }
    if top.are_groups_sampled {
        for (id, bytes) in sizes.known() {
            ranking.add(id, bytes);
        }
    }
    for ((bucket, position), bytes) in ranking.0 {
        let page = read_positions(store, bucket, (position, position), &[])?;
        let first = page.entries.first();
        if let Some((_, _, key)) = first.and_then(|(key, _)| parse_storage_key(key)) {
            let name = view.hasher(bucket).group_name(key).unwrap_or(key);
            top.groups.push(super::usage(bucket, name, bytes));
        }
    }
    Ok(())
}

impl Ranking {
    /// Adds the groups of one range, as far as the budget lasts.
    fn read(
        &mut self,
        store: &impl Store,
        walk: &mut Walk,
        total: Option<u64>,
        cost: &mut u64,
    ) -> Result<(), StoreError> {
        let mut skipped = None;
        let mut others = 0;
        while !walk.is_done() && *cost < BYTES_MAX {
            let groups = walk.next_page(store, cost)?;
            if groups.is_empty() && skipped.is_none() && total.is_some() {
                skipped = walk.current;
                walk.skip_group();
            }
            for (position, bytes) in groups {
                others += bytes;
                self.add((walk.bucket, position), bytes);
            }
        }
        if let (Some((_, bytes)), Some(total), true) = (&mut skipped, total, walk.is_done()) {
            *bytes = total.saturating_sub(others);
        }
        for (position, bytes) in skipped.into_iter().chain(walk.current) {
            self.add((walk.bucket, position), bytes);
        }
        Ok(())
    }

    /// A group needs more bytes than this to be listed.
    fn least(&self) -> u64 {
        self.0.get(KEYS_MAX - 1).map_or(0, |(_, bytes)| *bytes)
    }

    /// Replaces an earlier size of the group.
    fn add(&mut self, id: GroupId, bytes: u64) {
        if bytes > self.least() {
            self.0.retain(|(other, _)| *other != id);
            let place = self.0.partition_point(|(_, other)| *other >= bytes);
            self.0.insert(place, (id, bytes));
            self.0.truncate(KEYS_MAX);
        }
    }
}
