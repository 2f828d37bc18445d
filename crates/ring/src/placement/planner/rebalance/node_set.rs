//! A subset of a region's nodes, optimized for membership tests while scanning all its lists.

use super::super::NONE;

/// A set of nodes, each with its index in the set. Most lookups miss, and a miss reads one bit, so
/// the bitmap of all nodes stays in the L1 cache.
pub(super) struct NodeSet {
    bits: Vec<u64>,
    numbers: Vec<u32>,
}

impl NodeSet {
    /// The set of `nodes`, out of `all` nodes.
    pub(super) fn new(nodes: &[u32], all: usize) -> Self {
        let mut marks = Self {
            bits: vec![0; all.div_ceil(64)],
            numbers: vec![NONE; all],
        };
        for (number, &node) in (0u32..).zip(nodes) {
            marks.bits[node as usize / 64] |= 1 << (node % 64);
            marks.numbers[node as usize] = number;
        }
        marks
    }

    /// Every occurrence of the set's nodes in the lists, as index in the set, partition and
    /// position. Scanning the lists as one slice is twice as fast as list by list.
    pub(super) fn places<'a>(
        &'a self,
        lists: &'a [u32],
        length: usize,
    ) -> impl Iterator<Item = (usize, u32, usize)> + 'a {
        let places = lists.iter().enumerate();
        places.filter_map(move |(place, node)| {
            Some((self.find(*node)?, (place / length) as u32, place % length))
        })
    }

    /// A node's index in the set. [`NONE`] is never in it.
    #[inline]
    fn find(&self, node: u32) -> Option<usize> {
        let bits = self.bits.get(node as usize / 64)?;
        if bits & 1 << (node % 64) == 0 {
            return None;
        }
        Some(self.numbers[node as usize] as usize)
    }
}
