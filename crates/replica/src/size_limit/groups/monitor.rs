//! Measures the suspects, and reports the groups that are at or near their limit.

use super::walk::{Walk, cost_of, read_positions};
use super::{Group, GroupId, GroupSizes, Measurement, Size, Table, first_expiry, record_bytes};
use crate::repair::anti_entropy::Local;
use crate::repair::digest::Digest;
use crate::repair::maintenance::{range_state_in, ranges_of};
use crate::size_limit::{Usage, scale};
use crate::storage::Store;
use annulet_protocol::repair::RangeId;
use annulet_protocol::view::View;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

/// A group stays in the table from this fraction of its limit on.
const LARGE_DIVISOR: u64 = 8;
/// The most groups in the table. The least full ones leave it, until they are suspected again.
const GROUPS_MAX: usize = 8_192;
/// Suspects wait while this many measurements are in progress.
const MEASURING_MAX: usize = 256;
/// One step reads about this many bytes for measurements, or this many for the search.
const MEASURED_BYTES: u64 = 1 << 20;
const SEARCHED_BYTES: u64 = 128 << 10;
/// A size that may be wrong is measured again after this pause, or after the time in which its
/// records are read at this rate (1 MB a second) if that is longer.
const PAUSE_MS: u64 = 1_000;
const BYTES_PER_MS: u64 = 1_000;

/// The state of one node's measurements.
#[derive(Debug, Default)]
pub struct Monitor {
    /// The groups that are being measured. They take turns.
    measuring: VecDeque<GroupId>,
    /// The ranges that are left to search, the largest first.
    search: VecDeque<Walk>,
    /// Each grouped bucket's limit in the last epoch.
    limits: BTreeMap<u32, u64>,
}

impl Monitor {
    /// Takes a new epoch.
    pub fn follow<S>(&mut self, local: &Local<'_, S>, sizes: &GroupSizes) {
        let view = local.context.view;
        let node = local.replica.node;
        let limit = |number| Some((number, view.groups(number)?.max_bytes));
        let limits = view.buckets.iter().filter_map(|one| limit(one.number));
        let before = std::mem::replace(&mut self.limits, limits.collect());
        let lowered = self.limits.iter();
        let lowered =
            lowered.filter(|(bucket, new)| before.get(bucket).is_none_or(|old| *new < old));
        let lowered: BTreeSet<_> = lowered.map(|(bucket, _)| *bucket).collect();
        self.search.retain(|walk| {
            self.limits.contains_key(&walk.bucket) && !lowered.contains(&walk.bucket)
        });
        if !lowered.is_empty() {
            let mut ranges = ranges_of(view, node, |bucket| lowered.contains(&bucket));
            ranges.retain(|range| may_hold(local, *range, self.limits[&range.bucket]));
            ranges.sort_by_cached_key(|range| Reverse(local.totals(*range).map(|one| one.bytes)));
            let walk = |range| Walk::new(range, local.partitions());
            self.search.extend(ranges.into_iter().map(walk));
        }
        sizes.table.lock().groups.retain(|id, _| {
            range_state_in(view, local.context.marks, node, range_of(view, *id)).is_some()
        });
    }

    /// Measures on. Returns the groups that are at least nearly full, in order.
    pub fn step(
        &mut self,
        local: &Local<'_, impl Store>,
        sizes: &GroupSizes,
    ) -> Vec<(GroupId, Usage)> {
        if self.limits.is_empty() {
            return Vec::new();
        }
        if self.measuring.is_empty() {
            let found = self.search_on(local);
            sizes.table.lock().suspects.extend(found);
        }
        self.start_measurements(local, &mut sizes.table.lock());
        let mut cost = 0;
        while cost < MEASURED_BYTES
            && let Some(id) = self.measuring.pop_front()
        {
            if measure_page(local, sizes, id, &mut cost) {
                self.measuring.push_back(id);
            }
        }
        review(local, &mut sizes.table.lock())
    }

    /// Whether the next step has records to read.
    pub fn is_busy(&self, sizes: &GroupSizes) -> bool {
        let has_suspects = || !self.limits.is_empty() && !sizes.table.lock().suspects.is_empty();
        !self.measuring.is_empty() || !self.search.is_empty() || has_suspects()
    }

    /// Returns the large groups of the next pages. An unreadable page ends the search of its range;
    /// the sweep reports the error.
    fn search_on(&mut self, local: &Local<'_, impl Store>) -> Vec<GroupId> {
        let mut found = Vec::new();
        let mut cost = 0;
        while cost < SEARCHED_BYTES
            && let Some(mut walk) = self.search.pop_front()
        {
            let Ok(mut groups) = walk.next_page(local.store, &mut cost) else {
                continue;
            };
            let large = limit_of(local.context.view, walk.bucket) / LARGE_DIVISOR;
            if let Some(current) = walk.current.filter(|(_, bytes)| *bytes >= large) {
                groups.push(current);
                walk.skip_group();
            }
            groups.retain(|(_, bytes)| *bytes >= large);
            found.extend(groups.iter().map(|(position, _)| (walk.bucket, *position)));
            if !walk.is_done() {
                self.search.push_front(walk);
            }
        }
        found
    }

    fn start_measurements<S>(&mut self, local: &Local<'_, S>, table: &mut Table) {
        let view = local.context.view;
        while self.measuring.len() < MEASURING_MAX
            && let Some(id) = table.suspects.pop_first()
        {
            let large = limit_of(view, id.0) / LARGE_DIVISOR;
            if !table.groups.contains_key(&id) && may_hold(local, range_of(view, id), large) {
                let group = table.groups.entry(id).or_default();
                group.measurement = Some(Measurement::default());
                self.measuring.push_back(id);
            }
        }
        for (id, group) in &mut table.groups {
            let due_ms = group.measured_ms + group.cost_ms.max(PAUSE_MS);
            if group.measurement.is_some() || local.mono_ms < due_ms {
                continue;
            }
            let expiry = group.size.expiry;
            let may_be_purged = expiry.millis() <= local.context.now_ms
                && expiry <= local.context.marks.at(id.0, id.1).floor;
            let is_due = if usage(view, *id, group.size.bytes).is_nearly_full() {
                may_be_purged || group.size.is_raced
            } else {
                // Its size does not matter yet, so only a cheap measurement is repeated.
                group.is_confirmed &= !may_be_purged;
                group.size.is_raced && group.cost_ms < PAUSE_MS
            };
            if is_due && self.measuring.len() < MEASURING_MAX {
                group.measurement = Some(Measurement::default());
                self.measuring.push_back(*id);
            }
        }
    }
}

/// Reads the next page of a measurement, without the lock. Returns whether more follow.
fn measure_page(
    local: &Local<'_, impl Store>,
    sizes: &GroupSizes,
    id: GroupId,
    cost: &mut u64,
) -> bool {
    let reached =
        |table: &Table| Some(table.groups.get(&id)?.measurement.as_ref()?.reached.clone());
    let Some(after) = reached(&sizes.table.lock()) else {
        return false;
    };
    let (bucket, position) = id;
    let page = read_positions(local.store, bucket, (position, position), &after);
    // An unreadable page ends the group. The sweep reports the error.
    let page = page.unwrap_or_default();
    *cost += cost_of(&page);
    let mut found = Size::default();
    for (key, entry) in &page.entries {
        let digest = Digest::or_corrupt(key, entry);
        found.add(
            record_bytes(key, &digest) as i64,
            first_expiry(entry, &digest),
        );
    }
    let mut table = sizes.table.lock();
    let Some(group) = table.groups.get_mut(&id) else {
        return false;
    };
    group.page = sizes.pages.fetch_add(1, Ordering::SeqCst) + 1;
    let mut measurement = group.measurement.take().unwrap_or_default();
    measurement.size.add(found.bytes as i64, found.expiry);
    measurement.cost += cost_of(&page);
    if let Some((last, _)) = page.entries.last().filter(|_| page.cut) {
        measurement.reached = last.clone();
        group.measurement = Some(measurement);
    } else {
        group.size = measurement.size;
        group.is_confirmed = true;
        group.measured_ms = local.mono_ms;
        group.cost_ms = measurement.cost / BYTES_PER_MS;
    }
    group.measurement.is_some()
}

/// Forgets the small groups, and returns those that are at least nearly full.
fn review<S>(local: &Local<'_, S>, table: &mut Table) -> Vec<(GroupId, Usage)> {
    let view = local.context.view;
    table.groups.retain(|id, group| {
        // A small group with many tombstones is too expensive to measure again soon.
        let is_recent = local.mono_ms < group.measured_ms + group.cost_ms;
        let is_large = group.size.bytes >= limit_of(view, id.0) / LARGE_DIVISOR;
        is_large || is_recent || group.measurement.is_some()
    });
    if let Some(excess @ 1..) = table.groups.len().checked_sub(GROUPS_MAX) {
        let fill = |id: GroupId, one: &Group| scale(one.size.bytes, 1_000, limit_of(view, id.0));
        let idle = table.groups.iter();
        let idle = idle.filter(|(_, group)| group.measurement.is_none());
        let mut idle: Vec<_> = idle.map(|(id, group)| (fill(*id, group), *id)).collect();
        idle.sort_unstable();
        for (_, id) in idle.into_iter().take(excess) {
            table.groups.remove(&id);
        }
    }
    let mut found = Vec::new();
    table.short.clear();
    for (id, group) in &table.groups {
        let mut usage = usage(view, *id, group.size.bytes);
        if !group.is_confirmed || !usage.is_nearly_full() {
            continue;
        }
        let range = range_of(view, *id);
        // The purge and the deletion of a range show in the totals at once.
        if let Some(totals) = local.totals(range) {
            usage.bytes = usage.bytes.min(totals.bytes);
        }
        if !view.evicts(id.0) && group.size.expiry.millis() <= local.context.now_ms {
            table.short.insert(range);
        }
        found.push((*id, usage));
    }
    found
}

/// Whether a range may have this many bytes.
fn may_hold<S>(local: &Local<'_, S>, range: RangeId, bytes: u64) -> bool {
    local
        .totals(range)
        .is_none_or(|totals| totals.bytes >= bytes)
}

fn usage(view: &View, (bucket, _): GroupId, bytes: u64) -> Usage {
    Usage {
        bytes,
        limit_bytes: limit_of(view, bucket),
        ..Usage::default()
    }
}

/// A deleted bucket has no limit.
fn limit_of(view: &View, bucket: u32) -> u64 {
    view.groups(bucket).map_or(u64::MAX, |one| one.max_bytes)
}

fn range_of(view: &View, (bucket, position): GroupId) -> RangeId {
    (bucket, position.partition(view.table.partitions)).into()
}
