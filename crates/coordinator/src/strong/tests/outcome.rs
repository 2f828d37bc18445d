//! Tests of the outcomes reported for failed writes.

use super::*;
use crate::testing::too_busy;

#[test]
fn outcomes_are_certain_or_unknown() {
    // Nothing was accepted: nothing is applied.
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
    // One may have arrived.
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    rig.answer(1, refusal(RefusalKind::Full));
    rig.respond(2, 1, Err(unanswered()));
    rig.respond(3, 1, Err(not_sent()));
    rig.pass(TIMEOUT_MS);
    let (_, outcome, named) = rig.outcome();
    assert_eq!((outcome, named), (Some(Outcome::Unknown), true));
    // They never left.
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
fn what_busy_servers_did_not_even_read_was_not_applied() {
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
