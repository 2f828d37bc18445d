//! Injected faults in rebalancing. Each must be detected.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::message::{Answer, Written};
use annulet_protocol::placement::Joint;
use annulet_protocol::rebalance::Copied;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::rebalance::stream::{Fault as Copy, Streamer};
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::rules::Fault as Replica;
use annulet_ring::cluster::Plan;
use annulet_simulator::sim::detection::{LOST, assert_detected};
use annulet_simulator::sim::{Fault, ListsFault};

#[test]
fn serving_a_newer_epoch_from_a_stale_view_is_detected() {
    assert_detected(
        59_000_000_007_490,
        Fault::Replica(Replica::BehindServes),
        LOST,
    );
}

#[test]
fn streaming_from_only_one_replica_is_detected() {
    assert_detected(8_000_000_000_022, Fault::Copy(Copy::OneCopy), LOST);
}

#[test]
fn streaming_from_an_unfenced_replica_is_detected() {
    assert_detected(
        389_000_000_006_173,
        Fault::Replica(Replica::CopiedUnfenced),
        LOST,
    );
}

#[test]
fn closing_a_move_before_all_replicas_finish_is_detected() {
    assert_detected(
        555_000_000_000_190,
        Fault::Lists(ListsFault::ClosedEarly),
        LOST,
    );
}

#[test]
fn remaining_replica_that_skips_catch_up_is_detected() {
    assert_detected(33_000_000_000_772, Fault::Copy(Copy::StayerSkips), LOST);
}

/// A view with one partition on nodes 1 to 3, in which node 4 is replacing node 1. Node 1 is the
/// only replica of bucket 2.
fn joint_view() -> View {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let bucket = |number, replicas| Bucket {
        replicas,
        ..Bucket::new(number, &format!("b{number}"))
    };
    let plan = Plan {
        cluster: ClusterId([1; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 3,
        value_bytes_max: 1 << 20,
        partitions: 1,
        list_length: 3,
        members: (1..=4).map(member).collect(),
        buckets: vec![bucket(1, 3), bucket(2, 1)],
    };
    let mut view = plan.view().expect("a valid plan");
    view.table.regions[0].set(0, &[0, 1, 2]);
    view.epoch += 1;
    let joint = Joint {
        partition: 0,
        region: String::new(),
        next: vec![3, 1, 2],
    };
    view.table.open(joint, view.epoch);
    view
}

/// Whether the new replica finishes streaming although a bucket's only replica never answered.
fn finishes_without_the_only_replica(fault: Option<Copy>) -> bool {
    let view = joint_view();
    let own = NodeId(4);
    let mut copier = Streamer::default();
    copier.fault = fault;
    copier.follow(&view, own);
    for now_ms in (1_000_000..).step_by(1_000).take(20) {
        let Some(app_call) = copier.next(own, &[], now_ms) else {
            break;
        };
        if app_call.source == NodeId(1) {
            copier.handle_failure(&app_call);
            continue;
        }
        let tasks = copier.handle_answer(&app_call, Copied::default());
        let written = vec![Answer::Written(Written::default()); tasks.len()];
        copier.handle_done(&app_call, &tasks, &written);
    }
    !copier.done(&view, RangeMarks::NONE, own).is_empty()
}

#[test]
fn streaming_from_a_list_majority_instead_of_each_prefix_is_detected() {
    assert_detected(4_000_000_001_101, Fault::Copy(Copy::ListMajority), LOST);
}

/// Tests `ListMajority` without a cluster, because few runs keep a replica down for a whole move.
#[test]
fn stream_skips_a_buckets_only_replica_only_under_the_fault() {
    assert!(!finishes_without_the_only_replica(None));
    assert!(finishes_without_the_only_replica(Some(Copy::ListMajority)));
}

#[test]
fn reusing_stream_progress_after_retargeting_is_detected() {
    assert_detected(967_000_000_005_362, Fault::Copy(Copy::OldCopy), LOST);
}

#[test]
fn keeping_stale_data_in_a_gained_range_is_detected() {
    let oracles = ["ghost", "phantom", "resurrected"];
    assert_detected(
        1_000_000_000_000,
        Fault::Lists(ListsFault::RangeKept),
        &oracles,
    );
}

#[test]
fn streaming_without_paxos_promises_is_detected() {
    assert_detected(
        4_000_000_000_057,
        Fault::Replica(Replica::PromisesLeft),
        &["carried"],
    );
}

#[test]
fn dropping_a_range_without_draining_it_is_detected() {
    assert_detected(
        107_000_000_000_603,
        Fault::Lists(ListsFault::DroppedEarly),
        &["carried"],
    );
}
