//! Tests of rounds that do not resend a large value, such as failed conditions and touches.

use super::*;

/// A failed condition whose round one of the two replicas with the value has accepted.
fn accepted_by_one() -> StrongRig {
    let mut rig = start(set("v", Condition::Absent));
    for node in [1, 2] {
        rig.promise(node, &shows(5, &long(), None));
    }
    rig.answer(1, ACCEPTED);
    rig
}

#[test]
fn third_replica_is_sent_the_value_when_one_that_has_it_fails() {
    let mut rig = accepted_by_one();
    rig.respond(2, 1, Err(unanswered()));
    let sent = rig.sent.len();
    rig.pass(10);
    assert_eq!(rig.sent_since(sent), [1, 2, 3].map(|n| (n, "prepare")));
    let mut whole = shows(5, &long(), None);
    rig.promise(1, &whole);
    rig.promise(3, &Promise::default());
    whole.accepted.as_mut().expect("an accepted register").value = Some(long());
    rig.answer(1, answer(whole));
    assert_eq!(rig.accept(3).value, long());
    for node in [1, 3] {
        rig.answer(node, ACCEPTED);
    }
    let conflict = (ErrorKind::Conflict, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), conflict);
}

#[test]
fn round_waits_for_a_slow_replica_but_restarts_after_a_stall() {
    let mut rig = accepted_by_one();
    let sent = rig.sent.len();
    rig.pass(STOPPED_MS - 1);
    assert_eq!(rig.sent.len(), sent);
    rig.pass(11);
    assert_eq!(rig.sent_since(sent)[0].1, "prepare");
}

#[test]
fn round_keeps_waiting_when_no_other_replica_can_substitute() {
    let mut rig = start_in(accepted_by(&[1, 2]), set("w", Condition::Absent));
    let accepts = [1, 2, 3].map(|node| (node, "accept"));
    assert_eq!(rig.sent_since(0), accepts);
    rig.pass(STOPPED_MS + 100);
    for node in [1, 2] {
        rig.answer(node, ACCEPTED);
    }
    assert_eq!(
        rig.sent_since(0),
        accepts,
        "another round would be no faster"
    );
    let conflict = (ErrorKind::Conflict, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), conflict);
}
