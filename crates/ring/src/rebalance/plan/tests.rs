//! Tests of rebalance plans.

use super::*;
use crate::cluster::Plan;
use crate::metadata::apply;
use crate::placement::planner::Limits;
use crate::rebalance::reconcile::Missing;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, ClusterId};
use annulet_protocol::view::{Member, MemberState};

/// Members with these capacities and zones, from id 1.
fn view(members: &[(u32, &str)]) -> View {
    let member = |(id, (capacity, zone)): (u64, &(u32, &str))| Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: *capacity,
        zone: (*zone).to_owned(),
        region: String::new(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions: 256,
        list_length: 3,
        members: (1..).zip(members).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().unwrap()
}

fn zoned(count: usize) -> View {
    let zones: Vec<_> = (0..count).map(|at| format!("z{at}")).collect();
    let members: Vec<_> = zones.iter().map(|zone| (1, zone.as_str())).collect();
    view(&members)
}

fn of(view: &View, changes: &[RingChange]) -> RebalancePlan {
    RebalancePlan::of(view, changes, &BTreeMap::new()).unwrap()
}

fn join(zone: &str, capacity: u32) -> RingChange {
    RingChange::Join(JoiningNode {
        capacity,
        zone: zone.into(),
        region: String::new(),
    })
}

/// Runs the rebalance to completion. Returns the final view and the number of replicas streamed.
fn settled(mut view: View) -> (View, u64) {
    let limits = Limits {
        total: 64,
        arriving: 16,
        giving: 16,
    };
    let mut fetched = 0;
    for _ in 0..1_000 {
        let done: Vec<_> = view.table.joint.iter().map(|j| j.partition).collect();
        for joint in &view.table.joint {
            let have: Vec<_> = view.table.regions[0].list(joint.partition).collect();
            let comes = joint
                .next
                .iter()
                .filter(|o| !have.contains(&(**o as usize)));
            fetched += comes.count() as u64;
        }
        let handed = reconcile::emptied(&view);
        let followed = reconcile::follow(
            &view,
            ChangeId([1; 16]),
            (&done, &handed),
            Missing::default(),
            limits,
        )
        .unwrap();
        let Some(record) = followed else {
            return (view, fetched);
        };
        view = apply(&view, &record).unwrap();
    }
    panic!("the rebalance never finishes");
}

fn after(view: &View, change: impl FnOnce(&mut View)) -> View {
    let mut view = view.clone();
    change(&mut view);
    view
}

#[test]
fn balanced_ring_without_changes_plans_no_moves() {
    let forecast = of(&zoned(4), &[]);
    assert!(forecast.is_still(), "{forecast:?}");
    assert_eq!((forecast.replicas, forecast.moving), (768, 0));
    assert!(forecast.transfers.is_empty() && forecast.idle.is_empty());
    assert_eq!(forecast.zones[0].shared, 0);
    let held: Vec<_> = forecast.members.iter().map(|m| m.replicas).collect();
    assert_eq!(held, [192; 4]);
    assert_eq!(forecast.moving_bytes, None, "no node reported its size");
}

#[test]
fn decommission_moves_all_of_a_nodes_replicas_to_the_others() {
    let view = zoned(4);
    let forecast = of(&view, &[RingChange::Leave(NodeId(4))]);
    assert_eq!((forecast.moving, forecast.dropped), (192, 0));
    let from = |one: &Transfer| one.from == Some(PlanNode::Member(NodeId(4)));
    assert!(forecast.transfers.iter().all(from), "{forecast:?}");
    let moved: u64 = forecast.transfers.iter().map(|one| one.replicas).sum();
    assert_eq!(moved, 192);
    let gone = &forecast.members[3];
    assert_eq!((gone.capacity_before, gone.capacity), (Some(1), None));
    assert_eq!((gone.replicas_before, gone.replicas), (192, 0));
    assert!((gone.share_before - 0.25).abs() < 1e-9);
    let leaving = after(&view, |view| view.members[3].state = MemberState::Leaving);
    let (then, fetched) = settled(leaving.clone());
    assert_eq!(
        fetched, forecast.moving,
        "the rebalance differs from the plan"
    );
    assert!(of(&then, &[]).is_still());
    let now = of(&leaving, &[]);
    assert_eq!(now.moving, 192, "the moves are still pending");
    assert!(!now.is_still());
}

#[test]
fn plan_reports_transfers_and_unusable_capacity_of_joining_nodes() {
    let view = zoned(3);
    let forecast = of(&view, &[join("z9", 1), join("z8", 3)]);
    let to = |number| {
        let to = |one: &&Transfer| one.to == PlanNode::Newcomer(number);
        let moved = forecast.transfers.iter().filter(to);
        moved.map(|one| one.replicas).sum::<u64>()
    };
    // Of seven shares, the second joining node is in every list, and four nodes share the rest.
    assert_eq!((to(0), to(1)), (128, 256));
    assert_eq!(forecast.idle.len(), 1);
    assert_eq!(forecast.idle[0].holder, PlanNode::Newcomer(1));
    assert_eq!(forecast.idle[0].cause, UnusableCause::InEveryList);
    assert_eq!(forecast.members[4].capacity_before, None);
    assert_eq!(forecast.zones[0].zones, 5);
}

#[test]
fn moves_in_progress_count_until_they_finish() {
    let view = after(&zoned(4), |view| view.members[0].capacity = 2);
    let first = of(&view, &[]);
    let other = zoned(4);
    assert!(first.moving > 30, "{}", first.moving);
    let limits = Limits {
        total: 8,
        arriving: 8,
        giving: 8,
    };
    let record = reconcile::follow(
        &view,
        ChangeId([1; 16]),
        (&[], &[]),
        Missing::default(),
        limits,
    )
    .unwrap();
    let view = apply(&view, &record.unwrap()).unwrap();
    let second = of(&view, &[]);
    assert_eq!((second.moving, second.under_way), (first.moving, 8));
    let back = of(&view, &[RingChange::Capacity(NodeId(1), 1)]);
    assert!(
        back.moving <= 16,
        "reverting should move little beyond the started moves: {}",
        back.moving
    );
    assert_eq!(
        of(&other, &[RingChange::Capacity(NodeId(1), 2)]).moving,
        first.moving
    );
}

#[test]
fn replicas_use_distinct_zones_when_there_are_enough() {
    let view = view(&[(1, "a"), (1, "b"), (1, "c"), (1, "c")]);
    let forecast = of(&view, &[]);
    assert_eq!((forecast.zones[0].zones, forecast.zones[0].shared), (3, 0));
    // The only node of a zone is in every list. The two nodes of zone c are in half each.
    let moved = of(&view, &[RingChange::Zone(NodeId(2), "a".into())]);
    let zones = &moved.zones[0];
    assert_eq!((zones.zones, zones.shared_before), (2, 0));
    assert_eq!(zones.shared, 256, "three copies in two zones");
    let larger = of(&view, &[RingChange::Capacity(NodeId(4), 9)]);
    let idle: Vec<_> = larger
        .idle
        .iter()
        .map(|one| (one.holder, one.cause))
        .collect();
    let zone = |id| (PlanNode::Member(NodeId(id)), UnusableCause::ZoneInEveryList);
    assert!(idle.contains(&zone(4)), "{idle:?}");
}

#[test]
fn moving_bytes_are_estimated_from_reported_node_sizes() {
    let view = zoned(4);
    let leave = [RingChange::Leave(NodeId(4))];
    let reported = |stored: &[(u64, u64)]| {
        let stored = stored.iter().map(|(id, bytes)| (NodeId(*id), *bytes));
        RebalancePlan::of(&view, &leave, &stored.collect()).unwrap()
    };
    let all = reported(&[(1, 19_200), (2, 19_200), (3, 19_200), (4, 19_200)]);
    assert_eq!(all.moving_bytes, Some(19_200));
    let sum: u64 = all.transfers.iter().filter_map(|one| one.bytes).sum();
    assert_eq!(sum, 19_200);
    assert_eq!(
        reported(&[(1, 19_200)]).moving_bytes,
        Some(19_200),
        "should be extrapolated from one node"
    );
    assert_eq!(reported(&[]).moving_bytes, None);
}

#[test]
fn adding_many_nodes_doubles_the_partition_count() {
    let joins: Vec<_> = (0..40).map(|at| join(&format!("n{at}"), 1)).collect();
    let forecast = of(&zoned(3), &joins);
    assert_eq!(
        (forecast.partitions_before, forecast.partitions),
        (256, 512)
    );
    assert_eq!(forecast.replicas, 3 * 512);
    let before: u64 = forecast.members.iter().map(|m| m.replicas_before).sum();
    assert_eq!(before, 3 * 512, "should be counted in the new partitions");
    let shares: f64 = forecast.members.iter().map(|m| m.share_before).sum();
    assert!((shares - 1.0).abs() < 1e-9);
}

#[test]
fn preference_lists_grow_and_shrink_with_the_node_count() {
    let forecast = of(&zoned(2), &[join("z9", 1)]);
    assert_eq!((forecast.moving, forecast.dropped), (256, 0));
    assert!(forecast.transfers.iter().all(|one| one.from.is_none()));
    let forecast = of(&zoned(3), &[RingChange::Leave(NodeId(2))]);
    assert_eq!((forecast.moving, forecast.dropped), (0, 256));
}

#[test]
fn changing_the_list_length_adds_or_drops_replicas() {
    let view = zoned(5);
    let forecast = of(&view, &[RingChange::ListLength(5)]);
    assert_eq!((forecast.moving, forecast.replicas), (512, 5 * 256));
    assert!(forecast.transfers.iter().all(|one| one.from.is_none()));
    let longer = after(&view, |view| view.table.list_length = 5);
    let (longer, fetched) = settled(longer);
    assert_eq!(
        fetched, forecast.moving,
        "the rebalance differs from the plan"
    );
    let back = of(&longer, &[RingChange::ListLength(3)]);
    assert_eq!((back.moving, back.dropped), (0, 512));
    let (back, fetched) = settled(after(&longer, |view| view.table.list_length = 3));
    assert_eq!(fetched, 0);
    assert!(of(&back, &[]).is_still());
}

#[test]
fn invalid_change_is_rejected_with_its_reason() {
    let view = zoned(3);
    let error = |changes: &[RingChange]| RebalancePlan::of(&view, changes, &BTreeMap::new()).err();
    let one = NodeId(1);
    let none = NodeId(9);
    let leave = RingChange::Leave;
    assert_eq!(
        error(&[leave(none)]),
        Some(RebalancePlanError::NoMember(none))
    );
    let twice = Some(RebalancePlanError::Contradiction(one));
    let set = RingChange::Capacity(one, 2);
    let zone = RingChange::Zone(one, "z".into());
    for both in [
        [leave(one), leave(one)],
        [leave(one), set.clone()],
        [zone.clone(), leave(one)],
        [set.clone(), RingChange::Capacity(one, 3)],
    ] {
        assert_eq!(error(&both), twice, "{both:?}");
    }
    assert_eq!(error(&[set, zone]), None);
    let idle = RingChange::Capacity(one, 0);
    assert_eq!(error(&[idle]), Some(RebalancePlanError::NoCapacity));
    assert_eq!(error(&[join("z", 0)]), Some(RebalancePlanError::NoCapacity));
    for (length, why) in [(2, "has 3 replicas"), (8, "1 to 7")] {
        let refused = error(&[RingChange::ListLength(length)]).unwrap();
        assert!(refused.to_string().contains(why), "{refused}");
    }
    let all = [1, 2, 3].map(|id| leave(NodeId(id)));
    assert_eq!(error(&all), Some(RebalancePlanError::NobodyLeft));
}
