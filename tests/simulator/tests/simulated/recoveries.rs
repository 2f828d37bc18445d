//! Seeded simulations of the metadata log under membership changes and forced reconfigurations.

use annulet_simulator::recoveries::{Kind, Seen, World};
use annulet_simulator::tier;

/// The number of seeds with membership changes.
const MEMBERS: u64 = 1_000;

/// Seeds of the short tier.
const SHORT: u64 = 200;
/// Seeds with forced reconfigurations in the long tier.
const RECOVERIES: u64 = 3_000;

/// Runs the tier's seeds and asserts that every event counted by `happens` occurred.
fn run(kind: Kind, long: u64, happens: fn(&Seen) -> Vec<usize>) {
    let seeds = tier::seeds(SHORT, long);
    let is_enough = seeds.end - seeds.start >= SHORT;
    let mut all = Seen::default();
    for seed in seeds {
        let seen = World::new(seed, kind).run();
        all = all.and(seen.unwrap_or_else(|why| panic!("SEED={seed} SEEDS=1: {why}")));
    }
    println!("{all:?}");
    let happens = happens(&all);
    assert!(
        !is_enough || happens.iter().all(|count| *count > 0),
        "{all:?}"
    );
}

fn recoveries(seen: &Seen) -> Vec<usize> {
    let Seen {
        begun,
        settled,
        joined,
        stopped,
        interrupted,
        taken_over,
        restarted,
        ..
    } = *seen;
    vec![
        begun,
        settled,
        joined,
        stopped,
        interrupted,
        taken_over,
        restarted,
    ]
}

fn members(seen: &Seen) -> Vec<usize> {
    vec![
        seen.settled,
        seen.came,
        seen.left,
        seen.kept,
        seen.restarted,
    ]
}

#[test]
fn no_node_silently_abandons_an_applied_epoch() {
    run(Kind::Recoveries, RECOVERIES, recoveries);
}

#[test]
fn voters_keep_a_quorum_through_membership_changes() {
    run(Kind::Members, MEMBERS, members);
}

#[test]
fn membership_changes_are_safe_during_forced_reconfigurations() {
    run(Kind::Both, 1_000, |seen| {
        [recoveries(seen), members(seen)].concat()
    });
}

/// Two recoveries run on both sides of a partition, and one loses its voters before it finishes.
#[test]
fn repeating_an_unfinished_recovery_stops_one_of_two_diverged_logs() {
    let seen = World::new(1_026_052_071, Kind::Both).run();
    assert!(seen.expect("one side stops").stopped > 0);
    // In this seed the recovery cannot be finished, so the operator stops that side.
    assert_eq!(World::new(500_692, Kind::Both).run().err(), None);
}

#[test]
fn voter_leaving_before_its_successors_hold_the_epoch_is_detected() {
    let noticed = (0..MEMBERS).find_map(|seed| {
        let why = World::new(seed, Kind::LeftEarly).run().err()?;
        why.starts_with("stuck").then_some((seed, why))
    });
    println!("{:?}", noticed.expect("the fault is detected"));
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;

    #[test]
    fn forced_reconfiguration_without_fencing_is_detected() {
        let noticed = (0..RECOVERIES).find_map(|seed| {
            let why = World::new(seed, Kind::Unsealed).run().err()?;
            why.starts_with("fenced").then_some((seed, why))
        });
        println!("{:?}", noticed.expect("the fault is detected"));
    }
}
