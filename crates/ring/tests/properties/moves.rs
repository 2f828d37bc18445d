//! The moves from one partition table towards the next.

use std::collections::{BTreeMap, BTreeSet};

use crate::rebalance::fewest;
use crate::support::{any_members, mixed, moved, node, present, some, spec};
use annulet_ring::placement::planner::{
    Candidate, Limits, MAX_LIST_LENGTH, Move, NodeStatus, Present, RegionPlan, TableSpec, build,
    moves, partitions_for, rebalance,
};
use annulet_ring::rebalance::sources::CopyRules;
use proptest::prelude::*;

const LIMITS: Limits = Limits {
    total: 40,
    arriving: 4,
    giving: 6,
};

fn list(present: &[Present], one: &Move) -> Vec<u32> {
    let lists = present.iter().find(|lists| lists.region == one.region);
    let Some(lists) = lists else {
        return Vec::new();
    };
    let start = one.partition as usize * lists.length;
    let list = &lists.replicas[start..start + lists.length];
    list.iter()
        .copied()
        .filter(|replica| *replica != u32::MAX)
        .collect()
}

/// The largest number of a list's replicas that share a zone.
fn most_in_a_zone<Z: PartialEq>(list: &[u32], zone: impl Fn(u32) -> Z) -> usize {
    let beside = |replica: &u32| {
        let others = list.iter().filter(|other| zone(**other) == zone(*replica));
        others.count()
    };
    list.iter().map(beside).max().unwrap_or(0)
}

/// A move changes no prefix by more than one replica, and no list's length by more than one.
fn check_move(have: &[u32], next: &[u32]) {
    assert_ne!(have, next);
    assert!(next.len() + 1 >= have.len() && next.len() <= have.len() + 1);
    let distinct: BTreeSet<_> = next.iter().collect();
    assert_eq!(distinct.len(), next.len());
    for k in 1..=next.len() {
        let old: BTreeSet<_> = have.iter().take(k).collect();
        let new = next[..k]
            .iter()
            .filter(|replica| !old.contains(replica))
            .count();
        assert!(new <= 1, "{have:?} to {next:?} at {k}");
    }
}

/// The moves in progress exceed no limit.
fn check_limits(present: &[Present], under_way: &[Move]) {
    assert!(under_way.len() <= LIMITS.total);
    let mut arriving = BTreeMap::new();
    let mut giving = BTreeMap::new();
    let mut partitions = BTreeSet::new();
    for one in under_way {
        assert!(partitions.insert(one.partition), "two moves of a partition");
        let have = list(present, one);
        let new: Vec<_> = one
            .next
            .iter()
            .filter(|replica| !have.contains(replica))
            .collect();
        new.iter()
            .for_each(|replica| *arriving.entry(**replica).or_insert(0) += 1);
        if !new.is_empty() {
            have.iter()
                .for_each(|replica| *giving.entry(*replica).or_insert(0) += 1);
        }
    }
    assert!(arriving.values().all(|count| *count <= LIMITS.arriving));
    assert!(giving.values().all(|count| *count <= LIMITS.giving));
}

/// The preference lists of each region, without empty slots.
fn lists(present: &[Present], partitions: u32) -> BTreeMap<String, Vec<Vec<u32>>> {
    let of = |lists: &Present| {
        let one = |partition| Move {
            region: lists.region.clone(),
            partition,
            next: Vec::new(),
        };
        let all = (0..partitions).map(|partition| list(present, &one(partition)));
        (lists.region.clone(), all.collect::<Vec<_>>())
    };
    let kept = |(_, lists): &(String, Vec<Vec<u32>>)| lists.iter().any(|list| !list.is_empty());
    present.iter().map(of).filter(kept).collect()
}

fn planned(plans: &[RegionPlan]) -> BTreeMap<String, Vec<Vec<u32>>> {
    let lists = |plan: &RegionPlan| {
        plan.replicas
            .chunks(plan.length)
            .map(<[u32]>::to_vec)
            .collect()
    };
    plans
        .iter()
        .map(|plan| (plan.region.clone(), lists(plan)))
        .collect()
}

/// Runs a rebalance, and replans whenever some moves finish. `everybody` includes the
/// decommissioning nodes, which are `None` in `members`. Returns the final lists and the number of
/// replicas that were copied.
fn run_moves(
    mut present: Vec<Present>,
    everybody: &[Candidate],
    members: &[Option<Candidate>],
    spec: &TableSpec,
    mut over: impl FnMut(usize) -> usize,
) -> (Vec<Present>, usize) {
    let zone = |member: u32| &everybody[member as usize].zone;
    let status = |member: u32| match members[member as usize] {
        Some(_) => NodeStatus::Stays,
        None => NodeStatus::Leaves,
    };
    let replicas = CopyRules::everywhere([1, 3]);
    let mut under_way: Vec<Move> = Vec::new();
    let mut copied = 0;
    loop {
        let done: Vec<_> = present
            .iter()
            .map(|lists| lists.after(&under_way))
            .collect();
        let plan = rebalance(&done, members, spec).unwrap();
        let new = moves(&present, &plan, &under_way, LIMITS, &replicas, status, zone);
        for one in &new {
            let have = list(&present, one);
            check_move(&have, &one.next);
            let want = plan.iter().find(|plan| plan.region == one.region);
            let want = want.map_or(&[][..], |plan| plan.list(one.partition));
            let most = most_in_a_zone(&have, zone).max(most_in_a_zone(want, zone));
            let crowded = most_in_a_zone(&one.next, zone);
            assert!(crowded <= most, "{have:?} by {one:?} to {want:?}");
            copied += one
                .next
                .iter()
                .filter(|replica| !have.contains(replica))
                .count();
        }
        under_way.extend(new);
        check_limits(&present, &under_way);
        if under_way.is_empty() {
            assert_eq!(
                lists(&present, spec.partitions),
                planned(&plan),
                "the moves did not reach the planned table"
            );
            return (present, copied);
        }
        let count = over(under_way.len()).clamp(1, under_way.len());
        let over: Vec<_> = under_way.drain(..count).collect();
        present = present.iter().map(|lists| lists.after(&over)).collect();
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 150,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn moves_converge_on_a_planned_table_despite_replanning(
        candidates in any_members(),
        joins in any_members(),
        leaves in prop::collection::vec(0..40usize, 0..4),
        lengths in (1..=MAX_LIST_LENGTH, 1..=MAX_LIST_LENGTH),
        some_over in prop::collection::vec(1..40usize, 8),
    ) {
        let before = build(&candidates, &spec(64, lengths.0)).unwrap();
        let everybody = [&candidates[..], &joins].concat();
        let mut members = some(&everybody);
        for leave in leaves {
            members[leave % candidates.len()] = None;
        }
        // New regions have no lists yet. Removing a region's lists is not tested here.
        let mut regions: Vec<_> = members.iter().flatten().map(|c| c.region.clone()).collect();
        regions.sort_unstable();
        regions.dedup();
        let mut lists = present(&before);
        lists.retain(|lists| regions.contains(&lists.region));
        for region in regions {
            if !lists.iter().any(|lists| lists.region == region) {
                lists.push(Present { region, length: 1, replicas: vec![u32::MAX; 64] });
            }
        }
        lists.sort_by(|a, b| a.region.cmp(&b.region));
        let mut over = some_over.into_iter().cycle();
        let after = spec(64, lengths.1);
        run_moves(lists, &everybody, &members, &after, |_| over.next().unwrap());
    }

    #[test]
    fn replanning_during_a_rebalance_adds_few_copies(
        count in 9..30u32,
        zones in 3..=6u32,
        joins in prop::collection::vec((1..=4u32, 0..6u32), 0..4),
        leave in prop::option::of(0..30usize),
    ) {
        let mut everybody = mixed(count, zones);
        let before = build(&everybody, &spec(256, 3)).unwrap();
        let new = |(capacity, zone)| node(capacity, &format!("z{}", zone % zones));
        everybody.extend(joins.into_iter().map(new));
        let mut members = some(&everybody);
        if let Some(leave) = leave {
            members[leave % count as usize] = None;
        }
        let at_once = rebalance(&present(&before), &members, &spec(256, 3)).unwrap();
        let least = moved(&before[0], &at_once[0]);
        let (_, copied) =
            run_moves(present(&before), &everybody, &members, &spec(256, 3), |count| count / 3);
        prop_assert!(copied as f64 <= 1.05 * least as f64 + 2.0, "{copied} of {least}");
    }
}

/// An arbitrary preference list, drawn from ten nodes.
fn any_list() -> impl Strategy<Value = Vec<u32>> {
    let members = Just(Vec::from_iter(0..10u32)).prop_shuffle();
    (members, 1..=MAX_LIST_LENGTH).prop_map(|(members, length)| members[..length].to_vec())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Checks every step between two arbitrary lists.
    #[test]
    fn intermediate_lists_crowd_no_zone_more_than_the_old_or_new_list(
        old in any_list(),
        planned in any_list(),
        zones in 1..=7u32,
        is_lost in any::<bool>(),
    ) {
        let zone = |member: u32| member % zones;
        let status = |member: u32| match (planned.contains(&member), is_lost) {
            (true, _) => NodeStatus::Stays,
            (false, true) => NodeStatus::Lost,
            (false, false) => NodeStatus::Leaves,
        };
        let plan = RegionPlan {
            region: "here".into(),
            length: planned.len(),
            replicas: planned.clone(),
            unused: Vec::new(),
        };
        let most = most_in_a_zone(&old, zone).max(most_in_a_zone(&planned, zone));
        let mut lists = [Present {
            region: "here".into(),
            length: old.len(),
            replicas: old.clone(),
        }];
        let wanted = [plan];
        let replicas = CopyRules::everywhere([3]);
        let mut have = old.clone();
        while have != planned {
            let new = moves(&lists, &wanted, &[], LIMITS, &replicas, status, zone);
            prop_assert!(new.len() == 1, "no single move from {have:?} towards {planned:?}");
            let next = &new[0].next;
            check_move(&have, next);
            let crowded = most_in_a_zone(next, zone);
            prop_assert!(crowded <= most, "{old:?} by {next:?} to {planned:?} in {zones} zones");
            have.clone_from(next);
            lists = [lists[0].after(&new)];
        }
    }
}

/// The bound applies to the sum over all changes, since one copy is a large share of a small one.
#[test]
fn rebalance_copies_at_most_five_percent_more_than_the_minimum() {
    let spec = spec(256, 3);
    let mut all_copied = 0;
    let mut all_fewest = 0;
    for (count, zones) in [(9, 3), (14, 4), (20, 3), (29, 6)] {
        let candidates = mixed(count, zones);
        let before = build(&candidates, &spec).unwrap();
        for (joins, leaves) in [(1, 0), (3, 0), (0, 1), (2, 2)] {
            let mut everybody = candidates.clone();
            everybody.extend((0..joins).map(|new| node(1 + new, &format!("z{new}"))));
            let mut members = some(&everybody);
            members[6..6 + leaves].fill(None);
            let at_once = rebalance(&present(&before), &members, &spec).unwrap();
            let (_, copied) = run_moves(
                present(&before),
                &everybody[..],
                &members[..],
                &spec,
                |count| count / 3,
            );
            all_copied += copied;
            all_fewest += fewest(&before[0], &at_once[0], &members);
        }
    }
    let most = 1.05 * all_fewest as f64;
    assert!(all_copied as f64 <= most, "{all_copied} of {all_fewest}");
}

#[test]
fn under_replicated_partitions_move_before_those_of_a_leaving_node() {
    // Node 3 is decommissioning and node 4 joins. One list has lost a replica.
    let lists = Present {
        region: "here".into(),
        length: 3,
        replicas: [[0, 1, 2], [0, 1, 3], [0, 1, u32::MAX], [2, 1, 0]].concat(),
    };
    let wanted = RegionPlan {
        region: "here".into(),
        length: 3,
        replicas: [[0, 1, 4], [0, 1, 4], [0, 1, 2], [0, 1, 2]].concat(),
        unused: Vec::new(),
    };
    let limits = |total| Limits { total, ..LIMITS };
    let present = [lists];
    let planned = |total| {
        let moves = moves(
            &present,
            std::slice::from_ref(&wanted),
            &[],
            limits(total),
            &CopyRules::everywhere([3]),
            |m| match m {
                3 => NodeStatus::Leaves,
                _ => NodeStatus::Stays,
            },
            |member| member,
        );
        moves
            .into_iter()
            .map(|one| one.partition)
            .collect::<Vec<_>>()
    };
    assert_eq!(planned(9), [2, 1, 0, 3], "a mere reordering must come last");
    assert_eq!(planned(2), [2, 1]);
}

#[test]
fn move_blocked_by_a_lost_node_is_deferred_and_holds_no_receiver_slot() {
    // Node 3 replaces node 0 in every list.
    let lists = |newcomer| [[newcomer, 1, 2], [1, newcomer, 2], [newcomer, 2, 1]].concat();
    let present = [Present {
        region: "here".into(),
        length: 3,
        replicas: lists(0),
    }];
    let wanted = [RegionPlan {
        region: "here".into(),
        length: 3,
        replicas: lists(3),
        unused: Vec::new(),
    }];
    let planned = |replicas, gone, begun: &[u32], arriving| {
        let under_way = begun.iter().map(|partition| Move {
            region: "here".into(),
            partition: *partition,
            next: wanted[0].list(*partition).to_vec(),
        });
        let under_way: Vec<_> = under_way.collect();
        let limits = Limits {
            total: 3,
            arriving,
            ..LIMITS
        };
        let replicas = CopyRules::everywhere([replicas]);
        let status = |member| match member {
            0 => gone,
            _ => NodeStatus::Stays,
        };
        let zone = |member: u32| member;
        let moves = moves(
            &present, &wanted, &under_way, limits, &replicas, status, zone,
        );
        let moves = moves.into_iter().map(|one| one.partition);
        moves.collect::<Vec<_>>()
    };
    let lost = NodeStatus::Lost;
    assert_eq!(
        planned(3, lost, &[], 3),
        [0, 1, 2],
        "two of three replicas survive"
    );
    assert_eq!(planned(1, lost, &[], 3), [1, 0, 2]);
    assert_eq!(planned(1, NodeStatus::LossAccepted, &[], 3), [0, 1, 2]);
    assert_eq!(
        planned(1, NodeStatus::Down, &[], 3),
        [1],
        "a node that is down may return"
    );
    // The first move is blocked, so it does not keep another from starting.
    assert_eq!(planned(1, lost, &[0], 1), [1]);
    assert_eq!(
        planned(3, lost, &[0], 1),
        [0; 0],
        "an active move counts against the limit"
    );
}

#[test]
fn down_node_blocks_only_the_moves_of_its_own_partitions() {
    let count = |lists: &[Present], member: u32| {
        let replica_nodes = lists.iter().flat_map(|lists| &lists.replicas);
        replica_nodes.filter(|replica| **replica == member).count()
    };
    let four = mixed(4, 4);
    let mut members = some(&four);
    members.push(Some(node(1, "z9")));
    let spec = spec(64, 3);
    let mut lists = present(&build(&four, &spec).unwrap());
    // The first moves start before node 0 is known to be down.
    let mut under_way = Vec::new();
    let mut is_down = false;
    loop {
        let after: Vec<_> = lists.iter().map(|lists| lists.after(&under_way)).collect();
        let plan = rebalance(&after, &members, &spec).unwrap();
        let status = |member| match member {
            0 if is_down => NodeStatus::Down,
            _ => NodeStatus::Stays,
        };
        let replicas = CopyRules::everywhere([3]);
        let zone = |member: u32| member;
        let new = moves(&lists, &plan, &under_way, LIMITS, &replicas, status, zone);
        let waits = |one: &Move| one.next.contains(&0);
        if is_down {
            assert!(
                !new.iter().any(waits),
                "a move started that needs the node that is down"
            );
        }
        under_way.extend(new);
        is_down = true;
        let (stuck, over): (Vec<_>, Vec<_>) = under_way.into_iter().partition(waits);
        if over.is_empty() {
            break;
        }
        lists = lists.iter().map(|lists| lists.after(&over)).collect();
        under_way = stuck;
    }
    assert!(count(&lists, 4) > 0, "the joining node received no replica");
    let left = lists[0].replicas.chunks(3);
    let left = left.filter(|list| !list.contains(&0) && !list.contains(&4));
    assert!(
        left.count() <= LIMITS.arriving,
        "unaffected moves did not continue"
    );
}

#[test]
fn partitions_grow_with_the_cluster() {
    for (members, length, partitions) in [
        (1, 3, 256),
        (24, 3, 256),
        (25, 3, 512),
        (1_000, 3, 16_384),
        (10_000, 3, 131_072),
        (50_000, 3, 1 << 20),
        (1_000_000, 3, 1 << 20),
    ] {
        assert_eq!(partitions_for(members, length), partitions, "{members}");
    }
}

/// The partitions that start to move from one table to another. Node 0 is lost, and 1 leaves.
fn started(have: Vec<u32>, want: Vec<u32>, replicas: u8, total: usize) -> Vec<u32> {
    let present = [Present {
        region: "here".into(),
        length: 3,
        replicas: have,
    }];
    let wanted = [RegionPlan {
        region: "here".into(),
        length: 3,
        replicas: want,
        unused: Vec::new(),
    }];
    let limits = Limits {
        total,
        arriving: 16,
        giving: usize::MAX,
    };
    let status = |node| match node {
        0 => NodeStatus::Lost,
        1 => NodeStatus::Leaves,
        _ => NodeStatus::Stays,
    };
    let replicas = CopyRules::everywhere([replicas]);
    let moves = moves(&present, &wanted, &[], limits, &replicas, status, |node| {
        node
    });
    moves.into_iter().map(|one| one.partition).collect()
}

#[test]
fn a_lost_replica_is_replaced_before_one_that_leaves() {
    let have = [[1, 2, 3], [0, 2, 3]].concat();
    assert_eq!(started(have, [4, 2, 3].repeat(2), 3, 1), [1]);
}

#[test]
fn large_cluster_spreads_moves_over_receivers_and_caps_blocked_ones() {
    let have = [0, 2, 3].repeat(8_000);
    let want: Vec<_> = (0..8_000).flat_map(|at| [4 + at / 4, 2, 3]).collect();
    let one_each: Vec<_> = (0..8_000).step_by(4).collect();
    assert_eq!(started(have.clone(), want.clone(), 3, 2_000), one_each);
    assert_eq!(started(have, want, 1, 2_000).len(), Limits::TOTAL_BASE);
}
