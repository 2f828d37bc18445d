//! A future replica during a round of the proof, before its stream has brought the old records.

use super::*;
use crate::testing::opened;

const KEY: (u32, &str) = (LWW, "k");

/// Opens a move to node 4, whose inherited marks are these many steps of a round for the present.
fn open_in_round(cluster: &mut Cluster, bucket: u32, steps: usize) {
    cluster.now_ms += 1;
    let mut stamps = [Stamp::default(); 3];
    stamps[..steps].fill(Stamp::at(cluster.now_ms));
    let [closed, merged, floor] = stamps;
    cluster.now_ms += GRACE_MS;
    cluster.view = opened(&cluster.view, &[0, 1, 3]);
    let marks = Marks {
        closed,
        merged,
        floor,
        inherited: cluster.view.epoch,
        ..Marks::default()
    };
    let all = KeyHash::token_range(0, 1);
    let node = cluster.node(4);
    node.marks.set(bucket, all, marks, &mut Vec::new());
}

#[test]
fn future_replica_acknowledges_repairs_at_every_step_and_stores_new_records() {
    for (steps, is_stored) in [(1, true), (2, false), (3, false)] {
        let mut cluster = Cluster::new();
        let write = cluster.put(&REPLICAS, KEY, Some("v"), None);
        open_in_round(&mut cluster, LWW, steps);
        let late = cluster.send(4, from(Source::FirstHand, &write));
        assert_eq!(refusal(&late), Some(RefusalKind::SkewedClock));
        let repaired = cluster.send(4, from(Source::Repair, &write));
        assert_eq!(refusal(&repaired), None, "after {steps} steps");
        assert_eq!(cluster.value(4, KEY).is_some(), is_stored);
    }
}

#[test]
fn future_replica_acknowledges_sibling_repairs_without_restoring_purged_ones() {
    for (steps, stored) in [(1, 1), (2, 1), (3, 0)] {
        let mut cluster = Cluster::new();
        cluster.assign_dot(1, &Siblings::default(), "old");
        let record = cluster.siblings(1);
        open_in_round(&mut cluster, SIBLINGS, steps);
        assert!(refusal(&cluster.merge(4, Source::Handoff, &record)).is_some());
        let repaired = cluster.merge(4, Source::Repair, &record);
        assert_eq!(refusal(&repaired), None, "after {steps} steps");
        assert_eq!(values(&cluster.siblings(4)).len(), stored);
    }
}

#[test]
fn it_accepts_a_new_sibling_beside_an_old_one_at_every_step() {
    for steps in 1..=3 {
        let mut cluster = Cluster::new();
        cluster.assign_dot(1, &Siblings::default(), "old");
        open_in_round(&mut cluster, SIBLINGS, steps);
        cluster.assign_dot(1, &Siblings::default(), "new");
        let put = cluster.merge(4, Source::FirstHand, &cluster.siblings(1));
        assert_eq!(refusal(&put), None, "after {steps} steps");
        assert_eq!(values(&cluster.siblings(4)), [text("old"), text("new")]);
    }
}
