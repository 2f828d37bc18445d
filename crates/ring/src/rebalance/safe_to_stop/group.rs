//! Decides whether the nodes of a group, such as a zone, can be stopped together. Each of them must
//! also be safe to stop by itself.

use super::{buckets_of, each_version};
use crate::placement::layout::Layout;
use crate::quorum::majority;
use annulet_protocol::ids::NodeId;
use annulet_protocol::status::{StopReason, StopReasonKind};
use annulet_protocol::view::View;
use std::collections::{BTreeMap, BTreeSet};

/// The majorities that the nodes which are `up` cannot form without the group.
#[must_use]
pub fn group_reasons(
    view: &View,
    group: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
) -> Vec<StopReason> {
    let needs_group = |nodes: &[NodeId]| {
        let running = nodes.iter().filter(|node| up.contains(node));
        let left = running.clone().filter(|node| !group.contains(node)).count();
        // A majority that is already lost does not depend on the group.
        left < majority(nodes.len()) && running.count() >= majority(nodes.len())
    };
    let (layouts, mut lost) = (Layout::all(view), BTreeMap::<u8, BTreeSet<u32>>::new());
    each_version(view, |partition, lists| {
        for layout in &layouts {
            let regions = view.table.regions.iter().zip(lists);
            let regions = regions.map(|(table, list)| layout.prefix(&table.region, list));
            let regions: Vec<_> = regions.collect();
            if needs_group(&regions.concat()) || regions.into_iter().any(needs_group) {
                lost.entry(layout.replicas).or_default().insert(partition);
            }
        }
    });
    let quorums = lost.into_iter().map(|(replicas, partitions)| StopReason {
        kind: StopReasonKind::Quorum,
        message: format!(
            "{} partitions would lose quorum in buckets with {replicas} replicas ({}): wait for \
             the nodes that are down, or stop one node at a time",
            partitions.len(),
            buckets_of(view, replicas)
        ),
    });
    let voters = needs_group(&view.tip.keepers).then(|| StopReason {
        kind: StopReasonKind::Keepers,
        message: "the metadata voters would lose their majority: stop one node at a time".into(),
    });
    quorums.chain(voters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Plan;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::view::{Member, MemberState};

    /// The kinds of reasons against stopping zone 0 of six nodes in this many zones.
    fn kinds(zones: u64, down: &[u64]) -> Vec<StopReasonKind> {
        let member = |id: u64| Member {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: (id % zones).to_string(),
            region: String::new(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([1; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 64,
            list_length: 3,
            members: (1..=6).map(member).collect(),
            buckets: vec![Bucket::new(1, "b")],
        };
        let mut view = plan.view().unwrap();
        view.tip.keepers = [1, 2, 6].map(NodeId).into();
        let group = (1..=6).filter(|id| id % zones == 0).map(NodeId).collect();
        let up = (1..=6)
            .filter(|id| !down.contains(id))
            .map(NodeId)
            .collect();
        let reasons = group_reasons(&view, &group, &up).into_iter();
        reasons.map(|reason| reason.kind).collect()
    }

    #[test]
    fn one_of_three_zones_can_stop_unless_a_node_of_another_is_down() {
        use StopReasonKind::{Keepers, Quorum};
        assert_eq!(kinds(3, &[]), []);
        assert_eq!(kinds(3, &[3]), []);
        assert_eq!(kinds(3, &[4]), [Quorum]);
        assert_eq!(kinds(2, &[]), [Quorum, Keepers]);
    }
}
