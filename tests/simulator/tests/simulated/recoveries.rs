//! Chains of epochs whose members come and go, and that are begun anew, by the seed.

use annulet_simulator::recoveries::{Kind, Seen, World};
use annulet_simulator::tier;

/// Seeds in which members come and go.
const MEMBERS: u64 = 1_000;

/// Seeds of the quick tier.
const QUICK: u64 = 200;

/// Runs the seeds of the tier, and asserts that everything that can happen did.
fn run(kind: Kind, long: u64, happens: fn(&Seen) -> Vec<usize>) {
    let seeds = tier::seeds(QUICK, long);
    let is_enough = seeds.end - seeds.start >= QUICK;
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
fn nobody_leaves_silently_what_it_acted_under() {
    run(Kind::Recoveries, 3_000, recoveries);
}

#[test]
fn members_come_and_go_and_there_are_keepers_who_can_decide() {
    run(Kind::Members, MEMBERS, members);
}

#[test]
fn members_come_and_go_while_chains_are_begun_anew() {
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
fn a_keeper_that_leaves_before_the_next_ones_hold_the_epoch_is_noticed() {
    let noticed = (0..MEMBERS).find_map(|seed| {
        let why = World::new(seed, Kind::LeftEarly).run().err()?;
        why.starts_with("stuck").then_some((seed, why))
    });
    println!("{:?}", noticed.expect("it is noticed"));
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;

    #[test]
    fn a_recovery_without_a_seal_is_noticed() {
        let noticed = (0..10_000).find_map(|seed| {
            let why = World::new(seed, Kind::Unsealed).run().err()?;
            why.starts_with("sealed").then_some((seed, why))
        });
        println!("{:?}", noticed.expect("it is noticed"));
    }
}
