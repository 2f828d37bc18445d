//! Model checks of one key's siblings, over every trace of a few operations. Plausible but
//! incorrect rules must each produce a counterexample.

use annulet_simulator::siblings_model::Durability::{Async, Group};
use annulet_simulator::siblings_model::{Act, Broken, Durability, Scenario, Source};
use annulet_simulator::tier::by_tier;

fn put() -> Act {
    Act::put(Source::Blind)
}

fn read_put() -> Act {
    Act::put(Source::Read)
}

fn chained(after: usize) -> Act {
    Act::put(Source::Ack(after))
}

fn delete() -> Act {
    Act::delete()
}

/// A scenario of these operations, with pushes between replicas.
fn of(acts: &[Act]) -> Scenario {
    Scenario {
        acts: acts.to_vec(),
        pushes: true,
        ..Scenario::default()
    }
}

fn without_pushes(scenario: Scenario) -> Scenario {
    Scenario {
        pushes: false,
        ..scenario
    }
}

fn unpushed(acts: &[Act]) -> Scenario {
    without_pushes(of(acts))
}

fn holding(scenario: Scenario) -> Scenario {
    Scenario {
        holds: true,
        ..scenario
    }
}

fn hinting(scenario: Scenario) -> Scenario {
    Scenario {
        hints: true,
        ..scenario
    }
}

fn hinted(acts: &[Act]) -> Scenario {
    hinting(of(acts))
}

fn crashing(durability: Durability, scenario: Scenario) -> Scenario {
    Scenario {
        crash: Some(durability),
        ..scenario
    }
}

fn later(acts: &[Act]) -> Scenario {
    Scenario {
        later: true,
        ..of(acts)
    }
}

fn floored(acts: &[Act]) -> Scenario {
    Scenario {
        floors: true,
        ..later(acts)
    }
}

type Cases = Vec<(&'static str, Scenario)>;

fn writes() -> Cases {
    vec![
        ("a put and another that read", of(&[put(), read_put()])),
        ("two puts, one read", of(&[put(), put(), read_put()])),
        (
            "a put and two that read",
            holding(of(&[put(), read_put(), read_put()])),
        ),
        (
            "two puts and two that read",
            unpushed(&[put(), put(), read_put(), read_put()]),
        ),
        (
            "a put, a delete, a put that read",
            holding(of(&[put(), delete(), read_put()])),
        ),
        (
            "put, delete, put",
            unpushed(&[put(), put(), delete(), read_put()]),
        ),
        ("a writer that never reads", of(&[put(), put(), chained(0)])),
    ]
}

fn retries() -> Cases {
    vec![
        (
            "a retried put and one that read",
            holding(of(&[put().times(2), read_put()])),
        ),
        ("three attempts", unpushed(&[put().times(3), read_put()])),
        (
            "a retried put and two that read",
            unpushed(&[put().times(2), read_put(), read_put()]),
        ),
        (
            "both retried",
            unpushed(&[put().times(2), read_put().times(2)]),
        ),
        (
            "a retried overwriter",
            unpushed(&[put(), read_put().times(2), read_put()]),
        ),
        (
            "a retried put and a delete",
            holding(of(&[put().times(2), delete()])),
        ),
        (
            "a retried put, a delete, a put",
            unpushed(&[put().times(2), delete(), read_put()]),
        ),
        (
            "a retried writer that never reads",
            unpushed(&[put().times(2), chained(0).times(2)]),
        ),
    ]
}

fn hints() -> Cases {
    let unpushed = without_pushes;
    let [late, retried] = [put().at_fallback(), put().times(2).at_fallback()];
    vec![
        ("coordinated by a fallback", hinted(&[late, read_put()])),
        (
            "by a replica and a fallback",
            unpushed(hinted(&[retried, read_put()])),
        ),
        ("two by a fallback", hinted(&[late, late])),
        (
            "an overwriter by a fallback",
            hinted(&[put(), read_put().at_fallback()]),
        ),
        (
            "both by a fallback",
            hinted(&[late, read_put().at_fallback()]),
        ),
        (
            "by a fallback, a delete, a put",
            hinted(&[late, delete(), read_put()]),
        ),
        (
            "by a replica and a fallback, a delete",
            hinted(&[retried, delete()]),
        ),
        (
            "by a fallback, and a crash",
            crashing(Async, hinted(&[late, read_put()])),
        ),
    ]
}

fn crashes() -> Cases {
    let retried = put().times(2);
    vec![
        ("async", crashing(Async, of(&[put(), read_put()]))),
        (
            "async, retried",
            crashing(Async, of(&[retried, read_put()])),
        ),
        (
            "async, two puts",
            crashing(Async, unpushed(&[put(), put(), read_put()])),
        ),
        (
            "async, a delete",
            crashing(Async, of(&[put(), delete(), put()])),
        ),
        ("group", crashing(Group, of(&[put(), read_put()]))),
        (
            "group, retried",
            crashing(Group, of(&[retried, read_put()])),
        ),
        (
            "group, two puts",
            crashing(Group, unpushed(&[put(), put(), read_put()])),
        ),
    ]
}

fn floors() -> Cases {
    let unpushed = without_pushes;
    let [late, retried] = [put().at_fallback(), put().times(2)];
    vec![
        ("a floor", holding(floored(&[put(), read_put()]))),
        ("a floor and two puts", floored(&[put(), put()])),
        ("a floor and a delete", holding(floored(&[put(), delete()]))),
        (
            "a floor, a retried put",
            unpushed(floored(&[retried, read_put()])),
        ),
        (
            "a floor, a retried put, a delete",
            unpushed(floored(&[retried, delete()])),
        ),
        (
            "a floor and hints",
            unpushed(hinting(floored(&[late, read_put()]))),
        ),
        (
            "a floor and a crash",
            unpushed(crashing(Async, floored(&[put(), read_put()]))),
        ),
        (
            "a floor, a crash, two puts",
            unpushed(crashing(Async, floored(&[put(), put()]))),
        ),
        ("forgotten", later(&[retried, read_put()])),
        ("forgotten, with hints", hinting(later(&[late, read_put()]))),
    ]
}

fn try_all(cases: Cases) {
    for (name, scenario) in cases {
        match scenario.check(None) {
            Ok(tried) => {
                println!("{name}: {tried:?}");
                assert!(tried.states > 1 && tried.goals > 0, "{name}: {tried:?}");
            }
            Err(why) => panic!("{name}: {why}"),
        }
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_invariants_hold_for_concurrent_writes() {
    try_all(writes());
}

#[test]
#[ignore = "long tier"]
fn long_tier_invariants_hold_with_retries() {
    try_all(retries());
}

#[test]
fn invariants_hold_with_hints() {
    let mut cases = hints();
    cases.truncate(by_tier(1, cases.len()));
    try_all(cases);
}

#[test]
#[ignore = "long tier"]
fn long_tier_invariants_hold_with_crashes() {
    try_all(crashes());
}

#[test]
#[ignore = "long tier"]
fn long_tier_invariants_hold_with_purge_floors() {
    try_all(floors());
}

/// Asserts that the scenario detects the broken rule, with a message that contains `how`.
fn assert_detected(broken: Broken, scenario: &Scenario, how: &str) {
    match scenario.check(Some(broken)) {
        Ok(tried) => panic!("{broken:?} was not detected: {tried:?}"),
        Err(why) => {
            println!("{broken:?}: {why}");
            assert!(why.contains(how), "{broken:?} violated another invariant");
        }
    }
}

#[test]
fn reusing_an_actor_id_after_a_crash_is_detected() {
    let scenario = crashing(Async, of(&[put(), read_put()]));
    assert_detected(Broken::IncarnationKept, &scenario, "lost");
}

#[test]
fn fallback_that_reuses_its_actor_id_after_handoff_is_detected() {
    let late = put().at_fallback();
    assert_detected(Broken::TenureKept, &hinted(&[late, late]), "lost");
}

#[test]
fn replicating_a_partial_record_is_detected() {
    assert_detected(Broken::DottedAlone, &of(&[put(), read_put()]), "lost");
}

#[test]
fn retry_under_a_new_op_id_is_detected() {
    let scenario = of(&[put().times(2), read_put()]);
    assert_detected(Broken::RetriedAsAnother, &scenario, "alive");
}

#[test]
fn forgetting_op_ids_too_early_is_detected() {
    let scenario = of(&[put().times(2), read_put()]);
    assert_detected(Broken::PastForgotten, &scenario, "alive");
}

#[test]
fn context_that_covers_unseen_siblings_is_detected() {
    let scenario = of(&[put(), put(), chained(0)]);
    assert_detected(Broken::SiblingsHidden, &scenario, "lost");
}

#[test]
fn acknowledging_a_retry_before_the_sync_is_detected() {
    let scenario = crashing(Group, of(&[put().times(2), read_put()]));
    assert_detected(Broken::KnownUnsynced, &scenario, "not shown");
}

#[test]
fn counting_a_crashed_replica_before_it_recovers_is_detected() {
    let scenario = crashing(Async, of(&[put(), read_put()]));
    assert_detected(Broken::NotCompared, &scenario, "not shown");
}

#[test]
fn assigning_a_dot_below_the_floor_is_detected() {
    let scenario = floored(&[put(), put()]);
    assert_detected(Broken::DotBelowFloor, &scenario, "lost");
}

#[test]
fn raising_the_floor_without_proof_is_detected() {
    assert_detected(Broken::Unproved, &floored(&[put(), put()]), "lost");
}

#[test]
fn accepting_values_below_the_closed_mark_is_detected() {
    let scenario = hinting(floored(&[put().at_fallback(), put()]));
    assert_detected(Broken::LateTaken, &scenario, "lost");
}

#[test]
fn merging_before_all_replicas_have_closed_is_detected() {
    let scenario = hinting(floored(&[put().at_fallback(), put()]));
    assert_detected(Broken::GatheredEarly, &scenario, "lost");
}

#[test]
fn purge_proof_from_unsynced_data_is_detected() {
    let scenario = crashing(Async, floored(&[put(), put()]));
    assert_detected(Broken::GatheredUnsynced, &scenario, "lost");
}

#[test]
fn reporting_an_absent_record_without_its_floor_is_detected() {
    let scenario = holding(floored(&[put(), delete()]));
    assert_detected(Broken::AbsentUnfloored, &scenario, "alive");
}

#[test]
fn merging_a_quarantined_hint_is_detected() {
    let scenario = hinting(floored(&[put().at_fallback(), read_put()]));
    assert_detected(Broken::QuarantinedMerged, &scenario, "lost");
}

#[test]
fn fallback_that_accepts_old_values_is_detected() {
    let scenario = hinting(floored(&[put().at_fallback(), read_put()]));
    assert_detected(Broken::LateKept, &scenario, "lost");
}

#[cfg(feature = "faults")]
#[test]
fn faults_replicating_a_record_without_its_base_is_detected() {
    let scenario = floored(&[put(), read_put()]);
    assert_detected(
        Broken::BaseIgnored,
        &scenario,
        "the replicas do not converge",
    );
}
