//! Tests of touches whose first responses were lost.

use super::*;

/// The result of a touch that one replica accepted before another client applied `later`.
fn touched_before(later: Change) -> StrongDone {
    let expires_at_ms = Some(NOW.wall_ms + 60_000);
    let touch = Change::Touch { expires_at_ms };
    let mut rig = start(Task::Write(touch.clone()));
    for node in asked(&rig) {
        rig.promise(node, &shows(5, &SHORT, None));
    }
    let at = (BUCKET, KEY);
    let turn = |ballot, op| Turn {
        ballot,
        op,
        since: None,
        now_ms: NOW.wall_ms,
    };
    let own = turn(rig.ballot(), rig.machine.ctx.op);
    rig.answer(1, ACCEPTED);
    for node in [2, 3] {
        rig.answer(node, preempted(u64::MAX / 2));
    }
    let others = turn(ballot(u64::MAX / 2), OpId::default());
    let touched = made(5, &SHORT, None).change(at, &own, &touch).register;
    let Register { head, log } = touched.change(at, &others, &later).register;
    let shown = Promise {
        promised: others.ballot,
        accepted: Some(Shown {
            ballot: others.ballot,
            next: None,
            head,
            log: Some(log),
            value: None,
        }),
    };
    rig.pass(10);
    for node in [1, 2] {
        rig.answer(node, answer(shown.clone()));
    }
    rig.result().clone().expect("the touch succeeded")
}

#[test]
fn touch_found_applied_reports_whether_it_was_superseded() {
    let condition = Condition::Always;
    let put = touched_before(Change::Set {
        value: SHORT,
        expires_at_ms: None,
        condition,
    });
    let theirs = Some(ballot(u64::MAX / 2));
    assert_eq!((put.written, put.superseded), (theirs, true));
    let deleted = touched_before(Change::Delete { condition });
    assert_eq!(deleted.written, None, "the value was deleted");
    let nothing = touched_before(Change::Identity);
    assert_eq!(
        (nothing.written, nothing.superseded),
        (Some(ballot(5)), false)
    );
}
