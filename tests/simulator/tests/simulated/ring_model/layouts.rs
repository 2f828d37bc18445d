//! Model checks of a key whose bucket changes its replicas or regions.

use super::{assert_detected, deleted, holds, one_write, two_changes};
use annulet_simulator::ring_model::{Act, Broken, Scenario};

const THREE_TO_FIVE: &[&str] = &["ABC", "ABC/ABCDE", "ABCDE"];
const FIVE_TO_THREE: &[&str] = &["ABCDE", "ABCDE/ABC", "ABC"];
const ONE_TO_THREE: &[&str] = &["A", "A/ABC", "ABC"];
const TO_ANOTHER_REGION: &[&str] = &["ABC", "ABC/def", "def"];
/// The same with fewer nodes, which leaves room for more operations.
const SMALL_TO_ANOTHER_REGION: &[&str] = &["AB", "AB/cd", "cd"];
const REGION_ADDED: &[&str] = &["ABC", "ABC/ABCd", "ABCd"];
const REGION_LEFT: &[&str] = &["ABCd", "ABCd/ABC", "ABC"];
/// A partition switches, and switches back after a cancellation.
const CANCELLED: &[&str] = &["A", "A/bc", "bc", "bc/A", "A"];
/// A layout move yields to a rebuild, and starts again.
const YIELDED: &[&str] = &["A", "A/bc", "A", "A/bc", "bc"];

fn switching(epochs: &[&str], acts: &[Act]) -> Scenario {
    Scenario::new(epochs, acts).switching()
}

fn two_siblings() -> Vec<Act> {
    vec![Act::write(1).under(0), Act::write(2).under(0), Act::read()]
}

/// A bucket leaves the region in which a client has written at `local_quorum`.
fn written_in_the_region_that_is_left() -> Scenario {
    let scenario = switching(REGION_LEFT, &one_write(1)).at_local_quorum();
    scenario.seen_from_second_region()
}

#[test]
fn small_layout_moves_keep_quorum_writes_and_paxos_rounds() {
    for epochs in [ONE_TO_THREE, SMALL_TO_ANOTHER_REGION, CANCELLED, YIELDED] {
        holds(&switching(epochs, &one_write(1)));
        holds(&switching(epochs, &two_changes(0)));
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_layout_moves_keep_quorum_writes() {
    for epochs in [REGION_ADDED, REGION_LEFT] {
        holds(&switching(epochs, &one_write(1)));
    }
    // With five or six nodes, one scenario for all epochs has too many states.
    for epochs in [THREE_TO_FIVE, FIVE_TO_THREE, TO_ANOTHER_REGION] {
        for (written, read) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let acts = [Act::write(1).under(written), Act::read().under(read)];
            let checked = switching(epochs, &acts).check(None);
            let tried = checked.unwrap_or_else(|why| panic!("{why}"));
            assert!(tried.goals > 0, "{epochs:?}: {written}, {read}");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_layout_moves_keep_paxos_rounds() {
    let across = [Act::change(1, 1).under(0), Act::change(2, 2).under(2)];
    let overtaken = [Act::change(1, 1).under(2), Act::change(2, 2).under(0)];
    for epochs in [THREE_TO_FIVE, FIVE_TO_THREE, TO_ANOTHER_REGION] {
        holds(&switching(epochs, &across));
        // The lower ballot must be refused, so no trace completes both.
        let checked = switching(epochs, &overtaken).check(None);
        checked.unwrap_or_else(|why| panic!("{why}"));
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_clients_of_either_region_read_their_local_writes_across_a_layout_move() {
    for epochs in [
        SMALL_TO_ANOTHER_REGION,
        REGION_ADDED,
        REGION_LEFT,
        CANCELLED,
    ] {
        let local = switching(epochs, &one_write(1)).at_local_quorum();
        holds(&local);
        holds(&local.seen_from_second_region());
    }
}

#[test]
fn layout_moves_keep_siblings_hints_and_deletes() {
    for epochs in [ONE_TO_THREE, SMALL_TO_ANOTHER_REGION] {
        holds(&switching(epochs, &two_siblings()).with_siblings());
        holds(&switching(epochs, &deleted()));
    }
    for epochs in [SMALL_TO_ANOTHER_REGION, CANCELLED] {
        holds(&switching(epochs, &[Act::hint(1)]).pushing());
    }
    let acts = [Act::hint(1), Act::write_to_one(2)];
    holds(
        &switching(&["A", "A/bc", "bc"], &acts)
            .with_siblings()
            .pushing(),
    );
}

#[test]
fn weaker_rules_for_layout_moves_are_detected() {
    let grown = switching(
        THREE_TO_FIVE,
        &[Act::write(1).under(0), Act::read().under(2)],
    );
    assert_detected(Broken::CopiedFromOne, &grown);
    assert_detected(Broken::Unfenced, &grown);
    assert_detected(
        Broken::OldLayoutWritten,
        &switching(ONE_TO_THREE, &one_write(1)),
    );
    let shrunk = switching(
        FIVE_TO_THREE,
        &[Act::write(1).under(0), Act::read().under(2)],
    );
    assert_detected(Broken::StaysUncopied, &shrunk);
    let moved = |acts: &[Act]| switching(SMALL_TO_ANOTHER_REGION, acts);
    assert_detected(Broken::SwitchedLocally, &moved(&one_write(1)));
    assert_detected(Broken::CurrentWritten, &moved(&one_write(1)));
    let with_unread_replica = switching(&["ABC", "ABC/d", "d"], &[Act::write_to_one(1)]);
    assert_detected(Broken::DroppedEarly, &with_unread_replica.pushing());
    assert_detected(Broken::HintsNotAwaited, &moved(&[Act::hint(1)]).pushing());
    assert_detected(Broken::LateHints, &moved(&[Act::hint(1)]).pushing());
    assert_detected(Broken::MajorityOfAll, &written_in_the_region_that_is_left());
    assert_detected(
        Broken::SwitchedLocally,
        &written_in_the_region_that_is_left(),
    );
    let siblings = switching(&["ABC", "ABC/d", "d"], &two_siblings()).with_siblings();
    assert_detected(Broken::SiblingsReplaced, &siblings);
}

/// Cassandra's method: one epoch changes the replicas, and repair follows later.
#[test]
fn switching_a_layout_at_once_loses_writes() {
    let at_once = switching(&["ABC", "ABCDE"], &one_write(1));
    assert!(
        at_once
            .check(None)
            .is_err_and(|why| why.starts_with("lost write"))
    );
}
