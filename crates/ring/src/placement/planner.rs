//! The planner: builds a balanced partition table from a set of nodes and a [`TableSpec`].
//!
//! All functions are pure. The same input gives the same table on every node and platform, because
//! they use only integers, ordered maps and fixed seeds. [`build`] makes the **first** table.
//! [`rebalance()`] derives a table from an existing one with as little movement as possible.
//! [`moves`] picks the preference lists to change first on the way there.
//!
//! A region is built in four steps. The first three meet their guarantees by construction, without
//! search. The last optimizes the remaining freedom.
//!
//! 1. `quota`: how many partition replicas each node holds. It uses water-filling by capacity, then
//!    largest remainders. A list may contain a node at most once and a zone at most [`zone_limit`]
//!    times.
//! 2. `positions`: how often each node appears at each list position, so that every prefix of the
//!    lists is balanced. This is a proportionate-fair schedule.
//! 3. `zones`: which partition gets which of these slots, so that no list has a node twice or a
//!    zone too often. This is an edge colouring of a bipartite graph, found by Euler splits, with
//!    seeded choices that make copysets wide.
//! 4. `prefix_zones`: swaps that spread short prefixes over zones too. It runs only if lists are
//!    longer than the number of zones.

use std::collections::BTreeMap;
use std::ops::Range;

use thiserror::Error;

mod positions;
mod prefix_zones;
mod quota;
mod rebalance;
mod space;
mod steps;
mod zones;

pub use rebalance::{Present, rebalance};
pub use space::Room;
pub use steps::{Limits, Move, NodeStatus, moves};

/// The most partitions a table may have.
pub const MAX_PARTITIONS: u32 = 1 << 20;
/// The most replicas in one region's preference list.
pub const MAX_LIST_LENGTH: usize = 7;
/// The most candidates of one build; it also keeps every sum of capacities within 64 bits.
pub const MAX_CANDIDATES: usize = 1 << 20;

/// The minimum number of partitions.
const LEAST_PARTITIONS: u32 = 256;
/// The minimum average of partition replicas per node, at which rounding causes 2 to 3% of
/// imbalance.
const REPLICAS_PER_NODE: usize = 32;
/// An empty slot in a list.
const NONE: u32 = u32::MAX;

/// The number of nodes in the largest region, given the region of each node.
pub(crate) fn largest_region<'a>(regions: impl Iterator<Item = &'a str>) -> usize {
    let mut sizes = std::collections::BTreeMap::<&str, usize>::new();
    for region in regions {
        *sizes.entry(region).or_default() += 1;
    }
    sizes.into_values().max().unwrap_or(0)
}

/// The number of partitions for a cluster whose largest region has this size: a power of two.
/// Partitions are never merged, so a cluster that shrinks keeps its number.
#[must_use]
pub fn partitions_for(members: usize, list_length: usize) -> u32 {
    let least = members
        .saturating_mul(REPLICAS_PER_NODE)
        .div_ceil(list_length.max(1));
    let least = u32::try_from(least)
        .unwrap_or(MAX_PARTITIONS)
        .min(MAX_PARTITIONS);
    least.next_power_of_two().max(LEAST_PARTITIONS)
}

/// A node as the planner sees it. Its index in the slice passed to [`build`] is its member index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Relative capacity, at least 1; twice the capacity is given twice the partition replicas.
    pub capacity: u32,
    /// The failure domain inside the region. Equal names in two regions are two zones.
    pub zone: String,
    /// The region; each region has its own list for every partition.
    pub region: String,
}

/// The shape of the table to build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableSpec {
    /// Number of partitions: a power of two, 1 to [`MAX_PARTITIONS`].
    pub partitions: u32,
    /// Replicas per partition and region, 1 to [`MAX_LIST_LENGTH`]. A region with fewer nodes has
    /// shorter lists.
    pub list_length: usize,
}

/// The planned preference lists of one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionPlan {
    /// Name of the region.
    pub region: String,
    /// Replicas per list: the requested length, or the region's number of nodes if that is less.
    pub length: usize,
    /// One list per partition: `replicas[p * length + i]` is the member index of replica `i` of
    /// partition `p`.
    pub replicas: Vec<u32>,
    /// The members whose capacity the constraints leave partly idle, in member order.
    pub unused: Vec<Unused>,
}

impl RegionPlan {
    /// The replicas of one partition, in order.
    ///
    /// # Panics
    /// If `partition` is not below the number of partitions that the plan was built for.
    #[must_use]
    pub fn list(&self, partition: u32) -> &[u32] {
        let start = partition as usize * self.length;
        &self.replicas[start..start + self.length]
    }
}

/// Capacity that is unusable, because a list may contain a node only once and a zone only a limited
/// number of times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unused {
    /// Member index.
    pub member: u32,
    /// The member's share of partition replicas by capacity alone, minus those that it holds. This
    /// can be zero even if some of its capacity is idle.
    pub replicas: u32,
    /// The part of its capacity, in parts per million, that is idle when the unconstrained members
    /// are full.
    pub idle_ppm: u32,
}

/// Why a table cannot be built. The planner is stateless, so nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PlanError {
    /// There are no nodes.
    #[error("cannot build a partition table without nodes")]
    NoCandidates,
    /// More candidates than [`MAX_CANDIDATES`].
    #[error("{0} nodes exceed the limit of {MAX_CANDIDATES}")]
    TooManyCandidates(usize),
    /// A member has capacity 0. A node that should hold nothing must not be a candidate.
    #[error("node {0} has capacity 0")]
    NoCapacity(usize),
    /// The number of partitions is not a power of two, or exceeds [`MAX_PARTITIONS`].
    #[error("the number of partitions must be a power of two from 1 to {MAX_PARTITIONS}, not {0}")]
    Partitions(u32),
    /// The list length is 0 or beyond [`MAX_LIST_LENGTH`].
    #[error("list length must be 1 to {MAX_LIST_LENGTH}, not {0}")]
    ListLength(usize),
}

/// Builds a first table: one plan per region, sorted by region name.
///
/// In every region, with `length` replicas per list:
/// - no list has a node twice, or a zone more often than [`zone_limit`], which is 1 if there are at
///   least `length` zones;
/// - each node holds its quota: the water-filled share by capacity, rounded up or down;
/// - each node appears in `quota * k / length` prefixes of length `k`, rounded up or down;
/// - with at least `length` zones, each aligned range of `partitions / 2^j` holds `quota / 2^j`
///   replicas of each node, rounded up or down, so a hot part of the ring loads all nodes.
///
/// Cost: O(partitions * length * log(partitions)) time and a few words of memory per replica.
///
/// # Errors
/// [`PlanError`] for invalid input. Valid candidates and a valid spec always have a table.
pub fn build(candidates: &[Candidate], spec: &TableSpec) -> Result<Vec<RegionPlan>, PlanError> {
    check(candidates.iter(), spec)?;
    let plans = regions_of((0u32..).zip(candidates))
        .into_iter()
        .map(|(name, zones)| build_region(name, zones.into_values(), spec));
    Ok(plans.collect())
}

/// The partition replicas that [`rebalance()`] would give each member, without planning their
/// lists. `held` is the number that each member has now.
///
/// # Errors
/// As [`build`].
pub(crate) fn quotas(
    members: &[Option<Candidate>],
    held: &[u32],
    spec: &TableSpec,
) -> Result<Vec<u32>, PlanError> {
    let mut quotas = vec![0; members.len()];
    for zones in regions_of(staying(members, spec)?).into_values() {
        let region = Region::new(zones.into_values(), spec);
        let indices = || region.nodes.iter().map(|node| node.member as usize);
        let held: Vec<_> = indices().map(|member| held[member]).collect();
        for (member, quota) in indices().zip(quota::share(&region, &held).quotas) {
            quotas[member] = quota;
        }
    }
    Ok(quotas)
}

/// The members that should hold replicas, each with its index.
fn staying<'a>(
    members: &'a [Option<Candidate>],
    spec: &TableSpec,
) -> Result<Vec<(u32, &'a Candidate)>, PlanError> {
    let staying: Vec<_> = (0u32..)
        .zip(members)
        .filter_map(|(member, candidate)| Some((member, candidate.as_ref()?)))
        .collect();
    check(staying.iter().map(|(_, candidate)| *candidate), spec)?;
    Ok(staying)
}

/// Nodes by region name and zone name.
type Regions<'a> = BTreeMap<&'a str, BTreeMap<Option<&'a str>, Vec<Node>>>;

fn regions_of<'a>(candidates: impl IntoIterator<Item = (u32, &'a Candidate)>) -> Regions<'a> {
    // With AVX-512, comparing two empty strings is forty times slower than comparing others.
    let named = |name: &'a str| Some(name).filter(|name| !name.is_empty());
    let mut regions = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (member, candidate) in candidates {
        let zones = regions.entry(named(&candidate.region)).or_default();
        let zone = zones.entry(named(&candidate.zone)).or_default();
        zone.push(Node {
            member,
            capacity: candidate.capacity,
        });
    }
    let regions = regions.into_iter();
    let regions = regions.map(|(name, zones)| (name.unwrap_or_default(), zones));
    regions.collect()
}

/// The most replicas that one list may have in one zone: the smallest limit that allows lists of
/// `length`.
///
/// `zone_sizes` is the number of nodes in each zone, and `length` is at most their sum. The result
/// is `ceil(length / zones)`, or more if some zones have too few nodes to contribute their part.
#[must_use]
pub fn zone_limit(zone_sizes: &[usize], length: usize) -> usize {
    let room = |limit: usize| {
        zone_sizes
            .iter()
            .map(|&size| size.min(limit))
            .sum::<usize>()
    };
    (1..length)
        .find(|&limit| room(limit) >= length)
        .unwrap_or(length)
}

/// A node of the region being planned. The steps identify it by its index in the region's nodes.
#[derive(Debug, Clone, Copy)]
struct Node {
    member: u32,
    capacity: u32,
}

/// The nodes of a region, sorted by zone name, and the shape of its table.
#[derive(Debug)]
struct Region {
    nodes: Vec<Node>,
    /// The range of `nodes` in each zone.
    zones: Vec<Range<usize>>,
    partitions: u32,
    /// Replicas per list, at most the number of nodes.
    length: usize,
    /// See [`zone_limit`].
    zone_limit: usize,
}

impl Region {
    fn new(zones_by_name: impl Iterator<Item = Vec<Node>>, spec: &TableSpec) -> Self {
        let mut nodes = Vec::new();
        let mut zones = Vec::new();
        for zone in zones_by_name {
            let start = nodes.len();
            nodes.extend(zone);
            zones.push(start..nodes.len());
        }
        let length = spec.list_length.min(nodes.len());
        let sizes: Vec<usize> = zones.iter().map(ExactSizeIterator::len).collect();
        let zone_limit = zone_limit(&sizes, length);
        Self {
            nodes,
            zones,
            partitions: spec.partitions,
            length,
            zone_limit,
        }
    }

    fn zone_of_nodes(&self) -> Vec<u32> {
        (0u32..)
            .zip(&self.zones)
            .flat_map(|(zone, nodes)| nodes.clone().map(move |_| zone))
            .collect()
    }

    /// All nodes, round-robin by zone, so that breaking ties in this order favours no zone.
    fn zones_in_turn(&self) -> Vec<usize> {
        let mut order: Vec<(usize, usize)> = self
            .zones
            .iter()
            .flat_map(|nodes| nodes.clone().map(|node| (node - nodes.start, node)))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, node)| node).collect()
    }
}

fn check<'a>(
    candidates: impl ExactSizeIterator<Item = &'a Candidate>,
    spec: &TableSpec,
) -> Result<(), PlanError> {
    if !spec.partitions.is_power_of_two() || spec.partitions > MAX_PARTITIONS {
        return Err(PlanError::Partitions(spec.partitions));
    }
    if spec.list_length == 0 || spec.list_length > MAX_LIST_LENGTH {
        return Err(PlanError::ListLength(spec.list_length));
    }
    let count = candidates.len();
    if count == 0 {
        return Err(PlanError::NoCandidates);
    }
    if count > MAX_CANDIDATES {
        return Err(PlanError::TooManyCandidates(count));
    }
    let mut capacities = candidates.map(|candidate| candidate.capacity);
    match capacities.position(|capacity| capacity == 0) {
        Some(member) => Err(PlanError::NoCapacity(member)),
        None => Ok(()),
    }
}

fn build_region(
    name: &str,
    zones_by_name: impl Iterator<Item = Vec<Node>>,
    spec: &TableSpec,
) -> RegionPlan {
    let region = Region::new(zones_by_name, spec);
    let shares = quota::share(&region, &vec![0; region.nodes.len()]);
    let counts = positions::count(&shares.quotas, &region.zones_in_turn(), region.length);
    let mut lists = zones::spread(&region, &counts);
    prefix_zones::improve(&region, &mut lists);
    let replicas = lists
        .into_iter()
        .map(|node| region.nodes[node as usize].member)
        .collect();
    RegionPlan {
        region: name.to_owned(),
        length: region.length,
        replicas,
        unused: shares.unused,
    }
}
