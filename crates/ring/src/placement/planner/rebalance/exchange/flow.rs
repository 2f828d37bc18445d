//! Finds a path from an overfull to an underfull node whenever one exists.
//!
//! The search in [`exchange`](super) looks for cheap paths and never changes a list twice, so it
//! misses some paths in small tables with uneven zones. This search ignores cost. It looks for an
//! augmenting path in a flow from the nodes, through the zones of each list, to the lists (Ford and
//! Fulkerson, *Maximal flow through a network*, 1956). Such a path exists as long as some node is
//! overfull.

use super::{Edge, Exchange, STEPS_MAX};
use std::collections::{HashSet, VecDeque};

/// A slot that a node would give up.
#[derive(Clone, Copy)]
struct Free {
    edge: Edge,
    /// Only nodes of this zone may take it.
    zone: u32,
}

impl Exchange<'_> {
    /// Any path from `giver` to an underfull node: its edges, and that node.
    pub(super) fn any_path(&mut self, giver: u32) -> Option<(Vec<Edge>, u32)> {
        self.index_places();
        let mut search = Search {
            came: vec![None; self.quotas.len()],
            unseen: vec![Vec::new(); self.quotas.len()],
            zones_seen: HashSet::new(),
            lists_seen: HashSet::new(),
            steps: 0,
        };
        for node in (0..self.quotas.len() as u32).filter(|node| *node != giver) {
            search.unseen[self.zone_of[node as usize] as usize].push(node);
        }
        let mut givers = VecDeque::from([giver]);
        while let Some(from) = givers.pop_front().filter(|_| search.steps < STEPS_MAX) {
            for &partition in &self.places[from as usize] {
                // The index may have stale entries.
                if self.position_of(partition as usize, from).is_none() {
                    continue;
                }
                let edge = Edge { partition, from };
                for free in self.opened(&mut search, edge) {
                    let found = self.take(&mut search, free);
                    if let Some(&end) = found.iter().find(|node| self.lacks(**node)) {
                        return Some((search.way(end), end));
                    }
                    givers.extend(found);
                }
            }
        }
        None
    }

    /// The zones that could fill the slot that an edge frees, except those already tried in that
    /// list.
    fn opened(&self, search: &mut Search, edge: Edge) -> Vec<Free> {
        let list = self.list(edge.partition as usize);
        let own = self.zone_of[edge.from as usize];
        let mut zones = vec![own];
        if search.lists_seen.insert(edge.partition) {
            let in_zone = |zone: u32| {
                let of = |replica: &&u32| self.zone_of.get(**replica as usize) == Some(&zone);
                list.iter().filter(of).count()
            };
            let others = (0..self.region.zones.len() as u32).filter(|zone| *zone != own);
            zones.extend(others.filter(|zone| in_zone(*zone) < self.region.zone_limit));
        }
        search.steps += zones.len();
        zones.retain(|zone| search.zones_seen.insert((edge.partition, *zone)));
        zones.into_iter().map(|zone| Free { edge, zone }).collect()
    }

    /// The unvisited nodes that could take a slot.
    fn take(&self, search: &mut Search, free: Free) -> Vec<u32> {
        let list = self.list(free.edge.partition as usize);
        let unseen = &mut search.unseen[free.zone as usize];
        search.steps += unseen.len();
        let found: Vec<u32> = unseen.extract_if(.., |node| !list.contains(node)).collect();
        for node in &found {
            search.came[*node as usize] = Some(free.edge);
        }
        found
    }
}

/// The state of the search.
struct Search {
    /// The slot that each node could take.
    came: Vec<Option<Edge>>,
    /// The unvisited nodes, by zone.
    unseen: Vec<Vec<u32>>,
    /// The pairs of partition and zone that were tried.
    zones_seen: HashSet<(u32, u32)>,
    /// The partitions that were tried.
    lists_seen: HashSet<u32>,
    steps: usize,
}

impl Search {
    fn way(&self, end: u32) -> Vec<Edge> {
        let before = |node: u32| self.came[node as usize];
        let mut edges: Vec<Edge> =
            std::iter::successors(before(end), |edge| before(edge.from)).collect();
        edges.reverse();
        edges
    }
}
