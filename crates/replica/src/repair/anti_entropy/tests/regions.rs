//! Nodes 1 to 3 are in one region, and 4 to 7 in another. Node 7 is spare.

use super::*;
use crate::testing::two_regions;

fn regions() -> Cluster {
    let mut cluster = Cluster::new();
    let features = cluster.view.tip.features.clone();
    cluster.view = two_regions(cluster.view.buckets.to_vec());
    cluster.view.tip.features = features;
    cluster.nodes = (1..=7).map(|id| (id, Node::new(id))).collect();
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

/// Writes a key in the north, which node 1 reports as waiting for the south.
fn with_backlog(stalled: bool) -> Cluster {
    let mut cluster = regions();
    cluster.view.tip.features.set_grace_ms(LWW, 3_600_000);
    let write = cluster.put(&REPLICAS, (LWW, "k"), Some("v"), None);
    cluster.node(1).forwarding = vec![Forwarding {
        region: "south".into(),
        oldest: write.record.head.version.stamp,
        stalled,
    }];
    cluster
}

#[test]
fn a_backlog_is_left_to_its_forwarder_until_that_stalls_or_goes_down() {
    let mut cluster = with_backlog(false);
    cluster.run(600);
    assert_eq!(cluster.value(4, (LWW, "k")), None);
    cluster.node(1).is_up = false;
    cluster.run(10);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));

    let mut cluster = with_backlog(true);
    cluster.run(30);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));
}

#[test]
fn a_full_repair_and_a_recovery_pull_a_backlog() {
    let mut cluster = with_backlog(false);
    cluster.node(4).logic.start_full_repair(None);
    cluster.run(3);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));

    let mut cluster = with_backlog(false);
    cluster.restart(4, Some(Loss::Synced));
    cluster.run(10);
    assert_eq!(cluster.value(4, (LWW, "k")), Some(text("v")));
}

#[test]
fn a_purge_does_not_pass_a_write_that_is_still_being_forwarded() {
    let mut cluster = with_backlog(false);
    cluster.view.tip.features.set_grace_ms(LWW, GRACE_MS);
    cluster.put(&[1, 2, 3, 4, 5, 6], (LWW, "deleted"), None, None);
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [1; 3]);
    for id in 4..=6 {
        assert_eq!(cluster.value(id, (LWW, "k")), Some(text("v")));
    }
}

#[test]
fn a_range_that_is_written_all_the_time_still_purges() {
    let mut cluster = regions();
    cluster.put(&REPLICAS, (LWW, "deleted"), None, None);
    for _ in 0..GRACE_MS / 1_000 + 30 {
        cluster.put(&REPLICAS, (LWW, "k"), Some("v"), None);
        cluster.run(1);
    }
    assert_eq!(cluster.stored(), [1; 3]);
}

#[test]
fn a_slow_transfer_from_another_region_does_not_delay_repair_within_one() {
    let mut cluster = regions();
    cluster.node(2).is_wan_busy = true;
    cluster.put(&[1], (LWW, "k"), Some("v"), None);
    cluster.run(6);
    assert_eq!(cluster.value(2, (LWW, "k")), Some(text("v")));
}
