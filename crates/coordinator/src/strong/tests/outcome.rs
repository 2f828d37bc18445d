//! Tests of the outcomes reported for failed writes.

use super::*;
use crate::testing::too_busy;

#[test]
fn outcome_is_unknown_only_if_an_accept_may_have_been_stored() {
    // No accept was sent, so the write is not applied.
    let mut rig = start(set("v", Condition::Always));
    rig.pass(TIMEOUT_MS);
    let timeout = (ErrorKind::Timeout, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), timeout, "only promises were asked for");
    // Every accept was refused.
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    for node in [1, 2, 3] {
        rig.answer(node, refusal(RefusalKind::Full));
    }
    let full = (ErrorKind::Overloaded, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), full);
    // One accept may have arrived.
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    rig.answer(1, refusal(RefusalKind::Full));
    rig.respond(2, 1, Err(unanswered()));
    rig.respond(3, 1, Err(not_sent()));
    rig.pass(TIMEOUT_MS);
    let (_, outcome, named) = rig.outcome();
    assert_eq!((outcome, named), (Some(Outcome::Unknown), true));
    // The accepts never left the client.
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    for _ in 0..20 {
        for node in [1, 2, 3] {
            rig.respond(node, 1, Err(not_sent()));
        }
        rig.pass(TIMEOUT_MS / 25);
    }
    rig.pass(TIMEOUT_MS);
    assert_eq!(rig.outcome().1, Some(Outcome::NotApplied));
}

#[test]
fn write_shed_by_overloaded_nodes_is_not_applied() {
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    for _ in 0..20 {
        for node in [1, 2, 3] {
            rig.respond(node, 1, Err(too_busy()));
        }
        rig.pass(TIMEOUT_MS / 20);
    }
    let (_, outcome, named) = rig.outcome();
    assert_eq!((outcome, named), (Some(Outcome::NotApplied), false));
}
