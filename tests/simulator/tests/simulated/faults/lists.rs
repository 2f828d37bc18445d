//! Rules of how lists change hands, broken on purpose. Each must be noticed.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::message::{Answer, Written};
use annulet_protocol::placement::Joint;
use annulet_protocol::rebalance::Copied;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::rebalance::stream::{Fault as Copy, Streamer};
use annulet_replica::rules::Fault as Replica;
use annulet_ring::cluster::Plan;
use annulet_simulator::sim::noticed::{LOST, noticed};
use annulet_simulator::sim::{Fault, ListsFault};

#[test]
fn a_server_that_serves_what_it_is_behind_of_is_noticed() {
    noticed(7_490, Fault::Replica(Replica::BehindServes), LOST);
}

#[test]
fn what_is_copied_from_one_owner_only_is_noticed() {
    noticed(22, Fault::Copy(Copy::OneCopy), LOST);
}

#[test]
fn what_is_copied_from_an_owner_without_the_fence_is_noticed() {
    noticed(6_173, Fault::Replica(Replica::CopiedUnfenced), LOST);
}

#[test]
fn a_move_that_is_closed_before_every_owner_is_done_is_noticed() {
    noticed(190, Fault::Lists(ListsFault::ClosedEarly), LOST);
}

#[test]
fn an_owner_that_stays_and_does_not_compare_is_noticed() {
    noticed(772, Fault::Copy(Copy::StayerSkips), LOST);
}

/// Servers 1 to 3 own the one partition of a ring, and 1 alone what has one replica; 4 is to come
/// in its place.
fn moving() -> View {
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
    let mut view = plan.view().expect("a sound plan");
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

/// Whether a copy is over for the newcomer though the only owner of a bucket never answered.
fn goes_without_the_only_owner(fault: Option<Copy>) -> bool {
    let (view, own) = (moving(), NodeId(4));
    let mut copier = Streamer::default();
    copier.fault = fault;
    copier.follow(&view, own);
    for now_ms in (1_000_000..).step_by(1_000).take(20) {
        let Some(errand) = copier.next(own, &[], now_ms) else {
            break;
        };
        if errand.owner == NodeId(1) {
            copier.handle_failure(&errand);
            continue;
        }
        let tasks = copier.handle_answer(&errand, Copied::default());
        let written = vec![Answer::Written(Written::default()); tasks.len()];
        copier.handle_done(&errand, &tasks, &written);
    }
    !copier.done(&view, own).is_empty()
}

#[test]
fn a_majority_of_the_list_in_place_of_the_prefix_is_noticed() {
    noticed(1_101, Fault::Copy(Copy::ListMajority), LOST);
}

/// The same without a cluster: few runs strand an owner for all of a move.
#[test]
fn a_copy_that_ends_without_a_buckets_only_owner_is_noticed() {
    assert!(!goes_without_the_only_owner(None));
    assert!(goes_without_the_only_owner(Some(Copy::ListMajority)));
}

#[test]
fn a_copy_for_other_lists_that_counts_for_these_is_noticed() {
    noticed(5_362, Fault::Copy(Copy::OldCopy), LOST);
}

#[test]
fn an_arc_that_is_not_empty_when_it_is_gained_is_noticed() {
    let oracles = ["ghost", "phantom", "resurrected"];
    noticed(0, Fault::Lists(ListsFault::ArcKept), &oracles);
}

#[test]
fn an_arc_that_is_emptied_before_it_was_handed_over_is_noticed() {
    noticed(3_187, Fault::Lists(ListsFault::EmptiedEarly), &["carried"]);
}

#[test]
fn promises_that_are_not_copied_are_noticed() {
    noticed(3, Fault::Replica(Replica::PromisesLeft), &["carried"]);
}

#[test]
fn an_arc_that_is_dropped_without_another_look_is_noticed() {
    noticed(603, Fault::Lists(ListsFault::DroppedEarly), &["carried"]);
}
