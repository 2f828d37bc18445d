//! Finds the data at risk when nodes are permanently lost: for each bucket, the partitions whose
//! surviving replicas are not a majority. Such a partition is not rebalanced until the nodes return
//! or an operator accepts the loss.

use super::layout::Layout;
use crate::quorum::majority;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::view::View;
use std::collections::BTreeMap;

/// The partitions of one bucket that can lose data if a set of nodes is permanently lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketLoss {
    /// The bucket's name.
    pub bucket: String,
    /// The bucket's replication factor.
    pub replicas: u8,
    /// The partitions, in ascending order, for which some region has no majority of replicas left.
    /// Writes that only the lost nodes had are lost.
    pub partitions: Vec<u32>,
    /// The subset of `partitions` with no replica left in any region. All their data is lost.
    pub without_owner: Vec<u32>,
    /// The subset of `partitions` that have no majority left of the replicas of all regions
    /// together. The others keep every write that was acknowledged at `quorum`.
    pub without_majority: Vec<u32>,
    /// The bucket's default level for writes, which is `quorum` in a strong bucket.
    pub write_level: Level,
}

impl BucketLoss {
    /// Whether writes that were acknowledged at the bucket's default level can be lost.
    pub fn can_lose_writes(&self) -> bool {
        let level = self.write_level;
        let is_global = matches!(level, Level::Quorum | Level::EachQuorum | Level::All);
        !is_global || !self.without_majority.is_empty()
    }
}

/// The partitions of a layout that are affected: see [`BucketLoss`].
#[derive(Clone, Default)]
struct Affected {
    partitions: Vec<u32>,
    without_owner: Vec<u32>,
    without_majority: Vec<u32>,
}

/// What each bucket can lose if these members are gone. Unaffected buckets are omitted.
pub fn losses(view: &View, is_gone: impl Fn(NodeId) -> bool) -> Vec<BucketLoss> {
    let gone: Vec<_> = view.members.iter().map(|m| is_gone(m.id)).collect();
    let mut by_layout = BTreeMap::new();
    let losses = view.buckets.iter().map(|bucket| {
        let find = || affected(view, &gone, bucket);
        let affected = by_layout.entry(Layout::ends(view, bucket));
        let affected = affected.or_insert_with(find).clone();
        BucketLoss {
            bucket: bucket.name.clone(),
            replicas: bucket.replicas,
            partitions: affected.partitions,
            without_owner: affected.without_owner,
            without_majority: affected.without_majority,
            write_level: match bucket.mode {
                Mode::Strong => Level::Quorum,
                Mode::Lww | Mode::Siblings => bucket.write_level,
            },
        }
    });
    losses.filter(|loss| !loss.partitions.is_empty()).collect()
}

fn affected(view: &View, gone: &[bool], bucket: &Bucket) -> Affected {
    let mut affected = Affected::default();
    for partition in 0..view.table.partitions {
        let layout = Layout::at(view, bucket, partition);
        let mut lacks = false;
        let mut all = 0;
        let mut left_in_all = 0;
        let tables = view.table.regions.iter();
        for table in tables.filter(|table| layout.covers(&table.region)) {
            let replicas = table.list(partition).take(layout.replicas.into());
            let gone: Vec<_> = replicas.map(|at| gone.get(at) == Some(&true)).collect();
            let left = gone.iter().filter(|gone| !**gone).count();
            all += gone.len();
            left_in_all += left;
            lacks |= !gone.is_empty() && left < majority(gone.len());
        }
        if !lacks {
            continue;
        }
        affected.partitions.push(partition);
        if left_in_all < majority(all) {
            affected.without_majority.push(partition);
        }
        if left_in_all == 0 {
            affected.without_owner.push(partition);
        }
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Plan;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::view::{Member, MemberState};

    fn view(regions: &[&str]) -> View {
        let member = |id: u64| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: regions[(id - 1) as usize % regions.len()].into(),
            state: MemberState::Active,
        };
        let bucket = |replicas| Bucket {
            replicas,
            ..Bucket::new(u32::from(replicas), &format!("of {replicas}"))
        };
        let plan = Plan {
            cluster: ClusterId([1; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 2,
            list_length: 3,
            members: (1..=4).map(member).collect(),
            buckets: (1..=3).map(bucket).collect(),
        };
        plan.view().unwrap()
    }

    fn lost(view: &View, gone: &[u64]) -> Vec<(u8, Vec<u32>, Vec<u32>)> {
        let losses = losses(view, |id| gone.contains(&id.0));
        let parts = |loss: BucketLoss| (loss.replicas, loss.partitions, loss.without_owner);
        losses.into_iter().map(parts).collect()
    }

    #[test]
    fn partition_without_a_surviving_majority_is_reported_as_lost() {
        let mut view = view(&[""]);
        view.table.regions[0].set(0, &[0, 1, 2]);
        view.table.regions[0].set(1, &[3, 0, 1]);
        assert_eq!(lost(&view, &[]), []);
        assert_eq!(lost(&view, &[3]), [], "node 3 is only third in its list");
        let of_first = [(1, vec![0], vec![0]), (2, vec![0, 1], vec![])];
        assert_eq!(lost(&view, &[1]), of_first, "two of three are a majority");
        let of_two = [
            (1, vec![0], vec![0]),
            (2, vec![0, 1], vec![0]),
            (3, vec![0, 1], vec![]),
        ];
        assert_eq!(lost(&view, &[1, 2]), of_two);
    }

    #[test]
    fn one_lost_region_of_three_endangers_only_local_writes_and_buckets_with_few_homes() {
        let mut view = view(&["a", "b", "c"]);
        view.buckets[1].write_level = Level::LocalQuorum;
        let homes = vec!["b".into(), "c".into()];
        view.tip.features.set_bucket_regions(3, homes);
        let losses = losses(&view, |id| id == NodeId(2));
        let at_risk: Vec<_> = losses.iter().map(BucketLoss::can_lose_writes).collect();
        assert_eq!(at_risk, [false, true, true]);
    }

    #[test]
    fn partition_with_a_replica_in_another_region_is_not_wholly_lost() {
        let mut view = view(&["here", "there"]);
        for partition in 0..2 {
            view.table.regions[0].set(partition, &[0, 2]);
            view.table.regions[1].set(partition, &[1, 3]);
        }
        assert_eq!(lost(&view, &[1])[0], (1, vec![0, 1], vec![]));
        assert_eq!(lost(&view, &[1, 2])[0], (1, vec![0, 1], vec![0, 1]));
    }
}
