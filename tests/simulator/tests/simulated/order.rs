//! The order of contended `lww` calls at `quorum`.

use annulet_simulator::order::{Fault, Scenario, run};
use annulet_simulator::tier::seeds;

fn check(scenarios: &[Scenario]) {
    for scenario in scenarios {
        let run = |seed| {
            run(seed, *scenario, None)
                .unwrap_or_else(|(oracle, why)| panic!("SEED={seed} {scenario:?} {oracle}: {why}"))
        };
        let restamped: usize = seeds(300, 20_000).map(run).sum();
        assert!(restamped > 0, "{scenario:?} has no contention");
    }
}

#[test]
fn histories_are_linearizable_in_a_healthy_cluster_and_during_a_move() {
    check(&[Scenario::Healthy, Scenario::Moving]);
}

#[test]
fn histories_are_linearizable_beside_a_replica_that_always_lags() {
    check(&[Scenario::Lagging]);
}

#[test]
fn histories_are_linearizable_with_a_node_down() {
    check(&[Scenario::Killed, Scenario::Frozen]);
}

#[test]
fn no_finished_write_is_lost_beside_a_replica_that_fails_meanwhile() {
    check(&[Scenario::Dying, Scenario::Cut]);
}

#[test]
fn each_broken_rule_is_detected() {
    for (fault, expected) in [
        (Fault::ReplacedForgotten, "linearizable"),
        (Fault::UnstoredSucceeds, "lost"),
        (Fault::UnstoredReturned, "linearizable"),
    ] {
        let mut found =
            (0..2_000).filter_map(|seed| run(seed, Scenario::Healthy, Some(fault)).err());
        assert!(found.any(|(oracle, _)| oracle == expected), "{fault:?}");
    }
}
