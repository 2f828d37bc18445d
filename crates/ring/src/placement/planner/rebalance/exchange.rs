//! Replaces replicas until each node holds its quota.
//!
//! A list may contain any distinct nodes as long as no zone exceeds its limit. Such sets are the
//! bases of a truncated partition matroid, and the lists of all partitions are the bases of their
//! direct sum. "Each node appears as often as its quota" is a second matroid. Giving one node's
//! slot to another node is an edge of the exchange graph. A shortest path from an overfull to an
//! underfull node brings the table one replica closer to its quotas (weighted matroid intersection;
//! Edmonds, *Submodular functions, matroids, and certain polyhedra*, 1970; Lawler, *Matroid
//! intersection algorithms*, 1975).
//!
//! An edge costs one moved replica, unless the slot only passes from one new replica to another.
//! The path is nearly always a single edge. It is longer when zone limits get in the way, and
//! [`flow`] finds a path when this search does not.
//!
//! Among equivalent edges, the search prefers one whose position improves the prefixes of both
//! nodes. Ties are broken at random, so that each node shares lists with a mix of other nodes.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::super::zones::shuffle;
use super::super::{MAX_LIST_LENGTH, NONE, Region};
use super::node_set::NodeSet;

mod flow;

/// The seed of every plan. Any fixed value works: the same input must give the same moves.
const SEED: [u8; 32] = *b"annulet partition table, next, 1";
/// The most candidates compared for one reassignment.
const WEIGHED_MAX: usize = 64;
/// The most steps of one path search. In a table that needs more, nodes stay one replica off their
/// quota.
const STEPS_MAX: usize = 4_000_000;

/// Replaces nodes in `lists`, initially equal to `before`, until each node holds its quota and no
/// slot is [`NONE`]. The quotas sum to the number of slots. `counts[node * length + position]` is
/// how often a node appears at a position, and `held` is its total.
pub(super) fn exchange(
    region: &Region,
    quotas: &[u32],
    before: &[u32],
    lists: &mut [u32],
    counts: &mut [u32],
    held: Vec<u32>,
) {
    let mut exchange = Exchange {
        region,
        quotas,
        before,
        zone_of: region.zone_of_nodes(),
        counts,
        held,
        takers: Vec::new(),
        places: Vec::new(),
        rng: ChaCha8Rng::from_seed(SEED),
        lists,
    };
    exchange.evict();
    exchange.find_takers();
    exchange.fill();
    exchange.level();
}

struct Exchange<'a> {
    region: &'a Region,
    quotas: &'a [u32],
    before: &'a [u32],
    lists: &'a mut [u32],
    zone_of: Vec<u32>,
    /// How often each node appears at each position: `counts[node * length + position]`.
    counts: &'a mut [u32],
    /// The number of lists that contain each node.
    held: Vec<u32>,
    /// The underfull nodes. It may have stale entries.
    takers: Vec<u32>,
    /// The partitions of each node, computed on demand. It may have stale entries.
    places: Vec<Vec<u32>>,
    rng: ChaCha8Rng,
}

/// A node passes its slot in a list to another node.
#[derive(Clone, Copy)]
struct Edge {
    partition: u32,
    from: u32,
}

impl Exchange<'_> {
    fn list(&self, partition: usize) -> &[u32] {
        let length = self.region.length;
        &self.lists[partition * length..(partition + 1) * length]
    }

    fn position_of(&self, partition: usize, node: u32) -> Option<usize> {
        self.list(partition)
            .iter()
            .position(|replica| *replica == node)
    }

    /// Whether a node may replace the one at this position of a list.
    fn fits(&self, partition: usize, position: usize, node: u32) -> bool {
        let zone = self.zone_of[node as usize];
        let mut in_zone = 0;
        for (at, &replica) in self.list(partition).iter().enumerate() {
            if at == position || replica == NONE {
                continue;
            }
            if replica == node {
                return false;
            }
            in_zone += usize::from(self.zone_of[replica as usize] == zone);
        }
        in_zone < self.region.zone_limit
    }

    /// A node's deficit at a position, multiplied by the list length to make it an integer.
    fn want(&self, node: u32, position: usize) -> i64 {
        let length = self.region.length;
        let there = self.counts[node as usize * length + position];
        i64::from(self.quotas[node as usize]) - length as i64 * i64::from(there)
    }

    fn lacks(&self, node: u32) -> bool {
        self.held[node as usize] < self.quotas[node as usize]
    }

    fn put(&mut self, partition: usize, position: usize, node: u32) {
        let length = self.region.length;
        let place = &mut self.lists[partition * length + position];
        let before = std::mem::replace(place, node);
        if before != NONE {
            self.held[before as usize] -= 1;
            self.counts[before as usize * length + position] -= 1;
        }
        self.held[node as usize] += 1;
        self.counts[node as usize * length + position] += 1;
        if let Some(places) = self.places.get_mut(node as usize) {
            places.push(partition as u32);
        }
    }

    /// A random number below `limit`.
    fn draw(&mut self, limit: usize) -> usize {
        ((u64::from(self.rng.next_u32()) * limit as u64) >> 32) as usize
    }

    /// Empties the last slots of zones that exceed their limit in a list, as happens when a new
    /// zone lowers the limit.
    fn evict(&mut self) {
        let length = self.region.length;
        let limit = self.region.zone_limit;
        if limit >= length {
            return;
        }
        // One byte per node stays in the L1 cache, and rules out a repeated zone in nearly all
        // lists.
        let bit_of: Vec<_> = self.zone_of.iter().map(|zone| (zone % 64) as u8).collect();
        for list in self.lists.chunks_exact_mut(length) {
            let bits = list.iter().filter_map(|node| bit_of.get(*node as usize));
            let (_, twice) = bits.fold((0u64, 0u64), |(once, twice), bit| {
                (once | 1 << bit, twice | once & 1 << bit)
            });
            if twice == 0 {
                continue;
            }
            // An empty slot belongs to no zone.
            let mut zones = [NONE; MAX_LIST_LENGTH];
            for (zone, node) in zones.iter_mut().zip(&*list) {
                *zone = self.zone_of.get(*node as usize).copied().unwrap_or(NONE);
            }
            for position in limit..length {
                let of = zones[position];
                let ahead = zones[..position].iter().filter(|zone| **zone == of);
                if of != NONE && ahead.count() >= limit {
                    let node = std::mem::replace(&mut list[position], NONE) as usize;
                    zones[position] = NONE;
                    self.held[node] -= 1;
                    self.counts[node * length + position] -= 1;
                }
            }
        }
    }

    fn find_takers(&mut self) {
        let nodes = 0..self.quotas.len() as u32;
        self.takers = nodes.filter(|&node| self.lacks(node)).collect();
        shuffle(&mut self.takers, &mut self.rng);
    }

    /// Fills the empty slots.
    fn fill(&mut self) {
        let length = self.region.length;
        let held: usize = self.held.iter().map(|held| *held as usize).sum();
        if held == self.lists.len() {
            return;
        }
        let empty: Vec<_> = (0..self.lists.len())
            .filter(|&place| self.lists[place] == NONE)
            .map(|place| (place / length, place % length))
            .collect();
        for (partition, position) in empty {
            if let Some(node) = self.taker(partition, position) {
                self.put(partition, position, node);
            } else if let Some((edges, node)) = self.path(Start::Slot(partition, position)) {
                let first = edges.first().map_or(node, |edge| edge.from);
                self.follow(&edges, node);
                self.put(partition, position, first);
            } else if let Some(node) = self.least_over(partition, position) {
                self.put(partition, position, node);
            }
        }
    }

    /// The underfull node that fits a slot and has the largest deficit at its position.
    fn taker(&mut self, partition: usize, position: usize) -> Option<u32> {
        let mut best = None;
        let mut at = 0;
        let mut weighed = 0;
        while weighed < WEIGHED_MAX
            && let Some(node) = self.taker_at(at)
        {
            if self.fits(partition, position, node) {
                best = best.max(Some((self.want(node, position), node)));
                weighed += 1;
            }
            at += 1;
        }
        best.map(|(_, node)| node)
    }

    /// The underfull node at index `at`, if there are that many. Drops stale entries.
    fn taker_at(&mut self, at: usize) -> Option<u32> {
        while let Some(&node) = self.takers.get(at) {
            if self.lacks(node) {
                return Some(node);
            }
            self.takers.swap_remove(at);
        }
        None
    }

    /// The node that fits a slot and is least above its quota.
    fn least_over(&self, partition: usize, position: usize) -> Option<u32> {
        let nodes = 0..self.quotas.len() as u32;
        let fitting = nodes.filter(|&node| self.fits(partition, position, node));
        let over = |node: &u32| {
            let node = *node as usize;
            i64::from(self.held[node]) - i64::from(self.quotas[node])
        };
        fitting.min_by_key(over)
    }

    /// Moves slots away from overfull nodes.
    fn level(&mut self) {
        let over = |exchange: &Self, node: u32| {
            exchange.held[node as usize] > exchange.quotas[node as usize]
        };
        let nodes = 0..self.quotas.len() as u32;
        let givers: Vec<u32> = nodes.filter(|&node| over(self, node)).collect();
        let mut places = self.places_of(&givers);
        let mut stuck = Vec::new();
        for (&giver, places) in givers.iter().zip(&mut places) {
            shuffle(places, &mut self.rng);
            while over(self, giver) && self.give(giver, places) {}
            stuck.extend(over(self, giver).then_some(giver));
        }
        for giver in stuck {
            while over(self, giver)
                && let Some((edges, node)) = self
                    .path(Start::Node(giver))
                    .or_else(|| self.any_path(giver))
            {
                self.follow(&edges, node);
            }
        }
    }

    /// Computes the partitions of all nodes, unless that was done already.
    fn index_places(&mut self) {
        if self.places.is_empty() {
            let nodes: Vec<u32> = (0..self.quotas.len() as u32).collect();
            self.places = self.places_of(&nodes);
        }
    }

    /// The partitions of each of these nodes.
    fn places_of(&self, nodes: &[u32]) -> Vec<Vec<u32>> {
        let marks = NodeSet::new(nodes, self.quotas.len());
        let mut places: Vec<_> = nodes
            .iter()
            .map(|node| Vec::with_capacity(self.held[*node as usize] as usize))
            .collect();
        for (at, partition, _) in marks.places(self.lists, self.region.length) {
            places[at].push(partition);
        }
        places
    }

    /// Gives one of a node's slots to an underfull node. Returns whether any fits.
    fn give(&mut self, giver: u32, places: &mut Vec<u32>) -> bool {
        let first = self.draw(self.takers.len());
        // Start at a random index and wrap around.
        for at in (first..self.takers.len()).chain(0..first) {
            let Some(taker) = self.taker_at(at) else {
                continue;
            };
            if let Some((index, position)) = self.place_for(giver, places, taker) {
                let partition = places.swap_remove(index);
                self.put(partition as usize, position, taker);
                return true;
            }
        }
        false
    }

    /// The slot that most improves both nodes' prefixes, as its partition's index and its position.
    fn place_for(&self, giver: u32, places: &[u32], taker: u32) -> Option<(usize, usize)> {
        let fitting = places.iter().enumerate().filter_map(|(index, &partition)| {
            let position = self.position_of(partition as usize, giver)?;
            let fits = self.fits(partition as usize, position, taker);
            let gain = self.want(taker, position) - self.want(giver, position);
            fits.then_some((gain, index, position))
        });
        let best = fitting.take(WEIGHED_MAX).max();
        best.map(|(_, index, position)| (index, position))
    }
}

/// Where a path begins.
#[derive(Clone, Copy)]
enum Start {
    /// At a node that gives up a slot.
    Node(u32),
    /// At an empty slot, given by partition and position.
    Slot(usize, usize),
}

impl Exchange<'_> {
    /// The cheapest path to an underfull node: its edges, and that node. A path changes each list
    /// at most once, so its changes are valid independently.
    fn path(&mut self, start: Start) -> Option<(Vec<Edge>, u32)> {
        let nodes = 0..self.quotas.len() as u32;
        self.index_places();
        let mut search = Search {
            came: vec![None; self.quotas.len()],
            unseen: nodes.collect(),
            steps: 0,
            start,
        };
        let mut level = Vec::new();
        match start {
            Start::Node(node) => {
                search.unseen.retain(|other| *other != node);
                level.push(node);
            }
            Start::Slot(partition, position) => {
                let fits = |node: &mut u32| self.fits(partition, position, *node);
                level.extend(search.unseen.extract_if(.., fits));
            }
        }
        // A level holds the nodes that are reachable at the same cost.
        while !level.is_empty() && search.steps < STEPS_MAX {
            let mut next = 0;
            while let Some(&from) = level.get(next) {
                next += 1;
                if let Some(end) = self.explore(&mut search, from, true, &mut level) {
                    return Some((search.way(end), end));
                }
            }
            let mut dearer = Vec::new();
            for from in level {
                if let Some(end) = self.explore(&mut search, from, false, &mut dearer) {
                    return Some((search.way(end), end));
                }
            }
            level = dearer;
        }
        None
    }

    /// Finds the nodes that could take a slot of `from`, and returns the first underfull one. With
    /// `free`, it follows only the edges that move no further replica: `from` got the slot in this
    /// plan, or the taker was in that list before.
    fn explore(
        &self,
        search: &mut Search,
        from: u32,
        free: bool,
        found: &mut Vec<u32>,
    ) -> Option<u32> {
        let length = self.region.length;
        for &partition in &self.places[from as usize] {
            let Some(position) = self.position_of(partition as usize, from) else {
                continue;
            };
            let before = &self.before[partition as usize * length..][..length];
            let had = before.contains(&from);
            if had && free && self.list(partition as usize) == before
                || !had && !free
                || search.is_changed(from, partition)
            {
                continue;
            }
            search.steps += search.unseen.len();
            let fits = |node: &mut u32| {
                let returns = !(had && free) || before.contains(node);
                returns && self.fits(partition as usize, position, *node)
            };
            for node in search.unseen.extract_if(.., fits) {
                search.came[node as usize] = Some(Edge { partition, from });
                if self.lacks(node) {
                    return Some(node);
                }
                found.push(node);
            }
        }
        None
    }

    /// Applies a path.
    fn follow(&mut self, edges: &[Edge], end: u32) {
        let takers = edges.iter().skip(1).map(|edge| edge.from).chain([end]);
        for (edge, taker) in edges.iter().zip(takers) {
            let partition = edge.partition as usize;
            if let Some(position) = self.position_of(partition, edge.from) {
                self.put(partition, position, taker);
            }
        }
    }
}

/// The state of a path search.
struct Search {
    start: Start,
    /// The edge that led to each node.
    came: Vec<Option<Edge>>,
    unseen: Vec<u32>,
    steps: usize,
}

impl Search {
    /// The edges to a node, the last one first.
    fn back(&self, node: u32) -> impl Iterator<Item = Edge> + '_ {
        std::iter::successors(self.came[node as usize], |edge| {
            self.came[edge.from as usize]
        })
    }

    /// Whether the path to a node already changes this list.
    fn is_changed(&self, node: u32, partition: u32) -> bool {
        let at_start = matches!(self.start, Start::Slot(at, _) if at == partition as usize);
        at_start || self.back(node).any(|edge| edge.partition == partition)
    }

    /// The edges to a node, in order.
    fn way(&self, end: u32) -> Vec<Edge> {
        let mut edges: Vec<_> = self.back(end).collect();
        edges.reverse();
        edges
    }
}
