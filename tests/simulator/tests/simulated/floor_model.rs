//! Purging of an `lww` key, in every interleaving of a few writes.

use annulet_simulator::floor_model::Expires::{At, Later};
use annulet_simulator::floor_model::Scenario;
use annulet_simulator::floor_model::Write::{self, Delete, Put, Touch};
use annulet_simulator::floor_model::handoff::{self, Weakening};
use annulet_simulator::tier::by_tier;

/// A value is deleted while a renewal of it is in flight.
const DELETED: &[Write] = &[Put(10, Later), Touch(40, Later), Delete(20)];
/// A renewal is delayed until after the value has expired.
const EXPIRED: &[Write] = &[Put(10, At(20)), Touch(40, Later)];
/// A session lives on although its version and its first expiry are below the floor.
const SESSION: &[Write] = &[Put(10, At(20)), Touch(15, Later), Touch(40, Later)];
/// A touch shortens the TTL, and a later one extends it.
const SHORTENED: &[Write] = &[Put(10, Later), Touch(15, At(20)), Touch(40, Later)];
const REWRITTEN: &[Write] = &[Put(10, Later), Delete(20), Put(40, Later)];

fn scenario(writes: &[Write], closings_ms: &[u8], corruptions: u8) -> Scenario {
    Scenario {
        writes: writes.to_vec(),
        closings_ms: closings_ms.to_vec(),
        corruptions,
        ..Scenario::default()
    }
}

fn check(writes: &[Write], closings_ms: &[u8], corruptions: u8) {
    explore(&scenario(writes, closings_ms, corruptions));
}

fn explore(scenario: &Scenario) {
    match scenario.check() {
        Ok(explored) => {
            println!("{scenario:?}: {explored:?}");
            assert!(explored.goals > 0);
        }
        Err(counterexample) => panic!("{scenario:?}: {counterexample}"),
    }
}

/// Two rounds of the proof: one between the writes, and one after all of them.
const TWO_ROUNDS: &[u8] = &[30, 50];

#[test]
fn a_deleted_value_never_returns() {
    check(DELETED, TWO_ROUNDS, 0);
}

#[test]
fn an_expired_value_never_returns_once_it_is_purged() {
    check(EXPIRED, TWO_ROUNDS, 0);
}

#[test]
fn a_renewal_that_races_the_purge_of_a_shortened_ttl_wins_everywhere() {
    let mut scenario = scenario(SHORTENED, TWO_ROUNDS, 0);
    assert!(scenario.check().is_err(), "the race is reachable");
    scenario.allows_revival = true;
    explore(&scenario);
}

#[test]
fn a_session_below_the_floor_stays_renewable() {
    check(SESSION, TWO_ROUNDS, 0);
}

#[test]
fn a_key_can_be_written_again_after_its_purge() {
    check(REWRITTEN, TWO_ROUNDS, 0);
}

#[test]
fn a_corrupt_session_below_the_floor_is_restored() {
    check(SESSION, by_tier(&[30], TWO_ROUNDS), by_tier(2, 1));
}

#[test]
fn the_repair_of_a_corrupt_record_does_not_undo_a_delete() {
    check(REWRITTEN, by_tier(&[30], TWO_ROUNDS), by_tier(2, 1));
}

#[test]
fn all_kinds_of_writes_combine_with_corruption() {
    let writes = [
        Put(10, At(20)),
        Touch(15, Later),
        Touch(40, At(45)),
        Delete(25),
        Put(35, At(45)),
        Touch(55, Later),
    ];
    check(&writes[..by_tier(4, 6)], &[30], 1);
}

#[test]
fn no_replica_rejects_a_write_that_waits_as_a_hint_or_on_a_former_replica() {
    let explored = handoff::check(None).unwrap_or_else(|found| panic!("{found}"));
    assert!(explored.goals > 0);
}

#[test]
fn each_weaker_rule_for_closing_rejects_such_a_write() {
    use Weakening::{IgnoresFormerReplicas, IgnoresHints, InheritsHighest, PullsFirst};
    for weakening in [
        IgnoresHints,
        IgnoresFormerReplicas,
        PullsFirst,
        InheritsHighest,
    ] {
        assert!(handoff::check(Some(weakening)).is_err(), "{weakening:?}");
    }
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_replica::rules::Fault;
    use annulet_simulator::floor_model::Violation::{self, Lost, Resurrected};

    fn check(fault: Fault, writes: &[Write], corruptions: u8, expected: Violation) {
        let mut scenario = scenario(writes, &[30], corruptions);
        scenario.fault = Some(fault);
        let counterexample = scenario.check().expect_err("the fault must be found");
        println!("{fault:?}: {counterexample}");
        assert_eq!(counterexample.violation, expected, "{counterexample}");
    }

    #[test]
    fn ignoring_the_closed_mark_is_found() {
        check(Fault::ClosedIgnored, &REWRITTEN[..2], 0, Lost);
    }

    #[test]
    fn taking_late_hints_is_found() {
        check(Fault::LateHintsTaken, &REWRITTEN[..2], 0, Resurrected);
    }

    #[test]
    fn judging_lateness_by_the_renewal_is_found() {
        check(Fault::JudgedByRenewal, DELETED, 0, Resurrected);
    }

    #[test]
    fn renewing_a_value_whose_expiry_is_closed_is_found() {
        check(Fault::ExpiredRenewed, EXPIRED, 0, Resurrected);
    }

    #[test]
    fn a_proof_by_a_majority_is_found() {
        check(Fault::ProvedByMajority, &REWRITTEN[..2], 0, Resurrected);
    }

    #[test]
    fn merging_from_an_open_replica_is_found() {
        check(Fault::SourceOpen, EXPIRED, 0, Resurrected);
    }

    #[test]
    fn raising_the_floor_alone_is_found() {
        check(Fault::FloorAlone, &REWRITTEN[..2], 0, Resurrected);
    }

    #[test]
    fn not_restoring_a_live_record_below_the_floor_is_found() {
        check(Fault::RestoredAboveFloor, &REWRITTEN[..1], 1, Lost);
    }
}
