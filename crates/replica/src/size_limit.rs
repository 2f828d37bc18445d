//! Keeps buckets within their size limits, and frees space when it is short.
//!
//! Nodes do not add up a bucket's size. Keys are spread evenly over the ring, so each node compares
//! the ranges that it replicates with their share of the limit.
//!
//! A node that is gaining or losing a bucket has few ranges, which can exceed their share by
//! chance. It uses the share of all the ranges that it will have or had, so the bucket can exceed
//! its limit until the data has moved.
//!
//! A large group is not spread evenly. Its replicas count only their share of their largest one, so
//! that they are not full long before the bucket is. That at most doubles what a node holds.
//!
//! # Layout
//! - this file: a node's share of a bucket, and its usage
//! - [`eviction`]: the choice of values to evict; [`recency`]: the times of recent reads
//! - `residents`: finds the values among many headers
//! - [`expiry`]: the search for expired values
//! - [`groups`]: the sizes of large groups, which have a limit of their own

pub mod eviction;
pub mod expiry;
pub mod groups;
pub mod recency;
pub(crate) mod residents;

use crate::fair::Size;
use crate::rebalance::stream::{current_replicas, is_next_replica};
use crate::repair::anti_entropy::Local;
use crate::repair::maintenance::{ROUTINE_STEP, range_state_in, ranges_of, read};
use crate::storage::{Slice, Store};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Joint;
use annulet_protocol::repair::RangeId;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::placement::layout::Layout;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// From this percentage of a quota on, expired values are removed early.
const NEARLY_FULL_PERCENT: u64 = 90;
/// Above this percentage of an evicting bucket's limit, writers wait for eviction.
const THROTTLE_PERCENT: u64 = 112;
/// The most records in one page.
const PAGE: usize = 512;
/// Starting a page costs as much as reading this many records.
const SEEK: usize = 8;

/// The size of a node's share of a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The bytes of the keys and values.
    pub bytes: u64,
    /// The node's share of the limit.
    pub limit_bytes: u64,
    /// The records with a value.
    pub keys: u64,
    /// The records without one.
    pub headers: u64,
    /// Some ranges are not indexed yet, and are assumed to be like the others.
    pub is_estimate: bool,
}

impl Usage {
    /// Whether a quota refuses growth.
    pub fn is_full(&self) -> bool {
        self.bytes > 0 && self.bytes >= self.limit_bytes
    }

    /// Whether a quota needs the space of its expired values.
    pub fn is_nearly_full(&self) -> bool {
        self.bytes > self.percent(NEARLY_FULL_PERCENT)
    }

    /// The bytes that writers may add to an evicting bucket before they wait.
    pub fn headroom(&self) -> u64 {
        match self.limit_bytes {
            // A node that is still joining has no share, and cannot evict.
            0 => u64::MAX,
            _ => self.percent(THROTTLE_PERCENT).saturating_sub(self.bytes),
        }
    }

    fn percent(&self, percent: u64) -> u64 {
        scale(self.limit_bytes, percent, 100)
    }
}

/// The ranges of one bucket that a node replicates, and a cursor in the first of them.
#[derive(Clone, Debug, Default)]
pub struct Share {
    ranges: VecDeque<RangeId>,
    /// The number of ranges before or after the move that the node takes part in, or 0.
    settled_ranges: u64,
    /// The storage key that the cursor has reached.
    after: Bytes,
}

impl Share {
    /// The node's shares of the wanted buckets. They hold until the epoch changes.
    ///
    /// The ranges are ordered by the node's place among their replicas, so that the replicas of a
    /// range reach it at different times.
    pub fn all<S>(local: &Local<'_, S>, is_wanted: impl Fn(u32) -> bool) -> BTreeMap<u32, Self> {
        let view = local.context.view;
        let node = local.replica.node;
        let mut shares = BTreeMap::<u32, Self>::new();
        if !view.buckets.iter().any(|bucket| is_wanted(bucket.number)) {
            return shares;
        }
        let ranked = |range: RangeId| {
            let (range_state, replicas) = range_state_in(view, local.context.marks, node, range)?;
            let rank = replicas.all().position(|replica| replica == node);
            range_state.complete.then_some((rank, range))
        };
        let ranges = ranges_of(view, node, is_wanted).into_iter();
        let mut ranges: Vec<_> = ranges.filter_map(ranked).collect();
        ranges.sort_unstable();
        for (_, range) in ranges {
            let share = shares.entry(range.bucket).or_default();
            share.ranges.push_back(range);
        }
        let region = RegionPart::of(view, node);
        for (number, share) in &mut shares {
            let settled = view.bucket(*number).zip(region.as_ref());
            let settled = settled.map(|(bucket, region)| region.settled_ranges(view, bucket));
            share.settled_ranges = settled.unwrap_or(0);
        }
        shares
    }

    /// Measures the share against a limit on the whole bucket. It reads nothing from the store.
    pub fn usage<S>(&self, local: &Local<'_, S>, max_bytes: u64) -> Usage {
        let mut indexed = 0;
        let mut bytes = 0;
        let mut keys = 0;
        let mut entries = 0;
        let mut largest = 0;
        for totals in self.ranges.iter().filter_map(|range| local.totals(*range)) {
            indexed += 1;
            bytes += totals.bytes;
            keys += totals.keys;
            entries += totals.entries;
            largest = totals.bytes.max(largest);
        }
        let all = self.ranges.len() as u64;
        let shared = all.max(self.settled_ranges);
        let share_of = |bytes| scale(bytes, shared, local.partitions().into());
        let limit_bytes = share_of(max_bytes);
        // What the largest range has above the mean of the others stands for the largest group.
        let is_grouped = |range: &RangeId| local.context.view.groups(range.bucket).is_some();
        let skew = if indexed > 1 && self.ranges.front().is_some_and(is_grouped) {
            largest - (bytes - largest) / (indexed - 1)
        } else {
            0
        };
        let counted = share_of(skew).max(skew.saturating_sub(limit_bytes));
        Usage {
            bytes: scale(bytes - skew, all, indexed) + counted,
            limit_bytes,
            keys: scale(keys, all, indexed),
            headers: scale(entries.saturating_sub(keys), all, indexed),
            is_estimate: indexed < all,
        }
    }

    /// Reads on in a range. An unreadable part ends it; the sweep reports the error.
    fn page(&mut self, local: &Local<'_, impl Store>, range: RangeId) -> Slice {
        let most = Size::new(PAGE, ROUTINE_STEP.bytes);
        let page = read(local.store, local.partitions(), range, &self.after, most);
        self.advance(page.unwrap_or_default())
    }

    /// Moves the cursor to the end of a page.
    fn advance(&mut self, page: Slice) -> Slice {
        let last = page.entries.last().filter(|_| page.cut);
        self.after = last.map(|(key, _)| key.clone()).unwrap_or_default();
        page
    }
}

/// A node's part of its region.
struct RegionPart<'a> {
    node: &'a Member,
    /// The capacity of the active nodes and this one.
    capacity: u64,
    /// The node is leaving, or a partition is moving to it.
    is_rebalancing: bool,
}

impl<'a> RegionPart<'a> {
    fn of(view: &'a View, id: NodeId) -> Option<Self> {
        let node = view.member(id)?;
        let members = view.members.iter().filter(|one| one.region == node.region);
        let members = members.filter(|one| one.state == MemberState::Active || one.id == id);
        let gains = |joint: &Joint| {
            is_next_replica(view, id, joint)
                && !current_replicas(view, joint.partition).contains(&id)
                && view.switching(joint.partition).is_none()
        };
        Some(Self {
            node,
            capacity: members.map(|one| u64::from(one.capacity)).sum(),
            is_rebalancing: node.state.is_to_go() || view.table.joint.iter().any(gains),
        })
    }

    /// The most ranges of a bucket that the node's capacity gives it at either end of a move. It is
    /// 0 if neither the node nor the bucket is moving.
    fn settled_ranges(&self, view: &View, bucket: &Bucket) -> u64 {
        if !self.is_rebalancing && view.move_of(bucket.number).is_none() {
            return 0;
        }
        let layouts = Layout::in_use(view, bucket).filter(|one| one.covers(&self.node.region));
        let replicas = layouts.map(|layout| layout.replicas).max().unwrap_or(0);
        let partitions = u64::from(view.table.partitions);
        let all = partitions * u64::from(replicas);
        scale(all, self.node.capacity.into(), self.capacity).min(partitions)
    }
}

fn scale(number: u64, times: u64, divisor: u64) -> u64 {
    let scaled = u128::from(number) * u128::from(times) / u128::from(divisor.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
