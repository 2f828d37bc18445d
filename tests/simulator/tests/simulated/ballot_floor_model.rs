//! Purging of a `strong` key, in every interleaving of a few calls.

use annulet_simulator::ballot_floor_model::Request::{
    Create, Delete, Expire, Lease, Put, Read, Renew, Resolve,
};
use annulet_simulator::ballot_floor_model::{Call, RESERVED, Scenario};
use annulet_simulator::tier::by_tier;

fn scenario(completed: usize, clients: &[&[Call]]) -> Scenario {
    Scenario {
        clients: clients.iter().map(|calls| calls.to_vec()).collect(),
        completed,
        closings_ms: vec![30],
        #[cfg(feature = "faults")]
        fault: None,
    }
}

/// A key is deleted, and then read.
fn deleted() -> Scenario {
    scenario(1, &[&[(Put, &[10]), (Delete, &[20]), (Read, &[40])]])
}

/// A client with a slow clock creates a deleted key again.
fn recreated() -> Scenario {
    scenario(2, &[&[(Put, &[10]), (Delete, &[20]), (Create, &[15, 40])]])
}

/// A write with an unknown outcome is deleted, and is then resolved.
fn resolved() -> Scenario {
    scenario(0, &[&[(Put, &[10]), (Delete, &[20]), (Resolve(0), &[40])]])
}

/// A write is retried after another client has deleted its value.
fn retried() -> Scenario {
    scenario(0, &[&[(Put, &[10, 40])], &[(Delete, &[20])]])
}

/// A client writes under a ballot that it reserved before the purge.
fn reserved() -> Scenario {
    let first: &[Call] = &[(Delete, &[10]), (Create, &[RESERVED])];
    scenario(1, &[first, &[(Create, &[40])]])
}

/// A lease expires while it is renewed.
fn renewed() -> Scenario {
    let first: &[Call] = &[(Lease, &[10]), (Renew, &[35])];
    scenario(1, &[first, &[(Expire, &[]), (Read, &[40])]])
}

fn check(scenario: &Scenario) {
    match scenario.check() {
        Ok(explored) => {
            println!("{scenario:?}: {explored:?}");
            assert!(explored.goals > 0);
        }
        Err(counterexample) => panic!("{scenario:?}: {counterexample}"),
    }
}

/// Adds a round of the proof in the long tier.
fn also_closing(ms: u8, mut scenario: Scenario) -> Scenario {
    scenario.closings_ms.extend(by_tier(None, Some(ms)));
    scenario
}

#[test]
fn a_deleted_value_never_returns() {
    check(&also_closing(15, deleted()));
}

#[test]
fn versions_rise_across_a_purge() {
    check(&also_closing(50, recreated()));
}

#[test]
fn a_purged_write_is_neither_denied_nor_applied_again() {
    let scenarios = [resolved(), retried()];
    scenarios[..by_tier(1, 2)].iter().for_each(check);
}

#[test]
fn a_round_that_races_a_purge_is_linearizable() {
    let scenarios = [reserved(), renewed()];
    scenarios[..by_tier(1, 2)].iter().for_each(check);
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_replica::rules::Fault;
    use annulet_simulator::ballot_floor_model::Violation::{self, AppliedTwice, NotLinearizable};

    fn check(fault: Fault, mut scenario: Scenario, expected: Violation) {
        scenario.fault = Some(fault);
        let counterexample = scenario.check().expect_err("the fault must be found");
        println!("{fault:?}: {counterexample}");
        assert_eq!(counterexample.violation, expected, "{counterexample}");
    }

    #[test]
    fn ignoring_the_closed_mark_is_found() {
        check(Fault::ClosedIgnored, deleted(), NotLinearizable);
    }

    #[test]
    fn forgetting_a_purge_is_found() {
        let cases = [(resolved(), NotLinearizable), (retried(), AppliedTwice)];
        for (scenario, expected) in cases.into_iter().take(by_tier(1, 2)) {
            check(Fault::PurgeForgotten, scenario, expected);
        }
    }

    #[test]
    fn merging_from_an_open_replica_is_found() {
        check(Fault::SourceOpen, deleted(), NotLinearizable);
    }
}
