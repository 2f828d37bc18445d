//! Nodes 1 to 3 are in one region, and 4 to 6 in another.

use super::*;
use crate::testing::two_regions;

fn regions() -> Cluster {
    let mut cluster = Cluster::new();
    let features = cluster.view.tip.features.clone();
    cluster.view = two_regions(cluster.view.buckets.to_vec());
    cluster.view.tip.features = features;
    cluster.nodes = (1..=6).map(|id| (id, Node::new(id))).collect();
    cluster.run(10);
    cluster
}

#[test]
fn a_recent_write_is_repaired_within_its_region_and_only_later_in_another() {
    let mut cluster = regions();
    cluster.put(&[1], (LWW, "k"), Some("v"), None);
    cluster.run(10);
    assert_eq!(cluster.value(2, (LWW, "k")), Some(text("v")));
    assert_eq!(cluster.value(4, (LWW, "k")), None);
    cluster.run(15);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));
}

#[test]
fn a_key_that_keeps_changing_reaches_another_region() {
    let mut cluster = regions();
    for _ in 0..130 {
        cluster.put(&REPLICAS, (LWW, "k"), Some("v"), None);
        cluster.run(1);
    }
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));
}

#[test]
fn a_full_repair_pulls_the_recent_writes_of_another_region() {
    let mut cluster = regions();
    cluster.put(&REPLICAS, (LWW, "k"), Some("v"), None);
    cluster.node(4).logic.start_full_repair(None);
    cluster.run(2);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));
}
