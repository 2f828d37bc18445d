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

/// The most groups that evict at a time. Those that are furthest above their limit come first.
const EVICTING_MAX: usize = 16;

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
        for (id @ (bucket, position), evictor) in &mut self.evictors {
            let batch = evictor.step(&node.local, node.shared.recency(), cached[id]);
            round.batches.push(((*bucket, Some(*position)), batch));
        }
        round.is_busy = self.monitor.is_busy(&node.shared.groups);
        round
    }

    /// A group keeps its evictor, with the victims that it has found, until another one needs it.
    fn choose_evictors<S>(&mut self, node: &Node<'_, S>, cached: &BTreeMap<GroupId, Usage>) {
        let view = node.view();
        self.evictors.retain(|id, _| cached.contains_key(id));
        let over = cached.iter();
        let mut over: Vec<_> = over
            .filter(|(_, one)| one.bytes > one.limit_bytes)
            .collect();
        over.sort_by_key(|(_, one)| Reverse(one.bytes.saturating_mul(100) / one.limit_bytes));
        let wanted = over.into_iter().filter_map(|(&(bucket, position), _)| {
            let range = RangeId::from((bucket, position.partition(view.table.partitions)));
            let (state, _) = range_state_in(view, node.local.context.marks, node.id(), range)?;
            state.complete.then_some(((bucket, position), range))
        });
        let wanted: BTreeMap<_, _> = wanted.take(EVICTING_MAX).collect();
        for (id, range) in &wanted {
            if self.evictors.len() >= EVICTING_MAX && !self.evictors.contains_key(id) {
                let mut all = self.evictors.iter();
                let spare = all.find(|(id, one)| !wanted.contains_key(id) && one.is_idle());
                let Some((&spare, _)) = spare else { break };
                self.evictors.remove(&spare);
            }
            let new = || Evictor::of_group(*range, id.1);
            self.evictors.entry(*id).or_insert_with(new);
        }
    }
}
