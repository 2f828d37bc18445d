//! Each node's fixed neighbors, which every node computes alike from the members.
//!
//! In a small cluster, all nodes are neighbors. In a large one, the members are arranged in
//! [`RINGS`] independent pseudo-random cycles, and a node's neighbors are its predecessor and its
//! successor in each. Every node therefore watches as many nodes as watch it, any two nodes are a
//! few hops apart, and a join or a removal changes only the neighbors of the nodes beside it.

use annulet_protocol::ids::NodeId;

/// The number of cycles.
pub const RINGS: usize = 8;
/// The largest cluster in which all nodes are neighbors.
pub const SMALL_MAX: usize = 2 * RINGS + 1;

/// The neighbors of all members.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    members: Vec<NodeId>,
    /// For each member, the indices of its successors and then of its predecessors. Empty in a
    /// small cluster.
    links: Vec<[u32; 2 * RINGS]>,
}

impl Overlay {
    /// The overlay of these members, which are sorted by id.
    pub fn new(members: &[NodeId]) -> Self {
        let mut overlay = Self {
            members: members.to_vec(),
            links: Vec::new(),
        };
        if members.len() <= SMALL_MAX {
            return overlay;
        }
        overlay.links = vec![[0; 2 * RINGS]; members.len()];
        for ring in 0..RINGS {
            let positions = members.iter().map(|node| position(*node, ring));
            let mut order: Vec<_> = positions.zip(0u32..).collect();
            order.sort_unstable();
            for ((_, node), (_, next)) in order.iter().zip(order.iter().cycle().skip(1)) {
                overlay.links[*node as usize][ring] = *next;
                overlay.links[*next as usize][RINGS + ring] = *node;
            }
        }
        overlay
    }

    /// The members, sorted by id.
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// A node's neighbors, sorted by id. A node that is not a member borrows those of a member.
    pub fn neighbors(&self, node: NodeId) -> Vec<NodeId> {
        self.linked(node, 2 * RINGS)
    }

    /// The neighbors to which a node sends the heartbeats, sorted by id. The others send theirs.
    pub fn successors(&self, node: NodeId) -> Vec<NodeId> {
        self.linked(node, RINGS)
    }

    /// A node's successor in one cycle. `None` in a small cluster.
    pub fn successor(&self, node: NodeId, ring: usize) -> Option<NodeId> {
        let index = self.links_of(node)?[ring % RINGS];
        Some(self.members[index as usize])
    }

    fn linked(&self, node: NodeId, count: usize) -> Vec<NodeId> {
        let Some(links) = self.links_of(node) else {
            let all = self.members.iter().copied();
            return all.filter(|other| *other != node).collect();
        };
        let member = |index: &u32| self.members[*index as usize];
        let mut nodes: Vec<_> = links[..count].iter().map(member).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    fn links_of(&self, node: NodeId) -> Option<&[u32; 2 * RINGS]> {
        let at = self.members.partition_point(|other| *other < node);
        self.links.get(at).or(self.links.first())
    }
}

/// The SplitMix64 finalizer. All versions must agree on it, or they would disagree on neighbors.
fn position(node: NodeId, ring: usize) -> u64 {
    let offset = (ring as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mut mixed = node.0.wrapping_add(offset);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ mixed >> 31
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn overlay(count: u64) -> Overlay {
        Overlay::new(&(1..=count).map(NodeId).collect::<Vec<_>>())
    }

    #[test]
    fn in_a_small_cluster_all_nodes_are_neighbors() {
        assert_eq!(overlay(3).neighbors(NodeId(2)), [1, 3].map(NodeId));
        assert_eq!(overlay(17).successors(NodeId(2)).len(), 16);
        assert_eq!(overlay(17).successor(NodeId(2), 0), None);
        assert_eq!(overlay(3).neighbors(NodeId(9)).len(), 3);
    }

    #[test]
    fn neighbors_are_mutual_and_few() {
        for count in [18, 100, 5_000] {
            let overlay = overlay(count);
            for node in overlay.members() {
                let neighbors = overlay.neighbors(*node);
                assert!((6..=16).contains(&neighbors.len()), "{neighbors:?}");
                assert!(!neighbors.contains(node));
                let is_mutual = |other: &NodeId| overlay.neighbors(*other).contains(node);
                assert!(neighbors.iter().all(is_mutual));
            }
            assert!(!overlay.neighbors(NodeId(u64::MAX)).is_empty());
        }
    }

    #[test]
    fn a_join_changes_only_the_neighbors_of_the_new_node() {
        let before = overlay(1_000);
        let after = overlay(1_001);
        let members = before.members().iter().copied();
        let changed = members.filter(|node| before.neighbors(*node) != after.neighbors(*node));
        assert_eq!(changed.collect::<Vec<_>>(), after.neighbors(NodeId(1_001)));
    }

    #[test]
    fn positions_never_change() {
        // The first output of SplitMix64 for seed 0.
        assert_eq!(position(NodeId(0), 0), 0xE220_A839_7B1D_CDAF);
    }
}
