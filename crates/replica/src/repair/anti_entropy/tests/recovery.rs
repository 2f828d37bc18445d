//! A replica that may have lost writes serves again once it has compared with enough others.

use super::*;
use annulet_protocol::view::MemberState;

const KEY: (u32, &str) = (LWW, "k");

fn serves(cluster: &Cluster, id: u64, bucket: u32) -> bool {
    refusal(&cluster.read(id, (bucket, "k"))).is_none()
}

#[test]
fn a_torn_log_needs_both_other_replicas_and_brings_back_writes_and_promises() {
    let mut cluster = Cluster::new();
    cluster.nodes[&1].store.sync().unwrap();
    cluster.put(&[1, 3], KEY, Some("v"), None);
    let ballot = cluster.ballot();
    for id in [1, 3] {
        cluster.prepare(id, ballot);
    }
    cluster.nodes[&1].store.crash();
    cluster.restart(1, Some(Loss::Synced));
    cluster.node(3).is_up = false;
    cluster.run(30);
    cluster.restart(1, None);
    cluster.run(30);
    assert!(!serves(&cluster, 1, LWW));
    assert_eq!(
        refusal(&cluster.prepare(1, ballot)),
        Some(RefusalKind::Behind)
    );
    cluster.node(3).is_up = true;
    cluster.run(3);
    assert_eq!(cluster.value(1, KEY), Some(text("v")));
    assert!(matches!(cluster.prepare(1, ballot), Answer::Preempted(_)));
    cluster.restart(1, None);
    assert!(
        serves(&cluster, 1, LWW),
        "the end of the recovery is stored"
    );
}

#[test]
fn all_replicas_recover_from_each_other() {
    let mut cluster = Cluster::new();
    cluster.put(&[2], KEY, Some("v"), None);
    for id in REPLICAS {
        cluster.restart(id, Some(Loss::Synced));
    }
    cluster.run(3);
    assert_eq!(
        REPLICAS.map(|id| cluster.value(id, KEY)),
        [(); 3].map(|()| Some(text("v")))
    );
}

#[test]
fn an_unclean_stop_holds_up_only_reads_of_async_buckets_until_a_loss_is_accepted() {
    let mut cluster = Cluster::new();
    cluster.node(3).is_up = false;
    cluster.restart(1, Some(Loss::Async));
    cluster.run(10);
    assert!(serves(&cluster, 1, LWW) && !serves(&cluster, 1, ASYNC));
    cluster.put(&[1], (ASYNC, "k"), Some("v"), None);
    let lost = cluster
        .view
        .members
        .iter_mut()
        .filter(|member| member.id == NodeId(3));
    lost.for_each(|member| member.state = MemberState::Lost);
    cluster.run(2);
    assert_eq!(cluster.value(1, (ASYNC, "k")), Some(text("v")));
}

#[test]
fn a_replica_that_lost_merged_tombstones_does_not_resurrect_their_values() {
    for loss in [Some(Loss::Synced), None] {
        let mut cluster = Cluster::new();
        cluster.put(&REPLICAS, (LWW, "live"), Some("v"), None);
        cluster.put(&REPLICAS, KEY, Some("v"), None);
        cluster.nodes[&1].store.sync().unwrap();
        cluster.put(&REPLICAS, KEY, None, None);
        cluster.run_past_grace();
        cluster.nodes[&1].store.crash();
        cluster.restart(1, loss);
        assert_eq!(cluster.stored(), [2, 1, 1]);
        cluster.run(10);
        assert_eq!(cluster.stored(), [1; 3]);
        assert_eq!(cluster.value(1, KEY), None);
        assert_eq!(cluster.value(1, (LWW, "live")), Some(text("v")));
        assert_eq!(cluster.marks(1, LWW).floor, cluster.marks(2, LWW).floor);
    }
}

#[test]
fn the_scans_and_pulls_of_a_recovery_have_the_priority_of_a_rebuild() {
    use crate::fair::Priority::{Normal, Rebuild};
    for (loss, expected, questions) in [(None, Normal, 0), (Some(Loss::Async), Rebuild, 2)] {
        let mut cluster = Cluster::new();
        cluster.put(&[2, 3], (ASYNC, "k"), Some("v"), None);
        cluster.node(2).is_up = false;
        cluster.work(3);
        cluster.restart(1, loss);
        let scan = Maintenance::Scan {
            partitions: 1,
            ranges: [(ASYNC, 0).into()].into(),
        };
        let node = &cluster.nodes[&1];
        assert_eq!(
            scan.priority(&cluster.view, &node.marks, &node.fingerprints),
            Some(expected)
        );
        cluster.work(1);
        let urgent = cluster.questions.iter().filter(|one| one.is_for_recovery());
        assert_eq!(urgent.count(), questions, "a list and a fetch");
    }
}

#[test]
fn only_unsynced_writes_are_given_up_with_a_silent_replica_that_is_being_decommissioned() {
    for (loss, state, is_up, recovers) in [
        (Loss::Async, MemberState::Leaving, false, true),
        (Loss::Async, MemberState::Leaving, true, true),
        (Loss::Async, MemberState::Active, false, false),
        (Loss::Synced, MemberState::Leaving, false, false),
    ] {
        let mut cluster = Cluster::new();
        cluster.put(&[3], (ASYNC, "k"), Some("v"), None);
        cluster.view.members[2].state = state;
        cluster.node(3).is_up = is_up;
        cluster.restart(1, Some(loss));
        cluster.run(10);
        let is_over = cluster.nodes[&1].marks.loss().is_none();
        assert_eq!(is_over, recovers, "{loss:?} {state:?}");
        assert_eq!(is_over && cluster.value(1, (ASYNC, "k")).is_some(), is_up);
        let given_up = cluster.node(1).logic.take_given_up();
        assert_eq!(given_up.len(), usize::from(recovers && !is_up));
    }
}

#[test]
fn a_recovering_range_does_not_wait_for_the_repair_of_other_buckets() {
    let mut cluster = Cluster::new();
    cluster.run(5);
    cluster.put(&[2, 3], KEY, Some("missed"), None);
    cluster.restart(1, Some(Loss::Async));
    let mut logic = AntiEntropy::default();
    while !serves(&cluster, 1, ASYNC) {
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        match logic.next(Scope::Region, &local) {
            Action::Ask(requests) => {
                for (peer, operations) in requests {
                    let answers = cluster.ask(peer.0, operations);
                    let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
                    logic.handle_answers(Scope::Region, &local, peer, answers);
                }
            }
            Action::Maintain(work) => {
                logic.handle_progress(Scope::Region, cluster.maintain(1, work));
            }
            other => panic!("{other:?} came before the recovery"),
        }
    }
    assert_eq!(cluster.value(1, KEY), None);
}
