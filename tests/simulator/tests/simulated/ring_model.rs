//! Model checks of a key whose partition moves, over every trace of a few operations. Plausible
//! but incorrect rules must each produce a counterexample.

mod layouts;

use annulet_simulator::ring_model::{Act, Broken, Scenario};

/// One replica is replaced by another.
const REPLACED: &[&str] = &["ABC", "ABC/ABD", "ABD"];
/// Both replicas are replaced at once.
const ALL_REPLACED: &[&str] = &["AB", "AB/CD", "CD"];
/// The replicas are replaced one after the other, so streamed data is streamed again.
const REPLACED_TWICE: &[&str] = &["AB", "AB/BC", "BC", "BC/CD", "CD"];
/// A move whose target changes midway.
const RETARGETED: &[&str] = &["AB", "AB/AC", "AB/AD", "AD"];
/// A move that is aborted and then repeated.
const ABORTED: &[&str] = &["AB", "AB/AC", "AB", "AB/AC", "AC"];
/// A replica that loses the key and regains it.
const REGAINED: &[&str] = &["A", "A/B", "B", "B/A", "A"];
/// A replica that is removed without serving as a stream source, and soon added again.
const BACK_SOON: &[&str] = &["ABC", "ABC/AB", "AB", "AB/ABC", "ABC"];
/// Like `BACK_SOON`, but the second move is aborted.
const NEARLY_BACK: &[&str] = &["ABC", "ABC/AB", "AB", "AB/ABC", "AB"];
const GROWN: &[&str] = &["A", "A/AB", "AB", "AB/ABC", "ABC"];
/// A preference list whose first two nodes swap positions.
const SWAPPED: &[&str] = &["ABC", "ABC/BAC", "BAC"];
const SHRUNK: &[&str] = &["ABC", "ABC/A", "A"];

fn one_write(reads: usize) -> Vec<Act> {
    let reads = std::iter::repeat_n(Act::read(), reads);
    std::iter::once(Act::write(1)).chain(reads).collect()
}

fn two_changes(fast_reads: usize) -> Vec<Act> {
    let reads = std::iter::repeat_n(Act::fast_read(), fast_reads);
    let changes = [Act::change(1, 1), Act::change(2, 2)];
    changes.into_iter().chain(reads).collect()
}

/// A change under the ballot that its predecessor reserved, and a competing change under the
/// ballot `other`.
fn reserved(other: u8) -> Vec<Act> {
    vec![
        Act::change(1, 1).reserving(3),
        Act::change(2, 3).following(0),
        Act::change(3, other),
        Act::fast_read(),
    ]
}

/// A write that is deleted, and a read.
fn deleted() -> Vec<Act> {
    vec![Act::write(1), Act::delete(2), Act::read()]
}

/// Two changes that may stay incomplete. One can remain on the departing replica, which was not a
/// stream source, and arrive from there after the other has been read.
fn left_behind() -> Scenario {
    let acts = [
        Act::change(1, 1).under(0),
        Act::change(2, 2).under(0),
        Act::fast_read().under(2),
        Act::fast_read().under(2),
    ];
    Scenario::new(REPLACED, &acts).pushing()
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
fn assert_detected(broken: Broken, scenario: &Scenario) {
    match scenario.check(Some(broken)) {
        Ok(tried) => panic!("not detected: {tried:?}"),
        Err(why) => {
            let steps = why.lines().count() - 1;
            assert!(
                why.starts_with("lost write") || why.starts_with("two lists"),
                "{why}"
            );
            eprintln!("detected after {steps} steps");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_reads_see_completed_writes_across_moves() {
    holds(&Scenario::new(REPLACED, &one_write(1)).pushing());
    holds(&Scenario::new(ALL_REPLACED, &one_write(2)));
    holds(&Scenario::new(REPLACED_TWICE, &one_write(1)));
    holds(&Scenario::new(RETARGETED, &one_write(1)).pushing());
    holds(&Scenario::new(ABORTED, &one_write(1)));
    holds(&Scenario::new(REGAINED, &one_write(2)).pushing());
    holds(&Scenario::new(GROWN, &one_write(1)).pushing());
    holds(&Scenario::new(SHRUNK, &one_write(1)).pushing());
}

/// Covers reordered preference lists, and one that loses its first node, for buckets with a lower
/// replication factor.
#[test]
fn reordering_a_preference_list_safely_moves_its_prefixes() {
    let reordered = &["ABC", "ABC/ACB", "ACB"];
    for acts in [one_write(1), two_changes(0)] {
        holds(&Scenario::of_first(1, SWAPPED, &acts).pushing());
        holds(&Scenario::of_first(2, reordered, &acts).pushing());
        holds(&Scenario::of_first(2, &["ABC", "ABC/DBC", "DBC"], &acts));
    }
    // The set of the first three nodes is unchanged.
    holds(&Scenario::of_first(3, reordered, &one_write(1)));
}

#[test]
fn future_replica_does_not_serve_a_single_replica_bucket() {
    let acts = [Act::write(1), Act::read_from_one()];
    // The move stays open, because the former replica may not learn that it has closed.
    let moves = Scenario::of_first(1, &SWAPPED[..2], &acts).pushing();
    holds(&moves);
    assert_detected(Broken::NewcomerAnswers, &moves);
}

#[test]
fn former_replica_drains_its_writes_without_resurrecting_deletes() {
    holds(&Scenario::new(REPLACED, &[Act::write_to_one(1)]).pushing());
    holds(&Scenario::new(ALL_REPLACED, &[Act::write_to_one(1)]).pushing());
    holds(&Scenario::new(REGAINED, &deleted()).pushing());
    holds(&Scenario::new(&["AB", "AB/AC", "AC"], &deleted()).pushing());
}

#[test]
fn replica_that_regains_a_key_before_draining_keeps_its_data() {
    let alone = [Act::write_to_one(1).under(0)];
    for epochs in [BACK_SOON, NEARLY_BACK] {
        let scenario = Scenario::new(epochs, &alone).pushing();
        holds(&scenario);
        assert_detected(Broken::EmptiedEarly, &scenario);
    }
    // For a `strong` key, the node is an acceptor that was down and remembers more than needed.
    let acts = [
        Act::change(1, 1).under(0),
        Act::change(2, 2).under(2),
        Act::fast_read().under(4),
    ];
    let kept = Scenario::new(BACK_SOON, &acts).check(Some(Broken::RangeKept));
    let tried = kept.unwrap_or_else(|why| panic!("{why}"));
    assert!(tried.goals > 0, "no trace reached a goal state");
}

#[test]
#[ignore = "long tier"]
fn long_tier_two_writes_are_read_in_one_order() {
    let acts = [Act::write(1), Act::write(2), Act::read()];
    holds(&Scenario::new(ALL_REPLACED, &acts));
    holds(&Scenario::new(REGAINED, &acts).pushing());
}

#[test]
#[ignore = "long tier"]
fn long_tier_strong_key_has_one_history_across_moves() {
    holds(&Scenario::new(REPLACED, &two_changes(0)));
    holds(&Scenario::new(ALL_REPLACED, &two_changes(1)));
    // One change starts before both moves, and the other at any time.
    let late = [Act::change(1, 1).under(0), Act::change(2, 2)];
    holds(&Scenario::new(REPLACED_TWICE, &late));
    holds(&Scenario::new(RETARGETED, &two_changes(0)).pushing());
    holds(&Scenario::new(REGAINED, &two_changes(1)).pushing());
    holds(&Scenario::new(GROWN, &two_changes(0)));
    holds(&Scenario::new(SHRUNK, &two_changes(0)).pushing());
    holds(&left_behind());
}

#[test]
fn retried_operation_is_applied_once() {
    let acts = [
        Act::change(1, 1),
        Act::change(2, 2),
        Act::change(1, 3).retrying(0),
    ];
    holds(&Scenario::new(ALL_REPLACED, &acts));
}

#[test]
fn reserved_ballots_are_safe_across_moves() {
    holds(&Scenario::new(ALL_REPLACED, &reserved(4)[..3]).pushing());
    holds(&Scenario::new(REGAINED, &reserved(4)).pushing());
}

/// Asserts that the fault is detected both with plain reads and writes and with a `strong` key.
#[track_caller]
fn assert_detected_in_both_modes(broken: Broken) {
    assert_detected(broken, &Scenario::new(REPLACED, &one_write(1)));
    assert_detected(broken, &Scenario::new(REPLACED, &two_changes(0)));
}

#[test]
#[ignore = "long tier"]
fn long_tier_weakened_streaming_rules_are_detected() {
    assert_detected_in_both_modes(Broken::CopiedFromOne);
    assert_detected_in_both_modes(Broken::CopiedUnfenced);
    assert_detected_in_both_modes(Broken::ClosedEarly);
    for acts in [one_write(1), two_changes(0)] {
        // The two nodes that never held the key form a majority of the list.
        assert_detected(
            Broken::CopiedFromList,
            &Scenario::of_first(1, SWAPPED, &acts),
        );
    }
    let shrunk = Scenario::new(SHRUNK, &one_write(1));
    assert_detected(Broken::StaysUncopied, &shrunk);
    let aimed = Scenario::new(&["A", "A/B", "A/C", "C"], &one_write(1));
    assert_detected(Broken::OldFence, &aimed);
    assert_detected(Broken::PromisesNotCopied, &left_behind());
    // Committed before the move, promised during it, and looked up after it.
    let acts = [1, 2, 3].map(|ballot| Act::change(ballot, ballot).under(ballot - 1));
    let three = Scenario::new(ALL_REPLACED, &acts);
    assert_detected(Broken::LowCopyIgnored, &three);
}

#[test]
fn keeping_stale_data_or_dropping_undrained_data_is_detected() {
    assert_detected(
        Broken::RangeKept,
        &Scenario::new(REGAINED, &deleted()).pushing(),
    );
    let alone = Scenario::new(REPLACED, &[Act::write_to_one(1)]).pushing();
    assert_detected(Broken::DroppedEarly, &alone);
}

#[test]
#[ignore = "long tier"]
fn long_tier_weakened_fencing_rules_are_detected() {
    let write = Scenario::new(REPLACED, &one_write(1));
    assert_detected(Broken::Unfenced, &write);
    // The former replicas accept the first change after the new replicas accepted the second.
    let acts = [Act::change(1, 1).under(0), Act::change(2, 2).under(2)];
    assert_detected(Broken::Unfenced, &Scenario::new(ALL_REPLACED, &acts));
    assert_detected(Broken::FenceForgotten, &write);
    let handed_over = Scenario::new(&["A", "A/B", "B"], &two_changes(0));
    assert_detected(Broken::FenceForgotten, &handed_over);
    assert_detected(Broken::BehindAnswers, &write);
    // The target that accepted the write starts empty when the move is repeated.
    let aborted = Scenario::new(&["A", "A/B", "A", "A/B", "B"], &one_write(1));
    assert_detected(Broken::EpochsMixed, &aborted);
}

#[test]
#[ignore = "long tier"]
fn long_tier_non_joint_quorums_and_missing_write_back_are_detected() {
    for broken in [
        Broken::CurrentRead,
        Broken::NextRead,
        Broken::CurrentWritten,
    ] {
        assert_detected(broken, &Scenario::new(REPLACED, &one_write(1)));
        assert_detected(broken, &Scenario::new(ALL_REPLACED, &two_changes(1)));
    }
    let reads = Scenario::new(ALL_REPLACED, &one_write(2));
    assert_detected(Broken::NotWrittenBack, &reads);
}

#[test]
fn reads_and_changes_that_ignore_promises_are_detected() {
    // Pushes deliver accepted values to nodes with higher promises, so no move is needed.
    let pushed = |acts: Vec<Act>| Scenario::new(&["ABC"], &acts).pushing();
    assert_detected(Broken::PromisesIgnored, &pushed(two_changes(1)));
    assert_detected(Broken::ReservationStretched, &pushed(reserved(2)));
    assert_detected(Broken::ReservedEarly, &pushed(reserved(2)));
}

/// One replica is replaced in the first of two regions.
const REPLACED_LOCALLY: &[&str] = &["ABCef", "ABCef/ABDef", "ABDef"];

/// A `quorum` write or a Paxos round before the move, and another operation after it.
fn across_a_local_move() -> [Scenario; 2] {
    let acts = [
        [Act::write(1).under(0), Act::read().under(2)],
        [Act::change(1, 1).under(0), Act::change(2, 2).under(2)],
    ];
    acts.map(|acts| Scenario::new(REPLACED_LOCALLY, &acts))
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_local_move_keeps_quorum_writes_and_paxos_rounds() {
    across_a_local_move().iter().for_each(holds);
    let [write, _] = across_a_local_move();
    holds(&write.at_local_quorum());
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_local_majority_is_not_enough_for_a_new_replica() {
    for scenario in across_a_local_move() {
        assert_detected(Broken::LocalMajority, &scenario);
    }
}

#[test]
fn move_may_close_without_a_silent_minority_of_its_replicas() {
    holds(&Scenario::new(REPLACED, &one_write(1)).with_silent("A"));
}

#[test]
#[ignore = "long tier"]
fn long_tier_changes_survive_a_move_that_closes_without_a_silent_replica() {
    holds(&Scenario::new(REPLACED, &two_changes(0)).with_silent("A"));
}

#[test]
#[ignore = "long tier"]
fn long_tier_five_replicas_lose_a_node_without_waiting_for_a_second_dead_one() {
    let removed = &["ABCDE", "ABCDE/ABCD", "ABCD"];
    let write = [Act::write(1).under(0), Act::read().under(2)];
    holds(&Scenario::new(removed, &write).with_silent("DE"));
}

/// A write can be on C, D and E alone, and a read on A and B.
#[test]
#[ignore = "long tier"]
fn long_tier_move_must_wait_for_a_silent_majority_of_the_next_list() {
    let shrunk = &["ABCDE", "ABCDE/ABC", "ABC"];
    let acts = [Act::write(1).under(0), Act::read().under(2)];
    holds(&Scenario::new(shrunk, &acts).with_silent("A"));
    let majority = Scenario::new(shrunk, &acts).with_silent("AB");
    holds(&majority);
    assert_detected(Broken::SilentMajority, &majority);
}
