//! Derives the next partition table from the current one, moving as little as possible.
//!
//! It modifies the current table in three steps:
//!
//! 1. Quotas are computed as for a first table. A share that may be rounded either way is rounded
//!    towards the number that the node already holds.
//! 2. [`exchange`] replaces replicas until each node holds its quota.
//! 3. [`order`] reorders the nodes within their lists to balance one prefix after another, and
//!    [`fixup`] corrects the remaining imbalance.
//!
//! A balanced table is left unchanged, so replanning partway through the moves towards a table
//! leads to that same table.

use std::collections::BTreeMap;

use super::{Candidate, NONE, Node, PlanError, Region, RegionPlan, TableSpec};
use super::{build_region, quota, regions_of, staying};

mod exchange;
mod fixup;
mod node_set;
mod order;

/// The current preference lists of one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Present {
    /// Name of the region.
    pub region: String,
    /// Replicas per list, 1 to [`MAX_LIST_LENGTH`](super::MAX_LIST_LENGTH).
    pub length: usize,
    /// One list per partition: `replicas[p * length + i]` is the member index of replica `i` of
    /// partition `p`. Shorter lists are padded with `u32::MAX`. The number of partitions is a power
    /// of two.
    pub replicas: Vec<u32>,
}

/// Plans the successor of the current table: one plan per region, sorted by region name. It keeps
/// the guarantees of [`build`](super::build) on lists, quotas and zones. Each node appears in
/// `quota * k / length` prefixes of length `k`, plus or minus one.
///
/// The current lists index into `members`, where `None` is a node that should hold nothing. If the
/// spec has more partitions, each partition is first split, which moves no data. A region without
/// members loses its lists, and one without lists is built from scratch.
///
/// Cost: one scan of the table, plus some work for each replica that moves.
///
/// # Errors
/// [`PlanError`] if the remaining members or the spec are invalid, or the spec has fewer partitions
/// than the table.
pub fn rebalance(
    present: &[Present],
    members: &[Option<Candidate>],
    spec: &TableSpec,
) -> Result<Vec<RegionPlan>, PlanError> {
    let staying = staying(members, spec)?;
    let present: BTreeMap<&str, &Present> = present
        .iter()
        .map(|lists| (lists.region.as_str(), lists))
        .collect();
    for lists in present.values() {
        let partitions = lists.replicas.len() / lists.length.max(1);
        if !(1..=spec.partitions as usize).contains(&partitions) || !partitions.is_power_of_two() {
            return Err(PlanError::Partitions(spec.partitions));
        }
    }
    let plans = regions_of(staying)
        .into_iter()
        .map(|(name, zones)| match present.get(name) {
            None => build_region(name, zones.into_values(), spec),
            Some(lists) if lists.replicas.iter().all(|replica| *replica == NONE) => {
                build_region(name, zones.into_values(), spec)
            }
            Some(lists) => {
                let region = Region::new(zones.into_values(), spec);
                rebalance_region(&region, lists, members.len())
            }
        });
    Ok(plans.collect())
}

fn rebalance_region(region: &Region, present: &Present, members: usize) -> RegionPlan {
    let mut node_of = vec![NONE; members];
    for (node, Node { member, .. }) in (0u32..).zip(&region.nodes) {
        node_of[*member as usize] = node;
    }
    let mut before = by_node(region, present, &node_of);
    if present.length > region.length {
        let held = held(region, &before);
        let quotas = quota::share(region, &held).quotas;
        before = shortened(region, &quotas, held, before.chunks(present.length));
    }
    if present.length < region.length {
        let lists = before.chunks(present.length);
        let missing = vec![NONE; region.length - present.length];
        before = lists.flat_map(|list| [list, &missing].concat()).collect();
    }
    let mut counts = counts(region, &before);
    let held: Vec<u32> = counts
        .chunks(region.length)
        .map(|counts| counts.iter().sum())
        .collect();
    let shares = quota::share(region, &held);
    let mut lists = before.clone();
    exchange::exchange(
        region,
        &shares.quotas,
        &before,
        &mut lists,
        &mut counts,
        held,
    );
    order::order(region, &shares.quotas, &before, &mut lists, &mut counts);
    fixup::mend(region.length, &shares.quotas, &mut lists, &mut counts);
    let members: Vec<u32> = region.nodes.iter().map(|node| node.member).collect();
    let member = |node| members[node as usize];
    RegionPlan {
        region: present.region.clone(),
        length: region.length,
        replicas: lists.into_iter().map(member).collect(),
        unused: shares.unused,
    }
}

/// The current lists in the region's node indices, split to the target number of partitions. A
/// leaving node becomes [`NONE`].
fn by_node(region: &Region, present: &Present, node_of: &[u32]) -> Vec<u32> {
    let node = |&member: &u32| node_of.get(member as usize).copied().unwrap_or(NONE);
    let halves = region.partitions as usize * present.length / present.replicas.len();
    if halves == 1 {
        return present.replicas.iter().map(node).collect();
    }
    let lists = present.replicas.chunks(present.length);
    let halved = lists.flat_map(|list| std::iter::repeat_n(list, halves));
    halved.flatten().map(node).collect()
}

/// How often each node appears at each position: `counts[node * length + position]`.
fn counts(region: &Region, lists: &[u32]) -> Vec<u32> {
    let mut counts = vec![0; region.nodes.len() * region.length];
    for list in lists.chunks_exact(region.length) {
        for (position, &node) in list.iter().enumerate() {
            if node != NONE {
                counts[node as usize * region.length + position] += 1;
            }
        }
    }
    counts
}

/// The number of lists that contain each node.
fn held(region: &Region, lists: &[u32]) -> Vec<u32> {
    let mut held = vec![0; region.nodes.len()];
    for &node in lists.iter().filter(|node| **node != NONE) {
        held[node as usize] += 1;
    }
    held
}

/// Shortens the lists to the region's length. It drops a leaving node first, then one whose zone is
/// over its limit, then the one furthest above its quota. Ties drop the last in the list.
fn shortened<'a>(
    region: &Region,
    quotas: &[u32],
    mut held: Vec<u32>,
    lists: impl Iterator<Item = &'a [u32]>,
) -> Vec<u32> {
    let zone_of = region.zone_of_nodes();
    let mut shortened = Vec::with_capacity(region.partitions as usize * region.length);
    for list in lists {
        let mut list = list.to_vec();
        while list.len() > region.length {
            let zone = |node: u32| zone_of.get(node as usize);
            let rank = |at: &usize| {
                let node = list[*at];
                if node == NONE {
                    return (true, false, 0, *at);
                }
                let in_zone = list.iter().filter(|other| zone(**other) == zone(node));
                let over = i64::from(held[node as usize]) - i64::from(quotas[node as usize]);
                (false, in_zone.count() > region.zone_limit, over, *at)
            };
            let Some(at) = (0..list.len()).max_by_key(rank) else {
                break;
            };
            let goes = list.remove(at);
            if let Some(held) = held.get_mut(goes as usize) {
                *held -= 1;
            }
        }
        shortened.extend(list);
    }
    shortened
}
