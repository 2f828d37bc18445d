//! Corrects the imbalance that remains after balancing one prefix at a time.
//!
//! Rounding can push a node away from its share in one prefix and again in the next, where no other
//! node can make room. The node then swaps positions within a list with a node that ends up no
//! further from its share than before, or that swaps with a third node in turn. This is an ejection
//! chain (Glover, *Ejection chains, reference structures and alternating path methods for traveling
//! salesman problems*, 1996).

/// The longest chain after the first swap.
const DEPTH_MAX: usize = 3;
/// The most swaps tried for one table. In a table that needs more, a few nodes stay two off their
/// share.
const TRIES_MAX: usize = 1_000_000;

/// Reorders the lists in which a node is more than one off its share of a prefix. `quotas` and
/// `counts` are as in [`order`](super::order::order).
pub(super) fn mend(length: usize, quotas: &[u32], lists: &mut [u32], counts: &mut [u32]) {
    let mut order = Order {
        length,
        quotas,
        lists,
        counts,
        partitions: Vec::new(),
        tries: 0,
    };
    let nodes = 0..quotas.len() as u32;
    let off: Vec<u32> = nodes.filter(|node| order.off(*node) > 0).collect();
    if off.is_empty() {
        return;
    }
    order.partitions = vec![Vec::new(); quotas.len()];
    for (partition, list) in order.lists.chunks(length).enumerate() {
        for &replica in list {
            order.partitions[replica as usize].push(partition);
        }
    }
    for depth in 0..=DEPTH_MAX {
        for &node in &off {
            while order.off(node) > 0 && order.lower(node, order.off(node) - 1, depth) {}
        }
    }
}

/// The order of the nodes within their lists.
struct Order<'a> {
    length: usize,
    quotas: &'a [u32],
    lists: &'a mut [u32],
    /// How often each node appears at each position.
    counts: &'a mut [u32],
    /// The partitions of each node.
    partitions: Vec<Vec<usize>>,
    tries: usize,
}

impl Order<'_> {
    /// A node's deviation from its share beyond one, summed over all prefixes and multiplied by the
    /// length.
    fn off(&self, node: u32) -> i64 {
        let length = self.length as i64;
        let quota = i64::from(self.quotas[node as usize]);
        let counts = &self.counts[node as usize * self.length..][..self.length];
        let mut held = 0;
        let mut due = 0;
        let mut off = 0;
        for count in counts {
            held += i64::from(*count) * length;
            due += quota;
            off += ((held - due).abs() - length).max(0);
        }
        off
    }

    /// Swaps nodes until this node's deviation is at most `most`, without increasing another's.
    /// Returns whether it succeeded; if not, the lists are unchanged.
    fn lower(&mut self, node: u32, most: i64, depth: usize) -> bool {
        for at in 0..self.partitions[node as usize].len() {
            let start = self.partitions[node as usize][at] * self.length;
            let places = start..start + self.length;
            let Some(from) = places.clone().find(|place| self.lists[*place] == node) else {
                continue;
            };
            for to in places.filter(|to| *to != from) {
                self.tries += 1;
                if self.tries > TRIES_MAX {
                    return false;
                }
                let other = self.lists[to];
                let before = self.off(other);
                self.swap(from, to);
                if self.off(node) <= most
                    && (self.off(other) <= before
                        || depth > 0 && self.lower(other, before, depth - 1))
                {
                    return true;
                }
                self.swap(from, to);
            }
        }
        false
    }

    /// Swaps two nodes of a list.
    fn swap(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            let counts = &mut self.counts[self.lists[from] as usize * self.length..];
            counts[from % self.length] -= 1;
            counts[to % self.length] += 1;
        }
        self.lists.swap(one, other);
    }
}
