//! Enforces the limits of [groups](crate::size_limit::groups).

use super::reads::Target;
use crate::repair::maintenance::range_state_in;
use crate::rules::FullQuota;
use crate::size_limit::Usage;
use crate::size_limit::eviction::{Evictions, Evictor};
use crate::size_limit::groups::{GroupId, Monitor};
use crate::storage::Store;
use crate::workers::Node;
use annulet_protocol::repair::RangeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The bytes of the groups that evict at a time, which bound the memory of their samples. Each
/// counts within the next two figures, so there are 16 large groups or 256 small ones.
const EVICTING_BYTES_MAX: u64 = 16 << 20;
const COUNTED_BYTES_MIN: u64 = 64 << 10;
const COUNTED_BYTES_MAX: u64 = 1 << 20;
/// Further groups wait for the next round once one has read this many records.
const SCANNED_MAX: usize = 1 << 19;

/// The groups that are near their limit on one node.
#[derive(Debug, Default)]
pub(super) struct Groups {
    monitor: Monitor,
    pub(super) evictors: BTreeMap<GroupId, Evictor>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) full_quotas: Vec<FullQuota>,
    pub(super) batches: Vec<(Target, Evictions)>,
    /// The bytes above the limits in evicting buckets.
    pub(super) excess: u64,
    /// The next round should follow soon.
    pub(super) is_busy: bool,
}

impl Groups {
    pub(super) fn follow<S>(&mut self, node: &Node<'_, S>) {
        self.monitor.follow(&node.local, &node.shared.groups);
        self.evictors.clear();
    }

    pub(super) fn round(&mut self, node: &Node<'_, impl Store>) -> Round {
        let mut round = Round::default();
        let mut cached = BTreeMap::new();
        for (id @ (bucket, position), usage) in self.monitor.step(&node.local, &node.shared.groups)
        {
            if node.view().evicts(bucket) {
                round.excess += usage.bytes.saturating_sub(usage.limit_bytes);
                cached.insert(id, usage);
            } else if usage.is_full() {
                round.full_quotas.push(FullQuota {
                    bucket,
                    group: Some(position),
                    max_bytes: usage.limit_bytes,
                });
            }
        }
        self.choose_evictors(node, &cached);
        let mut scanned = 0;
        for (id @ (bucket, position), evictor) in &mut self.evictors {
            if scanned >= SCANNED_MAX {
                break;
            }
            let batch = evictor.step(&node.local, node.shared.recency(), cached[id]);
            scanned += batch.scanned;
            round.batches.push(((*bucket, Some(*position)), batch));
        }
        round.is_busy = scanned >= SCANNED_MAX || self.monitor.is_busy(&node.shared.groups);
        round
    }

    /// The groups that are furthest above their limit come first. A group keeps its evictor while
    /// that awaits answers, and otherwise until another one needs the room.
    fn choose_evictors<S>(&mut self, node: &Node<'_, S>, cached: &BTreeMap<GroupId, Usage>) {
        let view = node.view();
        let range_of = |(bucket, position): GroupId| {
            RangeId::from((bucket, position.partition(view.table.partitions)))
        };
        let mut before = std::mem::take(&mut self.evictors);
        before.retain(|id, _| cached.contains_key(id));
        let (idle, busy): (Vec<_>, Vec<_>) = before.keys().partition(|id| before[*id].is_idle());
        let over = cached.iter();
        let mut over: Vec<_> = over
            .filter(|(_, one)| one.bytes > one.limit_bytes)
            .collect();
        over.sort_by_key(|(_, one)| Reverse(one.bytes.saturating_mul(100) / one.limit_bytes));
        let wanted = over.into_iter().map(|(id, _)| *id).filter(|id| {
            let state = range_state_in(view, node.local.context.marks, node.id(), range_of(*id));
            state.is_some_and(|(state, _)| state.complete)
        });
        let mut bytes = 0;
        for id in busy.into_iter().chain(wanted).chain(idle) {
            let Entry::Vacant(place) = self.evictors.entry(id) else {
                continue;
            };
            bytes += (cached[&id].bytes).clamp(COUNTED_BYTES_MIN, COUNTED_BYTES_MAX);
            if bytes > EVICTING_BYTES_MAX {
                break;
            }
            let new = || Evictor::of_group(range_of(id), id.1);
            place.insert(before.remove(&id).unwrap_or_else(new));
        }
    }
}
