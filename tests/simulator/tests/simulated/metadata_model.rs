//! Model checks of the metadata log, over every trace of a few proposals and forced
//! reconfigurations. Plausible but incorrect rules must each produce a counterexample.

use annulet_simulator::metadata_model::{Broken, Scenario};

const TWO_DECIDED: &str = "two records were decided";
const TOO_FEW: &str = "a node serves under an epoch that too few";
const STUCK: &str = "a majority of the voters is up";
const LEFT_SILENTLY: &str = "a node abandoned an epoch";
const UNDONE: &str = "a running node holds an epoch";
const DIVERGED: &str = "two nodes continue";

/// Competing proposals either replace the only voter or keep it.
fn voter_handoff() -> Scenario {
    Scenario::new("A")
        .propose('A', 0, "B")
        .propose('B', 0, "A")
        .propose('B', 1, "B")
        .propose('A', 2, "B")
}

/// One voter grows to three, and then one of them is replaced.
fn grown() -> Scenario {
    Scenario::new("A")
        .propose('D', 0, "ABC")
        .propose('A', 0, "A")
        .propose('B', 1, "BCD")
        .propose('A', 2, "ABC")
}

/// One of three voters is replaced.
fn replaced() -> Scenario {
    Scenario::new("ABC")
        .propose('D', 0, "ABD")
        .propose('A', 0, "ABC")
        .propose('B', 1, "ABD")
        .propose('A', 2, "BCD")
}

/// Two of three voters are replaced.
fn mostly_replaced() -> Scenario {
    Scenario::new("ABC")
        .propose('D', 0, "CDE")
        .propose('A', 0, "ABC")
        .propose('C', 1, "CDE")
}

/// Three proposals at once.
fn contended() -> Scenario {
    Scenario::new("ABC")
        .propose('A', 0, "ABC")
        .propose('B', 0, "ABC")
        .propose('C', 0, "ABC")
}

/// The only voter is lost, before or after its replacement.
fn one_voter() -> Scenario {
    Scenario::new("A").propose('C', 0, "B").propose('A', 0, "A")
}

/// A majority of three voters is lost.
fn three_voters() -> Scenario {
    Scenario::new("ABC")
        .propose('D', 0, "ABC")
        .propose('A', 0, "ABC")
}

#[track_caller]
fn holds(scenario: &Scenario) {
    match scenario.check(None) {
        Ok(tried) => {
            eprintln!("{tried:?}");
            assert!(tried.goals > 0, "no trace reached a goal state");
        }
        Err(why) => panic!("{why}"),
    }
}

#[track_caller]
fn assert_detected(broken: Broken, scenario: &Scenario, rule: &str) {
    match scenario.check(Some(broken)) {
        Ok(tried) => panic!("not detected: {tried:?}"),
        Err(why) => {
            let steps = why.lines().count() - 1;
            let first = why.lines().next().unwrap_or_default();
            assert!(why.starts_with(rule), "{why}");
            eprintln!("{broken:?}: detected after {steps} steps: {first}");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_each_epoch_has_at_most_one_decided_successor() {
    holds(&voter_handoff().deaths(1));
    holds(&contended());
    holds(&grown().deaths(2));
    holds(&mostly_replaced());
    let deadly = Scenario::new("ABC")
        .propose('D', 0, "CDE")
        .propose('C', 1, "CDE");
    holds(&deadly.deaths(1));
}

#[test]
#[ignore = "long tier"]
fn long_tier_voter_replacement_stays_live_after_any_one_failure() {
    holds(&replaced().deaths(1));
}

#[test]
fn forced_reconfiguration_keeps_epochs_held_by_live_nodes() {
    holds(&one_voter().recoveries(1).deaths(2).returning());
    holds(&three_voters().recoveries(1).deaths(1));
    let one = Scenario::new("ABC").propose('A', 0, "ABC");
    holds(&one.recoveries(1).deaths(2).returning());
}

#[test]
#[ignore = "long tier"]
fn long_tier_concurrent_forced_reconfigurations_leave_one_log() {
    holds(&one_voter().recoveries(2).deaths(1).returning());
}

#[test]
#[ignore = "long tier"]
fn long_tier_partial_reconfiguration_never_switches_logs_silently() {
    holds(&one_voter().recoveries(1).deaths(1).partial().returning());
    holds(&one_voter().recoveries(2).deaths(1).partial());
}

#[test]
fn weakened_voting_rules_are_detected() {
    assert_detected(Broken::VotesForgotten, &voter_handoff(), TWO_DECIDED);
    assert_detected(Broken::VotesForgotten, &replaced().deaths(1), TWO_DECIDED);
    assert_detected(Broken::OneDecides, &contended(), TWO_DECIDED);
    assert_detected(Broken::OneDecides, &mostly_replaced(), TWO_DECIDED);
    assert_detected(Broken::OwnRecordKept, &voter_handoff(), TWO_DECIDED);
    assert_detected(Broken::OwnRecordKept, &contended(), TWO_DECIDED);
}

#[test]
fn retiring_or_trusting_voters_early_is_detected() {
    for scenario in [voter_handoff(), mostly_replaced(), replaced().deaths(1)] {
        assert_detected(Broken::LeftEarly, &scenario, STUCK);
    }
    // The new voters are already dead when they are chosen.
    assert_detected(Broken::NoReceipts, &voter_handoff().deaths(1), STUCK);
    assert_detected(Broken::NoReceipts, &grown().deaths(2), STUCK);
    assert_detected(Broken::NoReceipts, &replaced().deaths(2), STUCK);
    // First the violation itself, then its consequence.
    assert_detected(Broken::ActedEarly, &voter_handoff(), TOO_FEW);
    assert_detected(Broken::ActedEarly, &contended(), TOO_FEW);
    assert_detected(Broken::ActedEarly, &voter_handoff().deaths(1), STUCK);
    assert_detected(Broken::ActedEarly, &replaced().deaths(1), STUCK);
}

#[test]
fn weakened_forced_reconfiguration_rules_are_detected() {
    let one = one_voter().recoveries(1).deaths(1);
    assert_detected(Broken::Unsealed, &one, DIVERGED);
    assert_detected(Broken::VotesSealed, &one, UNDONE);
    let three = three_voters().recoveries(1);
    assert_detected(Broken::Unsealed, &three.clone().deaths(1), DIVERGED);
    assert_detected(Broken::VotesSealed, &three.deaths(2), UNDONE);
    let two = one_voter().recoveries(2).deaths(1);
    assert_detected(Broken::GenerationReused, &two, UNDONE);
    assert_detected(Broken::NotAskedAgain, &two, DIVERGED);
    let returning = one.returning();
    assert_detected(Broken::NumbersCompared, &returning, LEFT_SILENTLY);
    let partial = one_voter().recoveries(1).deaths(1).partial();
    assert_detected(Broken::NumbersCompared, &partial, LEFT_SILENTLY);
}
