//! Looks up the replicas of a key.

use super::layout::Layout;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Joint;
use annulet_protocol::view::View;
use smallvec::SmallVec;
use std::collections::HashSet;

/// A short list of nodes, stored inline up to five.
pub type Nodes = SmallVec<NodeId, 5>;

/// The replicas of one key in one region, in preference list order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionReplicas {
    /// Index of the region in the view's table.
    pub region: usize,
    /// Distinct nodes: the first min(replicas, length) of the list.
    pub nodes: Nodes,
}

/// One list per region that has replicas, in the order of the view's regions.
pub type Lists = SmallVec<RegionReplicas, 1>;

/// The replicas of one key in all regions, including the next ones of a joint partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSet {
    /// The current lists.
    pub regions: Lists,
    /// The next lists, if they have different replicas. Every quorum then needs both.
    pub next: Option<Box<Lists>>,
    /// The epoch that set these lists.
    pub epoch: u64,
    /// The bucket has home regions, so its hints must stay in the regions of these lists.
    pub is_homed: bool,
    /// The bucket is moving, so its partitions and lists may differ in their regions.
    pub is_bucket_moving: bool,
}

impl ReplicaSet {
    /// Looks up the replicas of a key: the first `bucket.replicas` nodes of each list, or the whole
    /// list if it is shorter.
    // This runs for every operation, so it reads only one table entry and the compact member ids.
    #[inline]
    pub fn of(view: &View, bucket: &Bucket, hash: KeyHash) -> Self {
        let partition = hash.partition(view.table.partitions);
        if view.move_of(bucket.number).is_some() {
            return Self::of_moving(view, bucket, partition);
        }
        let most = usize::from(bucket.replicas);
        match three(view, partition).filter(|_| most > 0) {
            Some([first, second, third]) => {
                let mut nodes = Nodes::from([first, second, third]);
                nodes.truncate(most);
                let regions = Lists::from([RegionReplicas { region: 0, nodes }]);
                Self::stable(regions, view.table.lists_epoch(partition))
            }
            None => Self::of_any(view, Layout::of(view, bucket), partition),
        }
    }

    /// [`Self::of`] for the bucket that is moving.
    #[cold]
    fn of_moving(view: &View, bucket: &Bucket, partition: u32) -> Self {
        let mut replicas = Self::of_any(view, Layout::at(view, bucket, partition), partition);
        replicas.is_bucket_moving = true;
        if view.switching(partition).is_some() {
            let [_, to] = Layout::ends(view, bucket);
            let next = Self::of_any(view, to, partition).regions;
            replicas.next = (!have_same_nodes(&next, &replicas.regions)).then(|| Box::new(next));
        }
        replicas
    }

    /// The general case of [`Self::of`].
    fn of_any(view: &View, layout: Layout<'_>, partition: u32) -> Self {
        let table = &view.table;
        let most = usize::from(layout.replicas);
        // Built in place, to avoid copies.
        let mut replicas = Self {
            regions: Lists::new(),
            next: None,
            epoch: table.lists_epoch(partition),
            is_homed: !layout.regions.is_empty(),
            is_bucket_moving: false,
        };
        let regions = table.regions.iter().enumerate();
        for (region, lists) in regions.filter(|(_, lists)| layout.covers(&lists.region)) {
            let nodes = Nodes::new();
            replicas.regions.push(RegionReplicas { region, nodes });
            if let Some(list) = replicas.regions.last_mut() {
                take(view, most, lists.list(partition), &mut list.nodes);
            }
            if replicas.regions.last().is_some_and(|l| l.nodes.is_empty()) {
                replicas.regions.pop();
            }
        }
        if let Some(joint) = table.joint(partition) {
            replicas.next = next(view, layout, joint, &replicas.regions);
        }
        replicas
    }

    /// The replica set of a partition that is not moving.
    pub fn stable(regions: Lists, epoch: u64) -> Self {
        Self {
            regions,
            next: None,
            epoch,
            is_homed: false,
            is_bucket_moving: false,
        }
    }

    /// All distinct replicas: the current ones by region, then the incoming ones.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        let current = nodes_of(&self.regions);
        let owns = |node: &NodeId| nodes_of(&self.regions).any(|replica| replica == *node);
        let next = self.next.as_deref().into_iter().flat_map(nodes_of);
        current.chain(next.filter(move |node| !owns(node)))
    }

    /// The number of distinct current and incoming replicas.
    pub fn count(&self) -> usize {
        self.all().count()
    }

    /// Whether this node is a current or incoming replica.
    pub fn contains(&self, node: NodeId) -> bool {
        self.all().any(|replica| replica == node)
    }

    /// The index of the region in which this node is a replica.
    pub fn region_of(&self, node: NodeId) -> Option<usize> {
        let mut lists = self
            .regions
            .iter()
            .chain(self.next.as_deref().into_iter().flatten());
        let list = lists.find(|list| list.nodes.contains(&node));
        list.map(|list| list.region)
    }

    /// The same set without the other regions. `None` if its current or next list is empty.
    pub fn only(&self, region: usize) -> Option<Self> {
        let only = |lists: &Lists| {
            let list = lists.iter().find(|list| list.region == region)?;
            Some(Lists::from([list.clone()]))
        };
        let next = match self.next.as_deref() {
            Some(next) => Some(Box::new(only(next)?)),
            None => None,
        };
        Some(Self {
            regions: only(&self.regions)?,
            next,
            ..*self
        })
    }

    /// The replicas in a region: the current ones, then the next ones.
    pub fn in_region(&self, region: usize) -> impl Iterator<Item = NodeId> + '_ {
        self.all()
            .filter(move |node| self.region_of(*node) == Some(region))
    }

    /// Up to `most` fallback nodes for unreachable replicas, in the order to try them. They are the
    /// replicas of the following partitions, those of region `home` first. The key's own replicas
    /// come last, since they may be the only nodes.
    pub fn fallbacks(&self, view: &View, hash: KeyHash, home: usize, most: usize) -> Vec<NodeId> {
        let partitions = view.table.partitions;
        let first = hash.partition(partitions);
        let mut known: HashSet<_> = self.all().collect();
        let mut found = Vec::new();
        let others = (0..view.table.regions.len()).filter(|region| *region != home);
        let is_allowed =
            |region: &usize| !self.is_homed || self.regions.iter().any(|l| l.region == *region);
        for table in std::iter::once(home)
            .chain(others)
            .filter(is_allowed)
            .filter_map(|region| view.table.regions.get(region))
        {
            // Give up after many partitions without a new node: there are unlikely to be more.
            let mut idle = 0;
            for step in 1..partitions {
                let before = found.len();
                // The count is a power of two, so overflow wraps as the ring does.
                for index in table.list(first.wrapping_add(step) % partitions) {
                    let Some(id) = view.members.ids().get(index) else {
                        continue;
                    };
                    if found.len() < most && known.insert(*id) {
                        found.push(*id);
                    }
                }
                idle = if found.len() > before { 0 } else { idle + 1 };
                if found.len() >= most || known.len() == view.members.len() || idle >= FRUITLESS_MAX
                {
                    break;
                }
            }
        }
        found.extend(self.all().take(most.saturating_sub(found.len())));
        found
    }
}

/// The full current lists of a partition, one per region.
pub fn current_lists(view: &View, partition: u32) -> Vec<Nodes> {
    let regions = view.table.regions.iter();
    let lists = regions.map(|table| nodes(view, usize::MAX, table.list(partition)));
    lists.collect()
}

/// The parts of a partition's current lists that a layout uses, one per region.
pub fn layout_lists(view: &View, layout: Layout<'_>, partition: u32) -> Vec<Nodes> {
    let lists = view
        .table
        .regions
        .iter()
        .zip(current_lists(view, partition));
    let prefixes = lists.map(|(table, list)| layout.prefix(&table.region, &list).into());
    prefixes.collect()
}

/// The nodes that a partition's move reads from, by region: the full current lists, or in a layout
/// move the current replicas of the moving bucket.
pub fn source_lists(view: &View, partition: u32) -> Vec<Nodes> {
    match view.switching(partition) {
        Some(bucket) => layout_lists(view, Layout::at(view, bucket, partition), partition),
        None => current_lists(view, partition),
    }
}

/// The nodes that a partition moves to, by region: the full next lists, or in a layout move the
/// next replicas of the moving bucket.
pub fn next_lists(view: &View, joint: &Joint) -> Vec<Nodes> {
    if let Some(bucket) = view.switching(joint.partition) {
        let [_, to] = Layout::ends(view, bucket);
        return layout_lists(view, to, joint.partition);
    }
    let regions = view.table.regions.iter();
    let list = regions.map(|table| {
        if table.region == joint.region {
            nodes(
                view,
                usize::MAX,
                joint.next.iter().map(|replica| *replica as usize),
            )
        } else {
            nodes(view, usize::MAX, table.list(joint.partition))
        }
    });
    list.collect()
}

/// The fast path for a stable partition in one region with lists of three. It is short enough for
/// the CPU to overlap the cache misses of several lookups.
#[inline]
fn three(view: &View, partition: u32) -> Option<[NodeId; 3]> {
    let ([lists], None) = (&view.table.regions[..], view.table.joint(partition)) else {
        return None;
    };
    let [first, second, third] = lists.whole_list(partition)?;
    let id = |index: usize| view.members.ids().get(index).copied();
    Some([id(first)?, id(second)?, id(third)?])
}

/// The next replicas of a joint partition, or `None` if the layout's prefixes keep the same nodes.
#[cold]
fn next(view: &View, layout: Layout<'_>, joint: &Joint, current: &Lists) -> Option<Box<Lists>> {
    let tables = view.table.regions.iter().enumerate();
    let most = layout.replicas.into();
    let tables = tables.filter(|(_, table)| layout.covers(&table.region));
    let lists = tables.filter_map(|(region, table)| {
        let nodes = if table.region == joint.region {
            nodes(view, most, joint.next.iter().map(|index| *index as usize))
        } else {
            nodes(view, most, table.list(joint.partition))
        };
        (!nodes.is_empty()).then_some(RegionReplicas { region, nodes })
    });
    let lists: Lists = lists.collect();
    (!have_same_nodes(&lists, current)).then(|| Box::new(lists))
}

/// The ids of the first `most` of these members.
fn nodes(view: &View, most: usize, indices: impl Iterator<Item = usize>) -> Nodes {
    let mut nodes = Nodes::new();
    take(view, most, indices, &mut nodes);
    nodes
}

/// Appends the ids of the first `most` of these members.
#[inline]
fn take(view: &View, most: usize, indices: impl Iterator<Item = usize>, nodes: &mut Nodes) {
    let ids = view.members.ids();
    // `extend` spills the iterator to memory, which stops the CPU from overlapping lookups and is
    // four times slower in a large table.
    for id in indices.take(most).filter_map(|index| ids.get(index)) {
        nodes.push(*id);
    }
}

fn nodes_of(lists: &Lists) -> impl Iterator<Item = NodeId> + '_ {
    lists.iter().flat_map(|list| list.nodes.iter().copied())
}

/// Whether both have the same nodes, in any order.
fn have_same_nodes(one: &Lists, other: &Lists) -> bool {
    let holds = |lists: &Lists, node| nodes_of(lists).any(|replica| replica == node);
    nodes_of(one).count() == nodes_of(other).count() && nodes_of(one).all(|node| holds(other, node))
}

/// The search for fallbacks stops after this many consecutive partitions without a new node.
const FRUITLESS_MAX: u32 = 1_024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Plan;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::view::{Member, MemberState};

    #[test]
    fn fast_path_finds_the_same_replicas_as_the_general_lookup() {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 5,
            value_bytes_max: 1_000,
            partitions: 16,
            list_length: 3,
            members: (1..=6).map(member).collect(),
            buckets: vec![Bucket::new(1, "default")],
        };
        let mut view = plan.view().expect("the plan is invalid");
        view.table.regions[0].set(1, &[4, 2]);
        for (partition, takes) in [(2, None), (3, Some(true))] {
            let region = String::new();
            let next = vec![5, 0, 3];
            let joint = Joint {
                partition,
                region,
                next,
            };
            view.table.open(joint, 6);
            takes.and_then(|takes| view.table.settle(partition, takes, 7));
        }
        let short: Vec<_> = (0..4).map(|at| three(&view, at).is_some()).collect();
        assert_eq!(short, [true, false, false, true]);
        for (partition, replicas) in (0..16).flat_map(|at| (1..=5).map(move |n| (at, n))) {
            let bucket = Bucket {
                replicas,
                ..Bucket::new(1, "default")
            };
            let short = ReplicaSet::of(&view, &bucket, KeyHash::token_range(partition, 16).0);
            assert_eq!(
                short,
                ReplicaSet::of_any(&view, Layout::everywhere(replicas), partition)
            );
        }
    }
}
