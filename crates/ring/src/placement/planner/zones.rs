//! Assigns slots to partitions so that no list has a node twice or a zone too often.
//!
//! Nodes and positions form the two sides of a bipartite multigraph with one edge per slot. A
//! partition is a colour with one edge at every position, at most one at each node, and at most
//! `zone_limit` at each zone. Such a colouring exists by König's theorem and its balanced form (de
//! Werra, *Equitable colorations of graphs*, 1971).
//!
//! The number of colours is a power of two, so repeated halving finds the colouring without search
//! (Gabow, *Using Euler partitions to edge color bipartite multigraphs*, 1976). A block of slots is
//! split so that each half gets exactly half of each position's slots, and half of each node's and
//! each zone's, rounded up or down. Splitting continues until a block is one partition. A cap that
//! is a multiple of the block's partitions remains such a multiple in both halves.
//!
//! A split pairs slots of the same position, and slots of the same node (leftovers pair within
//! their zone). Each slot then has at most one partner of each kind, so the slots form paths and
//! even cycles. Walking along them assigns partners to opposite halves.
//!
//! Any pairing works. A random one makes each node share partitions with many others (a wide
//! copyset), so many nodes take part in rebuilding a lost one. The seed is fixed, so all nodes
//! compute the same table.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::Region;

/// The seed of every build. Any value works, but changing it changes every first table.
const SEED: [u8; 32] = *b"annulet partition table, build 1";

/// No partner.
const NONE: u32 = u32::MAX;

/// Spreads the counted slots over the partitions: `lists[p * length + i]` is the node at position
/// `i` of partition `p`.
///
/// `counts[node * length + position]` comes from [`super::positions::count`]. Each position's
/// counts sum to the number of partitions, each node's to at most that, and each zone's to at most
/// `zone_limit` times that.
pub(super) fn spread(region: &Region, counts: &[u32]) -> Vec<u32> {
    let partitions = region.partitions as usize;
    let length = region.length;
    let mut splitter = Splitter::new(region);
    // One row per position, so that a block is a slice of each row.
    let mut rows: Vec<Vec<u32>> = (0..length)
        .map(|position| {
            let per_node = (0u32..).zip(counts.iter().skip(position).step_by(length));
            per_node
                .flat_map(|(node, &count)| std::iter::repeat_n(node, count as usize))
                .collect()
        })
        .collect();
    debug_assert!(rows.iter().all(|row| row.len() == partitions));
    let mut size = partitions;
    while size > 1 {
        for start in (0..partitions).step_by(size) {
            splitter.split(&mut rows, start, size);
        }
        size /= 2;
    }
    (0..partitions)
        .flat_map(|partition| rows.iter().map(move |row| row[partition]))
        .collect()
}

/// Splits blocks in two, reusing its vectors from block to block.
struct Splitter {
    zone_of: Vec<u32>,
    rng: ChaCha8Rng,
    /// The node in each slot of the block, by position. Slots `2i` and `2i + 1` are partners on the
    /// position side.
    slots: Vec<u32>,
    /// Each slot's partner on the node side, or [`NONE`].
    partners: Vec<u32>,
    /// Whether each slot goes to the upper half, once that is known.
    upper: Vec<Option<bool>>,
    /// The slot of each node that waits for a partner, or [`NONE`]; all [`NONE`] between blocks.
    waiting_nodes: Vec<u32>,
    /// The same for each zone.
    waiting_zones: Vec<u32>,
}

impl Splitter {
    fn new(region: &Region) -> Self {
        Self {
            zone_of: region.zone_of_nodes(),
            rng: ChaCha8Rng::from_seed(SEED),
            slots: Vec::new(),
            partners: Vec::new(),
            upper: Vec::new(),
            waiting_nodes: vec![NONE; region.nodes.len()],
            waiting_zones: vec![NONE; region.zones.len()],
        }
    }

    /// Splits the block of `size` partitions, an even number, that begins at partition `start`.
    fn split(&mut self, rows: &mut [Vec<u32>], start: usize, size: usize) {
        self.slots.clear();
        for row in rows.iter() {
            let begin = self.slots.len();
            self.slots.extend_from_slice(&row[start..start + size]);
            shuffle(&mut self.slots[begin..], &mut self.rng);
        }
        self.pair();
        self.choose_halves();
        for (position, row) in rows.iter_mut().enumerate() {
            let (lower, upper) = row[start..start + size].split_at_mut(size / 2);
            for (i, (lower, upper)) in lower.iter_mut().zip(upper).enumerate() {
                let first = position * size + 2 * i;
                let a = self.slots[first];
                let b = self.slots[first + 1];
                (*lower, *upper) = if self.upper[first] == Some(true) {
                    (b, a)
                } else {
                    (a, b)
                };
            }
        }
    }

    /// Pairs the slots of each node, and then the leftovers, at most one per node, within each
    /// zone.
    fn pair(&mut self) {
        self.partners.clear();
        self.partners.resize(self.slots.len(), NONE);
        for (slot, &node) in (0u32..).zip(&self.slots) {
            meet(
                &mut self.waiting_nodes[node as usize],
                slot,
                &mut self.partners,
            );
        }
        for (slot, &node) in (0u32..).zip(&self.slots) {
            if self.waiting_nodes[node as usize] == slot {
                self.waiting_nodes[node as usize] = NONE;
                let zone = self.zone_of[node as usize];
                meet(
                    &mut self.waiting_zones[zone as usize],
                    slot,
                    &mut self.partners,
                );
            }
        }
        for &node in &self.slots {
            self.waiting_zones[self.zone_of[node as usize] as usize] = NONE;
        }
    }

    /// Assigns partners on either side to opposite halves.
    fn choose_halves(&mut self) {
        self.upper.clear();
        self.upper.resize(self.slots.len(), None);
        for slot in 0..self.slots.len() {
            if self.upper[slot].is_some() {
                continue;
            }
            let upper = self.rng.next_u32() & 1 == 1;
            self.follow(slot, upper);
            // A path continues on the other side of its first slot. A cycle is already complete.
            let partner = self.partners[slot];
            if partner != NONE && self.upper[partner as usize].is_none() {
                self.follow(partner as usize, !upper);
            }
        }
    }

    /// Walks a path, alternating between position and node partners, until it ends or reaches an
    /// assigned slot.
    fn follow(&mut self, mut slot: usize, upper: bool) {
        loop {
            self.upper[slot] = Some(upper);
            self.upper[slot ^ 1] = Some(!upper);
            let next = self.partners[slot ^ 1];
            if next == NONE || self.upper[next as usize].is_some() {
                return;
            }
            slot = next as usize;
        }
    }
}

/// Pairs a slot with the waiting one, or makes it the waiting one.
fn meet(waiting: &mut u32, slot: u32, partners: &mut [u32]) {
    if *waiting == NONE {
        *waiting = slot;
    } else {
        partners[slot as usize] = *waiting;
        partners[*waiting as usize] = slot;
        *waiting = NONE;
    }
}

/// Fisher-Yates. Written out because a library's shuffle may draw differently in its next version,
/// and all servers must build the same table.
pub(super) fn shuffle(slots: &mut [u32], rng: &mut ChaCha8Rng) {
    for last in (1..slots.len()).rev() {
        // The high word of the product is below `last + 1`; its bias, under 2^-12, doesn't matter
        // here.
        let chosen = (u64::from(rng.next_u32()) * (last as u64 + 1)) >> 32;
        slots.swap(last, chosen as usize);
    }
}
