//! Tests of the projection. One copy of the data has 2,560 bytes, or 10 for each partition.

use super::*;
use crate::cluster::Plan;
use crate::rebalance::plan::JoiningNode;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::view::Member;

/// Node n is in zone n modulo the number of zones, and has the nth headroom.
fn cluster(zones: u64, headrooms: &[u64]) -> (View, Disks) {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("kv-{id}:7400"),
        capacity: 1,
        zone: format!("z{}", id % zones),
        region: String::new(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([1; 16]),
        name: String::new(),
        seed: 0,
        epoch: 1,
        value_bytes_max: 1,
        partitions: 256,
        list_length: 3,
        members: (1..=headrooms.len() as u64).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    let view = plan.view().unwrap();
    let sizes = held(&view).into_iter().zip(headrooms);
    let disks = view
        .members
        .iter()
        .zip(sizes)
        .map(|(member, (held, free))| {
            let mut disk = DiskSpace::new(100_000, *free, 0, 100);
            disk.stored_bytes = 10 * u64::from(held);
            (member.id, disk)
        });
    let disks = disks.collect();
    (view, disks)
}

fn added(projection: &Projection<'_>) -> Vec<u64> {
    let nodes = projection.nodes(Limit::Hard);
    nodes.iter().map(|node| node.added_bytes).collect()
}

#[test]
fn the_survivors_share_the_data_of_a_node_that_does_not_report() {
    let (view, mut disks) = cluster(1, &[700, 640, 600, 0]);
    disks.remove(&NodeId(4));
    let leave = [RingChange::Leave(NodeId(4))];
    let projection = Projector::new(&view, &disks).after(&leave).unwrap();
    assert_eq!(added(&projection), [640; 3]);
    let nodes = projection.nodes(Limit::of(&view, &leave, &disks));
    assert_eq!(
        Vec::from_iter(nodes.iter().map(NodeSpace::fits)),
        [true, true, false]
    );
    assert_eq!(Limit::of(&view, &leave, &disks), Limit::Hard);
    assert_eq!(Limit::of(&view, &[], &disks), Limit::Soft);
}

#[test]
fn a_replacement_takes_all_the_data() {
    let (view, disks) = cluster(1, &[0; 4]);
    let join = RingChange::Join(JoiningNode {
        capacity: 1,
        zone: "z0".into(),
        region: String::new(),
    });
    let changes = [RingChange::Leave(NodeId(4)), join];
    let projection = Projector::new(&view, &disks).after(&changes).unwrap();
    assert_eq!(added(&projection), [0; 4]);
    assert_eq!(projection.nodes(Limit::Soft)[3].freed_bytes, 1_920);
}

#[test]
fn longer_lists_add_data_only_for_a_bucket_that_uses_them() {
    let (view, disks) = cluster(1, &[0; 5]);
    let longer = Projector::new(&view, &disks).after(&[RingChange::ListLength(5)]);
    let mut projection = longer.unwrap();
    assert!(added(&projection).iter().all(|bytes| *bytes <= 10));
    projection.add_bucket(Some(Layout::everywhere(3)), Layout::everywhere(5), 1_000);
    let added = added(&projection);
    assert!(
        added.iter().all(|bytes| bytes.abs_diff(400) <= 10),
        "{added:?}"
    );
}

#[test]
fn a_rebuild_can_use_the_space_of_other_nodes_as_far_as_the_zones_allow() {
    let check = |zones, headrooms: &[u64], expected: &[u64]| {
        let (view, disks) = cluster(zones, headrooms);
        let found = Projector::new(&view, &disks).unrebuildable();
        assert_eq!(
            Vec::from_iter(found.iter().map(|(node, _)| node.0)),
            expected
        );
    };
    const AMPLE: u64 = 9_000;
    // Three nodes have every partition already.
    check(3, &[0; 3], &[]);
    // All three survivors of four need every partition.
    check(1, &[AMPLE, AMPLE, AMPLE, 640], &[]);
    check(1, &[AMPLE, AMPLE, AMPLE, 600], &[1]);
    // With more nodes, one full disk is passed over, unless it is the last of its zone.
    check(1, &[AMPLE, AMPLE, AMPLE, AMPLE, AMPLE, 0], &[]);
    check(3, &[AMPLE, AMPLE, AMPLE, AMPLE, AMPLE, 0], &[3]);
}
