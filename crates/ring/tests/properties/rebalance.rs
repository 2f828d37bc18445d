//! Planning the next partition table from the current one.

use crate::support::cheapest::cheapest;
use crate::support::{
    any_members, check_lists, check_shares, limit_of, loads, members, mixed, moved, node, present,
    some, spec, zones_of,
};
use annulet_ring::placement::planner::{
    Candidate, MAX_LIST_LENGTH, PlanError, RegionPlan, TableSpec, build, rebalance,
};
use proptest::prelude::*;

/// The remaining nodes, with their original indices.
fn staying(members: &[Option<Candidate>]) -> (Vec<Candidate>, Vec<usize>) {
    let staying = members.iter().enumerate();
    staying
        .filter_map(|(index, candidate)| Some((candidate.clone()?, index)))
        .unzip()
}

/// The plan, renumbered to indices among the remaining nodes.
fn among_staying(plan: &RegionPlan, indices: &[usize]) -> RegionPlan {
    let index = |member: &u32| indices.binary_search(&(*member as usize)).unwrap() as u32;
    let mut plan = plan.clone();
    plan.replicas = plan.replicas.iter().map(index).collect();
    for unused in &mut plan.unused {
        unused.member = index(&unused.member);
    }
    plan
}

/// Plans the next table and checks the invariants of every table.
fn next(before: &[RegionPlan], members: &[Option<Candidate>], spec: &TableSpec) -> Vec<RegionPlan> {
    let plans = rebalance(&present(before), members, spec).expect("valid input has a table");
    let (candidates, indices) = staying(members);
    for plan in &plans {
        let zones = zones_of(&candidates, &plan.region);
        let size: usize = zones.iter().map(Vec::len).sum();
        assert_eq!(plan.length, size.min(spec.list_length));
        assert_eq!(plan.replicas.len(), plan.length * spec.partitions as usize);
        let plan = among_staying(plan, &indices);
        check_lists(&candidates, &plan, &zones);
        check_shares(&candidates, spec, &plan, &zones);
        check_prefixes(&candidates, &plan);
    }
    plans
}

/// In the prefixes of `k` replicas, each node appears `quota * k / length` times, give or take one.
fn check_prefixes(candidates: &[Candidate], plan: &RegionPlan) {
    let quotas = loads(candidates, plan, plan.length);
    for k in 1..=plan.length {
        for (load, quota) in loads(candidates, plan, k).iter().zip(&quotas) {
            let due = *quota as f64 * k as f64 / plan.length as f64;
            let off = (*load as f64 - due).abs();
            assert!(off <= 1.0 + 1e-9, "{load} in prefix {k}, expected {due}");
        }
    }
}

/// The minimum number of replicas that must move to give each node its load in `after`.
pub(crate) fn fewest(
    before: &RegionPlan,
    after: &RegionPlan,
    members: &[Option<Candidate>],
) -> usize {
    let (candidates, _) = staying(members);
    let zones = zones_of(&candidates, &after.region);
    let limit = limit_of(&zones, after.length);
    let mut names: Vec<_> = candidates.iter().map(|c| c.zone.clone()).collect();
    names.sort_unstable();
    names.dedup();
    let zone = |member: &Option<Candidate>| {
        let name = member.as_ref().map_or(&names[0], |member| &member.zone);
        names.binary_search(name).unwrap()
    };
    let zone_of: Vec<_> = members.iter().map(zone).collect();
    let mut quotas = vec![0; members.len()];
    for replica in &after.replicas {
        quotas[*replica as usize] += 1;
    }
    let lists: Vec<_> = before.replicas.chunks(before.length).collect();
    cheapest(
        &lists,
        after.length,
        &quotas,
        &zone_of[..],
        names.len(),
        limit,
    ) as usize
}

/// One change of a cluster.
#[derive(Clone, Debug)]
enum Step {
    Join(Candidate),
    Leave(usize),
    Capacity(usize, u32),
    Double,
    Length(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let join = members(1, 9, 3).prop_map(|mut one| Step::Join(one.remove(0)));
    prop_oneof![
        4 => join,
        3 => (0..40usize).prop_map(Step::Leave),
        2 => (0..40usize, 1..=64u32).prop_map(|(index, capacity)| Step::Capacity(index, capacity)),
        1 => Just(Step::Double),
        1 => (1..=MAX_LIST_LENGTH).prop_map(Step::Length),
    ]
}

#[test]
fn node_with_few_replicas_gets_its_share_of_every_prefix() {
    // When prefixes were balanced one at a time, a node with two replicas appeared in none of the
    // first four positions.
    let capacities = [
        18,
        603_016,
        18,
        479_127,
        59,
        1,
        u32::MAX,
        51,
        3,
        39,
        170_686,
        11,
        4_522,
        1,
        46,
        3,
        1,
        42,
        28,
        16,
    ];
    let candidate = |capacity| Candidate {
        capacity,
        zone: "z0".into(),
        region: "r0".into(),
    };
    let candidates = capacities.map(candidate);
    let mut members = some(&candidates);
    let mut spec = spec(16, 3);
    let mut plans = build(&candidates, &spec).unwrap();
    members[9] = None;
    plans = next(&plans, &members, &spec);
    members[10] = Some(candidate(63));
    plans = next(&plans, &members, &spec);
    spec.list_length = 7;
    next(&plans, &members, &spec);
}

/// Builds nodes from pairs of capacity and zone number.
fn of_zones(members: &[(u32, u32)]) -> Vec<Candidate> {
    let member = |(capacity, zone): &(u32, u32)| node(*capacity, &format!("z{zone}"));
    members.iter().map(member).collect()
}

#[test]
fn overloaded_node_sheds_replicas_despite_zone_constraints() {
    // The only path from node 7 to another node changes one list twice.
    let mut capacities = vec![(1, 0); 31];
    for (member, capacity) in [
        (7, (u32::MAX, 1)),
        (8, (933_968, 3)),
        (13, (u32::MAX, 3)),
        (15, (u32::MAX, 0)),
        (23, (2_205, 1)),
        (24, (u32::MAX, 2)),
        (26, (681_545, 3)),
        (27, (u32::MAX, 0)),
        (30, (2_190, 2)),
    ] {
        capacities[member] = capacity;
    }
    let candidates = of_zones(&capacities);
    let mut members = some(&candidates);
    let mut plans = build(&candidates, &spec(16, 1)).unwrap();
    plans = next(&plans, &members, &spec(32, 1));
    members.push(Some(node(1, "z0")));
    plans = next(&plans, &members, &spec(32, 1));
    members[7] = Some(node(16, "z1"));
    plans = next(&plans, &members, &spec(32, 1));
    next(&plans, &members, &spec(32, 7));
}

#[test]
fn rounding_errors_in_two_prefixes_are_corrected() {
    let most = u32::MAX;
    let alike = [1, 34, 34, 23, 26, 1, 26, 1, 26, 1, 26].map(|capacity| (capacity, 0));
    let mixed = [
        [(32, 1), (27, 4), (1, 4), (1, 0)],
        [(1, 2), (1, 0), (27, 1), (26, 0)],
        [(19, 0), (26, 2), (3, 3), (26, 3)],
    ];
    let few_large = [
        [(most, 0), (1, 2), (most, 1), (most, 1)],
        [(1, 0), (most, 0), (1, 2), (49, 2)],
        [(1, 2), (1, 0), (98, 2), (41, 2)],
        [(99, 1), (2, 2), (1, 2), (1, 2)],
    ];
    let many_small = [
        [(1, 0), (most, 5), (4, 0), (most, 3), (1, 5), (220, 2)],
        [(1, 0), (1, 0), (1, 0), (220, 3), (most, 1), (1, 0)],
        [(1, 0), (1, 0), (1, 0), (40, 1), (1, 0), (46, 4)],
        [(1, 0), (1, 0), (4, 0), (31, 5), (most, 0), (2, 0)],
    ];
    // Applies each pair of partition count and list length in turn.
    let grow = |members: &[(u32, u32)], wishes: &[(u32, usize)]| {
        let candidates = of_zones(members);
        let mut plans = Vec::new();
        for &(partitions, length) in wishes {
            plans = next(&plans, &some(&candidates), &spec(partitions, length));
        }
    };
    grow(&alike, &[(8, 7), (16, 7), (32, 7)]);
    grow(mixed.as_flattened(), &[(8, 7), (16, 7), (32, 7)]);
    grow(few_large.as_flattened(), &[(128, 1), (128, 7), (256, 7)]);
    grow(many_small.as_flattened(), &[(128, 3), (128, 7)]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_rebalanced_table_satisfies_the_invariants(
        candidates in any_members(),
        steps in prop::collection::vec(step(), 1..8),
        exponent in 3..=7u32,
        list_length in 1..=MAX_LIST_LENGTH,
    ) {
        let mut members = some(&candidates);
        let mut spec = spec(1 << exponent, list_length);
        let mut plans = build(&candidates, &spec).unwrap();
        for step in steps {
            let count = members.len();
            match step {
                Step::Join(candidate) => members.push(Some(candidate)),
                Step::Leave(index) => members[index % count] = None,
                Step::Capacity(index, capacity) => {
                    if let Some(candidate) = &mut members[index % count] {
                        candidate.capacity = capacity;
                    }
                }
                Step::Double => spec.partitions *= 2,
                Step::Length(length) => spec.list_length = length,
            }
            if members.iter().flatten().count() == 0 {
                break;
            }
            plans = next(&plans, &members, &spec);
            let again = rebalance(&present(&plans), &members, &spec).unwrap();
            prop_assert_eq!(&again, &plans, "replanning changed a balanced table");
        }
    }
}

/// The number of lists that have the same replicas in a different order.
fn reordered(before: &RegionPlan, after: &RegionPlan) -> usize {
    let sorted = |list: &[u32]| {
        let mut list = list.to_vec();
        list.sort_unstable();
        list
    };
    let lists = before
        .replicas
        .chunks(before.length)
        .zip(after.replicas.chunks(after.length));
    let same = |(old, new): &(&[u32], &[u32])| old != new && sorted(old) == sorted(new);
    lists.filter(same).count()
}

/// Changes a single-region cluster. Returns the number of replicas moved, the minimum possible, and
/// the number of lists that were only reordered.
fn change(
    candidates: &[Candidate],
    spec: &TableSpec,
    change: impl FnOnce(&mut Vec<Option<Candidate>>),
) -> (usize, usize, usize) {
    let before = &build(candidates, spec).unwrap()[0];
    let mut members = some(candidates);
    change(&mut members);
    let after = &next(std::slice::from_ref(before), &members, spec)[0];
    let fewest = fewest(before, after, &members);
    (moved(before, after), fewest, reordered(before, after))
}

/// A cluster, and the nodes that join and leave it.
#[derive(Clone, Debug)]
struct Case {
    count: u32,
    zones: u32,
    joins: Vec<(u32, u32)>,
    leaves: Vec<usize>,
}

fn case() -> impl Strategy<Value = Case> {
    let joins = prop::collection::vec((1..=4u32, 0..6u32), 0..4);
    let leaves = prop::collection::vec(0..30usize, 0..3);
    (4..30u32, 1..=6u32, joins, leaves).prop_map(|(count, zones, joins, leaves)| Case {
        count,
        zones,
        joins,
        leaves,
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 20,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// A single table may exceed the minimum by a few copies if zones constrain nearly every move.
    #[test]
    fn rebalance_moves_close_to_the_minimum(cases in prop::collection::vec(case(), 20)) {
        let mut all_moved = 0;
        let mut all_fewest = 0;
        for Case { count, zones, joins, leaves } in cases {
            let (moved, fewest, reordered) = change(&mixed(count, zones), &spec(128, 3), |members| {
                for leave in leaves {
                    members[leave % count as usize] = None;
                }
                let new = |(capacity, zone)| Some(node(capacity, &format!("z{}", zone % zones)));
                members.extend(joins.into_iter().map(new));
            });
            prop_assert!(moved as f64 <= 1.15 * fewest as f64 + 2.0, "{moved} of {fewest}");
            prop_assert!(reordered <= 5 + moved / 10, "{reordered} reordered, {moved} moved");
            all_moved += moved;
            all_fewest += fewest;
        }
        prop_assert!(all_moved as f64 <= 1.02 * all_fewest as f64, "{all_moved} of {all_fewest}");
    }
}

#[test]
fn single_join_moves_the_minimum_number_of_replicas() {
    for count in [60, 6, 5, 4, 3, 2] {
        let (moved, fewest, _) = change(&mixed(count, 3), &spec(256, 3), |members| {
            members.push(Some(node(2, "z1")));
        });
        assert_eq!(moved, fewest, "{count} nodes");
    }
}

#[test]
fn invalid_input_is_refused_with_its_reason() {
    let candidates = mixed(4, 3);
    let plans = present(&build(&candidates, &spec(16, 3)).unwrap());
    let gone = vec![None; 4];
    let none = rebalance(&plans, &gone, &spec(16, 3));
    assert_eq!(none, Err(PlanError::NoCandidates));
    let fewer = rebalance(&plans, &some(&candidates), &spec(8, 3));
    assert_eq!(fewer, Err(PlanError::Partitions(8)));
}
